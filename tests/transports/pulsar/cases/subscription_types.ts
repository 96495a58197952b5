/**
 * Tests retries, ordering, delays and competing consumers on Pulsar's four subscription types
 * (`subscription.ts` and `policy.ts` in `transports/pulsar`).
 *
 * Every type except `Shared` keeps the order of a key. Only `Shared` and `KeyShared` can delay a
 * message (P3). On every type, a retry is a copy on the same topic (P11, P13).
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/transport";
import type { PulsarSubscriptionType } from "@bq/pulsar";
import { eventually } from "../../../fixtures/harness.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { it } from "../shared_broker.ts";

const TYPES: readonly PulsarSubscriptionType[] = ["Exclusive", "Failover", "Shared", "KeyShared"];

for (const subscriptionType of TYPES) {
  it(`${subscriptionType}: a failing message is retried and dead-lettered, and the others are handled`, async (fixture) => {
    const { bq, seen } = fixture.client(
      { deadLetter: true, maxAttempts: 2, retry: { baseMs: 200 } },
      { subscriptionType },
    );
    const attempts: number[] = [];
    const handled: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
      if (n === 0) {
        attempts.push(attempt);
        throw new Error("fails");
      }
      handled.push(n);
    });
    for (let n = 0; n < 4; n++) await bq.publish(SAMPLE_URN, { n }, { key: `k${n % 2}` });
    const run = bq.run({ concurrency: 3 });
    await seen.waitFor("deadLettered");
    await eventually(() => assert.equal(handled.length, 3));
    await bq.close();
    await run;
    assert.deepEqual(attempts, [1, 2]);
    await fixture.holds(fixture.queue, 0);
    assert.equal(await fixture.size(fixture.dead), 1);
  });

  const concurrencyRule = subscriptionType === "Shared"
    ? "handlers run concurrently"
    : "different keys run concurrently, and the messages of a key run one at a time, in order";
  it(`${subscriptionType}: ${concurrencyRule}`, async (fixture) => {
    const { bq } = fixture.client({}, { subscriptionType });
    const handledByKey = new Map<string, number[]>();
    const runningByKey = new Map<string, number>();
    let maxRunning = 0;
    let maxRunningPerKey = 0;
    bq.handle(SAMPLE_URN, async ({ key, n }) => {
      const name = String(key);
      runningByKey.set(name, (runningByKey.get(name) ?? 0) + 1);
      maxRunningPerKey = Math.max(maxRunningPerKey, runningByKey.get(name)!);
      maxRunning = Math.max(
        maxRunning,
        [...runningByKey.values()].reduce((sum, count) => sum + count, 0),
      );
      await eventually(() => maxRunning > 1);
      // Simulate work, so that a second handler of the same key would overlap this one.
      await systemClock.sleep(5);
      runningByKey.set(name, runningByKey.get(name)! - 1);
      handledByKey.set(name, [...handledByKey.get(name) ?? [], Number(n)]);
    });
    await bq.publishMany(
      Array.from({ length: 60 }, (_, n) => {
        const key = `key-${n % 3}`;
        return { message: SAMPLE_URN, data: { key, n }, key };
      }),
    );
    const run = bq.run({ concurrency: 6 });
    await eventually(() => assert.equal([...handledByKey.values()].flat().length, 60));
    await bq.close();
    await run;
    assert.ok(maxRunning > 1, `at most ${maxRunning} handler ran at a time`);
    if (subscriptionType === "Shared") return;
    assert.equal(maxRunningPerKey, 1, `${maxRunningPerKey} handlers of one key ran at a time`);
    for (const [key, numbers] of handledByKey) {
      assert.deepEqual(numbers, [...numbers].sort((a, b) => a - b), `${key} ran as ${numbers}`);
    }
  });
}

for (const subscriptionType of ["Exclusive", "Failover"] as const) {
  it(`${subscriptionType}: publish() rejects a delay, and names the types that support delays`, async (fixture) => {
    const { bq } = fixture.client({}, { subscriptionType });
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { delayMs: 1_000 }), {
      code: "unsupported",
      message:
        /only Shared and KeyShared subscriptions can delay messages, but the option 'subscriptionType' is (Exclusive|Failover)/,
    });
  });

  it(`${subscriptionType}: if a dead letter cannot be written, only its own message is redelivered`, async (fixture) => {
    await fixture.forbidDead();
    const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 }, {
      subscriptionType,
    });
    const handled: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ n }) => {
      if (n === 0) throw new Error("fails");
      handled.push(n);
    });
    for (let n = 0; n < 4; n++) await bq.publish(SAMPLE_URN, { n }, { key: `k${n}` });
    const run = bq.run({ concurrency: 4 });
    // The second failure shows that message 0 was redelivered.
    await eventually(() => {
      const failures = seen.of("writeFailed").length;
      assert.ok(failures >= 2, `only ${failures} writes failed`);
    });
    await eventually(() => handled.length >= 3);
    await bq.close();
    await run;
    assert.deepEqual(handled.sort(), [1, 2, 3]);
    await fixture.holds(fixture.queue, 1);
  });
}

it("Exclusive: a second worker waits, and takes over when the first closes", async (fixture) => {
  const handled: string[] = [];
  const createWorker = (name: string) => {
    const client = fixture.client({}, { subscriptionType: "Exclusive" });
    client.bq.handle(SAMPLE_URN, () => void handled.push(name));
    return client;
  };
  const first = createWorker("first");
  await first.bq.publish(SAMPLE_URN, {});
  const run = first.bq.run();
  await eventually(() => assert.deepEqual(handled, ["first"]));

  const second = createWorker("second");
  const waiting = second.bq.run();
  await second.seen.waitFor("receiveFailed");

  await first.bq.close();
  await run;
  await second.bq.publish(SAMPLE_URN, {});
  await eventually(() => assert.deepEqual(handled, ["first", "second"]));
  await second.bq.close();
  await waiting;
});

it("subscribe() rejects with a fatal error that names both types if the existing consumers have another type", async (fixture) => {
  const first = await fixture.subscribe(await fixture.transport());
  const other = await fixture.transport({ subscriptionType: "KeyShared" });
  await assert.rejects(fixture.subscribe(other), {
    code: "connection",
    fatal: true,
    message: /consumers of type Shared, .*'subscriptionType' is KeyShared/,
  });
  await first.close();
});

it("Failover: when the first worker closes, a second worker gets its unsettled message", async (fixture) => {
  const subscribe = async () =>
    await fixture.subscribe(await fixture.transport({ subscriptionType: "Failover" }));
  const first = await subscribe();
  await fixture.send("1");
  assert.equal((await first.receive(1, 30_000)).length, 1);
  const waiting = (await subscribe()).receive(1, 60_000);
  await first.close();
  assert.equal((await waiting).length, 1);
});

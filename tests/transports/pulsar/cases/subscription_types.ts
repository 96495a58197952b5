/**
 * The four subscription types: retries, order, delays and conflicts. Contract: P3, P11, P13.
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

  it(
    `${subscriptionType}: ${
      subscriptionType === "Shared"
        ? "handlers overlap"
        : "the order of a key is kept, and keys overlap"
    }`,
    async (fixture) => {
      const { bq } = fixture.client({}, { subscriptionType });
      const order = new Map<string, number[]>();
      const working = new Map<string, number>();
      let most = 0;
      let mostOfKey = 0;
      bq.handle(SAMPLE_URN, async ({ key, n }) => {
        const name = String(key);
        working.set(name, (working.get(name) ?? 0) + 1);
        mostOfKey = Math.max(mostOfKey, working.get(name)!);
        most = Math.max(most, [...working.values()].reduce((sum, one) => sum + one, 0));
        await eventually(() => most > 1);
        // The work of the handler, during which another one of its key would be seen.
        await systemClock.sleep(5);
        working.set(name, working.get(name)! - 1);
        order.set(name, [...order.get(name) ?? [], Number(n)]);
      });
      await bq.publishMany(
        Array.from({ length: 60 }, (_, n) => {
          const key = `key-${n % 3}`;
          return { message: SAMPLE_URN, data: { key, n }, key };
        }),
      );
      const run = bq.run({ concurrency: 6 });
      await eventually(() => assert.equal([...order.values()].flat().length, 60));
      await bq.close();
      await run;
      assert.ok(most > 1, "no two handlers at a time");
      if (subscriptionType === "Shared") return;
      assert.equal(mostOfKey, 1, "two handlers on a key");
      for (const numbers of order.values()) {
        assert.deepEqual(numbers, [...numbers].sort((a, b) => a - b));
      }
    },
  );
}

for (const subscriptionType of ["Exclusive", "Failover"] as const) {
  it(`${subscriptionType}: a delayed publish is refused, and says which type delays`, async (fixture) => {
    const { bq } = fixture.client({}, { subscriptionType });
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { delayMs: 1_000 }), {
      code: "unsupported",
      message:
        /only Shared and KeyShared subscriptions can delay messages, but the option 'subscriptionType' is (Exclusive|Failover)/,
    });
  });

  it(`${subscriptionType}: a failed write redelivers only its own message`, async (fixture) => {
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
    await eventually(() => assert.ok(seen.of("writeFailed").length >= 2));
    await eventually(() => handled.length >= 3);
    await bq.close();
    await run;
    assert.deepEqual(handled.sort(), [1, 2, 3]);
    await fixture.holds(fixture.queue, 1);
  });
}

it("a second Exclusive worker waits for its turn, and takes over", async (fixture) => {
  const handled: string[] = [];
  const worker = (name: string) => {
    const client = fixture.client({}, { subscriptionType: "Exclusive" });
    client.bq.handle(SAMPLE_URN, () => void handled.push(name));
    return client;
  };
  const first = worker("first");
  await first.bq.publish(SAMPLE_URN, {});
  const run = first.bq.run();
  await eventually(() => assert.deepEqual(handled, ["first"]));
  const second = worker("second");
  const waiting = second.bq.run();
  await second.seen.waitFor("receiveFailed");
  await first.bq.close();
  await run;
  await second.bq.publish(SAMPLE_URN, {});
  await eventually(() => assert.deepEqual(handled, ["first", "second"]));
  await second.bq.close();
  await waiting;
});

it("a worker beside consumers of another type ends with an error that names both", async (fixture) => {
  const first = await fixture.subscribe(await fixture.transport());
  const other = await fixture.transport({ subscriptionType: "KeyShared" });
  await assert.rejects(fixture.subscribe(other), {
    code: "connection",
    fatal: true,
    message: /consumers of type Shared, .*'subscriptionType' is KeyShared/,
  });
  await first.close();
});

it("Failover: a second worker gets the unsettled message of the first when that one closes", async (fixture) => {
  const subscribe = async () =>
    await fixture.subscribe(await fixture.transport({ subscriptionType: "Failover" }));
  const first = await subscribe();
  await fixture.send("1");
  assert.equal((await first.receive(1, 30_000)).length, 1);
  const waiting = (await subscribe()).receive(1, 60_000);
  await first.close();
  assert.equal((await waiting).length, 1);
});

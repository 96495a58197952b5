/** What the four types of subscriptions do alike, and what each keeps. */

import assert from "node:assert/strict";
import type { PulsarSubscriptionType } from "@bq/pulsar";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { U } from "../../contract/vectors.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentPulsar({ own: true });
const broker = brokerOfFile(ignore, () => startPulsar({ own: true }));
const TYPES: readonly PulsarSubscriptionType[] = ["Exclusive", "Failover", "Shared", "KeyShared"];

for (const subscriptionType of TYPES) {
  test(
    `${subscriptionType}: a failing message is retried, then a record, and the others are handled`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const { bq, seen } = fixture.client(
          { deadLetter: true, maxAttempts: 2, retry: { baseMs: 200 } },
          { subscriptionType },
        );
        const attempts: number[] = [];
        const came: unknown[] = [];
        bq.handle(U, ({ n }, { attempt }) => {
          if (n === 0) {
            attempts.push(attempt);
            throw new Error("fails");
          }
          came.push(n);
        });
        for (let n = 0; n < 4; n++) await bq.publish(U, { n }, { key: `k${n % 2}` });
        const run = bq.run({ concurrency: 3 });
        await seen.waitFor("deadLettered");
        await eventually(() => assert.equal(came.length, 3));
        await bq.close();
        await run;
        assert.deepEqual(attempts, [1, 2]);
        assert.equal(await fixture.size(), 0);
        assert.equal(await fixture.size(fixture.dead), 1);
      }),
    { ignore },
  );

  test(
    `${subscriptionType}: ${
      subscriptionType === "Shared"
        ? "handlers overlap"
        : "the order of a key is kept, and keys overlap"
    }`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const { bq } = fixture.client({}, { subscriptionType });
        const order = new Map<string, number[]>();
        const working = new Map<string, number>();
        let most = 0;
        let mostOfKey = 0;
        bq.handle(U, async ({ key, n }) => {
          const name = String(key);
          working.set(name, (working.get(name) ?? 0) + 1);
          mostOfKey = Math.max(mostOfKey, working.get(name)!);
          most = Math.max(most, [...working.values()].reduce((sum, one) => sum + one, 0));
          await new Promise((resolve) => setTimeout(resolve, 5));
          working.set(name, working.get(name)! - 1);
          order.set(name, [...order.get(name) ?? [], Number(n)]);
        });
        await bq.publishMany(
          Array.from({ length: 60 }, (_, n) => {
            const key = `key-${n % 3}`;
            return { message: U, data: { key, n }, key };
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
      }),
    { ignore },
  );
}

for (const subscriptionType of ["Exclusive", "Failover"] as const) {
  test(
    `${subscriptionType}: a delayed publish is refused, and says which type delays`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const { bq } = fixture.client({}, { subscriptionType });
        await assert.rejects(bq.publish(U, {}, { delayMs: 1_000 }), {
          code: "unsupported",
          message: /type (Exclusive|Failover) delays nothing, Shared and KeyShared do/,
        });
      }),
    { ignore },
  );

  test(
    `${subscriptionType}: what cannot be written stays in hand, and the others are not given back`,
    () =>
      withFixture(broker().url, async (fixture) => {
        await fixture.forbidDead();
        const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 }, {
          subscriptionType,
        });
        const came: unknown[] = [];
        bq.handle(U, ({ n }) => {
          if (n === 0) throw new Error("fails");
          came.push(n);
        });
        for (let n = 0; n < 4; n++) await bq.publish(U, { n }, { key: `k${n}` });
        const run = bq.run({ concurrency: 4 });
        await eventually(() => assert.ok(seen.of("writeFailed").length >= 2));
        await bq.close();
        await run;
        assert.deepEqual(came.sort(), [1, 2, 3]);
        assert.equal(await fixture.size(), 1);
      }),
    { ignore },
  );
}

test(
  "a second Exclusive worker waits for its turn, and takes over",
  () =>
    withFixture(broker().url, async (fixture) => {
      const came: string[] = [];
      const worker = (name: string) => {
        const client = fixture.client({}, { subscriptionType: "Exclusive" });
        client.bq.handle(U, () => void came.push(name));
        return client;
      };
      const first = worker("first");
      await first.bq.publish(U, {});
      const run = first.bq.run();
      await eventually(() => assert.deepEqual(came, ["first"]));
      const second = worker("second");
      const waiting = second.bq.run();
      await second.seen.waitFor("receiveFailed");
      await first.bq.close();
      await run;
      await second.bq.publish(U, {});
      await eventually(() => assert.deepEqual(came, ["first", "second"]));
      await second.bq.close();
      await waiting;
    }),
  { ignore },
);

test(
  "a worker beside consumers of another type ends with an error that names both",
  () =>
    withFixture(broker().url, async (fixture) => {
      const first = await fixture.subscribe(await fixture.transport());
      const other = await fixture.transport({ subscriptionType: "KeyShared" });
      await assert.rejects(fixture.subscribe(other), {
        code: "connection",
        fatal: true,
        message: /consumers of type Shared .*'subscriptionType' is KeyShared/,
      });
      await first.close();
    }),
  { ignore },
);

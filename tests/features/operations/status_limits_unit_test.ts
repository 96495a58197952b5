/**
 * Tests which keys and limits workers report, and what `statuses()` makes of them
 * (`features/operations/status/limits.ts`), on the fake clock.
 *
 * @module
 * @level unit
 */

import type { BabelQueue, RunOptions } from "@bq/core";
import { type QueueWithStatus, statuses, workers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, SECOND, URN, withFixture } from "../companion/fixture.ts";

const key = ({ data }: { data: Record<string, unknown> }): string => `${data.customer}`;

/** Starts a worker whose handlers each take 20 seconds. */
function startWorker({ client, clock }: Fixture, options: RunOptions): BabelQueue {
  const { bq } = client({ pollTimeoutMs: 20 * SECOND });
  bq.handle(URN, (_, { signal }) => clock.sleep(20 * SECOND, signal));
  void bq.run(options);
  return bq;
}

async function publish(bq: BabelQueue, queue: string, customers: readonly string[]): Promise<void> {
  await bq.publishMany(customers.map((customer) => ({ message: URN, data: { customer }, queue })));
}

async function read(bq: BabelQueue, queue: string): Promise<QueueWithStatus> {
  return (await statuses(bq, { queues: [queue] }))[0]!;
}

test("a row lists five short keys, and drops them once their messages are done", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const bq = startWorker(fixture, { queue: "paid", concurrency: { max: 10, key, perKey: 1 } });
    const customers = Array.from({ length: 8 }, (_, index) => `${"x".repeat(500)}${index}`);
    await publish(bq, "paid", [...customers, ...customers]);
    await fixture.clock.advance(5 * SECOND);

    const { keys = [], status } = await read(bq, "paid");
    assert.deepEqual(
      keys.map(({ key, running, waiting }) => [key.length, running, waiting]),
      Array(5).fill([89, 1, 1]),
    );
    assert.match(status.reason, /^Several keys are at their cap of 1 handler in each worker/);
    assert.doesNotMatch(status.reason, /xxx/);

    await fixture.clock.advance(20 * SECOND);
    assert.equal((await read(bq, "paid")).status.label, "working");
    assert.doesNotMatch(JSON.stringify(await workers(bq)), /xxx/);
  }));

for (const fair of [true, false]) {
  test(`a capped key's queue and the queue behind it are limited, with fair: ${fair}`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const concurrency = { max: 4, key, fair, shared: { perKey: 2 } };
      const options = { priority: ["paid", "free"], concurrency };
      const [bq] = [startWorker(fixture, options), startWorker(fixture, options)];
      await publish(bq, "paid", Array(900).fill("acme"));
      await fixture.clock.advance(SECOND);
      await publish(bq, "free", Array.from({ length: 200 }, (_, index) => `customer ${index}`));

      for (const seconds of [14, 30]) {
        await fixture.clock.advance(seconds * SECOND);
        const [paid, free] = [await read(bq, "paid"), await read(bq, "free")];
        assert.equal(paid.status.label, "limited");
        assert.equal(paid.keys![0]!.key, "acme");
        assert.deepEqual([free.status.label, free.status.cure], ["limited", undefined]);
      }
    }));
}

test("a fair backlog stays counted while a lower queue in priority uses the free slots", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const concurrency = { max: 4, key, shared: { perKey: 2 } };
    const options = { priority: ["paid", "free"], concurrency };
    const [bq] = [startWorker(fixture, options), startWorker(fixture, options)];
    await publish(bq, "paid", Array(400).fill("acme"));
    await fixture.clock.advance(SECOND);
    await publish(bq, "free", Array.from({ length: 200 }, (_, index) => `customer ${index}`));
    await fixture.clock.advance(60 * SECOND);

    // The workers unsubscribe from `paid` while they have no slot for it.
    for (let reads = 0; reads < 20; reads++) {
      await fixture.clock.advance(3 * SECOND);
      const { status, keys } = await read(bq, "paid");
      assert.equal(status.label, "limited");
      assert.ok(keys![0]!.waiting > 350, `${keys![0]!.waiting} wait`);
    }
  }));

test("a used-up rate limit holds back only a queue that has messages", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const rateLimit = { max: 2, perMs: 600 * SECOND };
    const bq = startWorker(fixture, { queue: "paid", concurrency: 2, rateLimit });
    await publish(bq, "paid", ["a", "b"]);
    await fixture.clock.advance(25 * SECOND);
    assert.equal((await read(bq, "paid")).status.label, "idle");

    await publish(bq, "paid", ["c"]);
    for (const [seconds, state] of [[5, "working"], [150, "stalled"]] as const) {
      await fixture.clock.advance(seconds * SECOND);
      const { status, further } = await read(bq, "paid");
      assert.deepEqual([status.state, status.label, further], [state, "limited", []]);
      assert.match(status.reason, /rate limit of 2 messages per 10 minutes in each worker/);
    }
  }));

test("a key backlog is a problem only while the key fills the worker", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const concurrency = { max: 4, key, perKey: 1, lookAhead: 3 };
    const bq = startWorker(fixture, { queue: "paid", concurrency });
    await publish(bq, "paid", Array(12).fill("acme"));

    await fixture.clock.advance(15 * SECOND);
    const { condition, planned, cure } = (await read(bq, "paid")).status;
    assert.deepEqual([condition, planned], ["keyBacklog", undefined]);
    assert.match(cure!, /'concurrency.lookAhead'/);

    await fixture.clock.advance(190 * SECOND);
    assert.equal((await read(bq, "paid")).status.label, "limited");
  }));

test("a key at its cap does not explain a wait while every slot is in use", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const bq = startWorker(fixture, { queue: "paid", concurrency: { max: 4, key, perKey: 2 } });
    const others = Array.from({ length: 50 }, (_, index) => `customer ${index}`);
    await publish(bq, "paid", ["acme", "acme", ...others]);
    await fixture.clock.advance(6 * SECOND);
    assert.equal((await read(bq, "paid")).status.label, "working");
  }));

for (const shared of [false, true]) {
  for (
    const { binding, tokens, rate } of [
      { binding: "requests", tokens: 100, rate: "10 messages" },
      { binding: "tokens", tokens: 60_000, rate: "200,000 cost units" },
    ]
  ) {
    test(`only the limit of ${binding} is named if it binds, with shared: ${shared}`, () =>
      withFixture(BROKERS.redis, async (fixture) => {
        const perMs = 60 * SECOND;
        const rateLimit = [
          { name: "requests", max: 10, perMs, shared },
          { name: "tokens", max: 200_000, perMs, shared, cost: () => tokens },
        ];
        const bq = startWorker(fixture, { queue: "paid", concurrency: 20, rateLimit });
        await publish(bq, "paid", Array(100).fill("acme"));
        const scope = shared ? "across all workers" : "in each worker";

        for (let seconds = 10; seconds <= 150; seconds += 10) {
          await fixture.clock.advance(seconds === 10 ? 5 * SECOND : 10 * SECOND);
          const { reason } = (await read(bq, "paid")).status;
          const sentence = `rate limit '${binding}' of ${rate} per minute ${scope} ('rateLimit').`;
          assert.ok(reason.includes(sentence), `at ${seconds - 5} s: ${reason}`);
        }
      }));
  }
}

test("the queues in priority show an unnamed shared limit, and no internal one", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const rateLimit = { max: 10, perMs: 60 * SECOND, shared: true };
    const bq = startWorker(fixture, { priority: ["paid", "free"], concurrency: 20, rateLimit });
    for (const queue of ["paid", "free"]) await publish(bq, queue, Array(100).fill("acme"));

    for (let reads = 0; reads < 10; reads++) {
      await fixture.clock.advance(7 * SECOND);
      for (const queue of ["paid", "free"]) {
        assert.match(
          (await read(bq, queue)).status.reason,
          /rate limit of 10 messages per minute across all workers \('rateLimit'\)/,
        );
      }
    }
  }));

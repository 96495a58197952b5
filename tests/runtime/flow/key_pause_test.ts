/**
 * Tests a 429 that concerns one key, and key functions that find no key.
 *
 * @module
 * @level unit
 * @portable long
 */

import { type BabelQueueOptions, logEvents, RateLimitError } from "@bq/core";
import type { RateLimitStore } from "@bq/core/rate-limit";
import { receiveMessages } from "@bq/core/webhook";
import assert from "node:assert/strict";
import { envelope, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import * as traits from "../traits/brokers.ts";
import { keyed, withBroker } from "../traits/fixture.ts";

/** Even numbers belong to one shop, and odd ones to another. */
const LIMIT = {
  max: 100,
  perMs: 1_000,
  key: ({ data }: { data: { n?: unknown } }) => Number(data.n) % 2,
};
const refuse = () => Promise.reject(new RateLimitError(10_000, { keyOnly: true }));

for (const [name, broker] of Object.entries(traits)) {
  test(`${name}: a 429 for one key lets the other keys go on, and uses no attempt`, () =>
    withBroker(
      broker,
      { rateLimit: LIMIT, maxAttempts: 1 },
      async ({ broker, clock, start, started, seen }) => {
        broker.put(6);
        await start((n) => n === 0 && clock.elapsed() === 0 ? refuse() : undefined);
        await clock.advance(9_999);
        assert.deepEqual(started, [0, 1, 3, 5]);
        await clock.advance(1);
        assert.deepEqual({
          later: started.slice(4),
          handled: seen.of("handled").length,
          paused: seen.of("paused"),
        }, {
          later: [0, 2, 4],
          handled: 6,
          paused: [],
        });
      },
    ));
}

test("the pause of a key reaches the store of its limit, and holds here without the store's help", () => {
  const paused: unknown[] = [];
  const store: RateLimitStore = {
    take: (_, { count }) => Promise.resolve({ taken: count, left: 100, waitMs: 0 }),
    pause: (name, forMs) => Promise.resolve(void paused.push({ name, forMs })),
  };
  const rateLimit = [{ ...LIMIT, store }, { max: 500, perMs: 2_000, store }];
  return withBroker(traits.REDIS, { rateLimit }, async ({ broker, clock, start, started }) => {
    broker.put(4);
    await start((n) => n === 0 ? refuse() : undefined);
    await clock.advance(5_000);
    assert.deepEqual({ started, paused }, {
      started: [0, 1, 3],
      paused: [{ name: "shop/1000/0", forMs: 10_000 }],
    });
  });
});

test("without a limit that has a key, the queue pauses, and the worker says why once", () =>
  withBroker(traits.REDIS, {}, async ({ broker, clock, start, started, warnings }) => {
    broker.put(2);
    await start(refuse);
    await clock.advance(15_000);
    assert.deepEqual({ started, warnings: warnings() }, {
      started: [0, 0],
      warnings: ["keyMissing"],
    });
  }));

const KEYS = {
  "always undefined": [() => undefined, ["keyMissing"]],
  "always null": [() => null, []],
  "undefined after one key": [
    ({ data }: { data: { n?: unknown } }) => data.n === 0 ? "a" : undefined,
    [],
  ],
} as const;

for (const [name, [key, expected]] of Object.entries(KEYS)) {
  const options: BabelQueueOptions[] = [
    { rateLimit: { max: 5, perMs: 1_000, key } },
    { concurrency: { max: 5, perKey: 2, key } },
  ];
  for (const one of options) {
    test(`${Object.keys(one)}: a key that is ${name} gives ${expected.length} warnings`, () =>
      withBroker(traits.REDIS, one, async ({ broker, start, warnings, clock }) => {
        broker.put(250);
        await start(() => {});
        await clock.advance(1_000);
        assert.deepEqual(warnings(), expected);
      }));
  }
}

test("the wait for a limit is logged without a stack", () => {
  const lines: string[] = [];
  const write = (...parts: unknown[]) => void lines.push(JSON.stringify(parts));
  const logger = { debug: write, info: write, warn: write, error: write };
  const [plain, asConsole] = [
    logEvents(logger),
    logEvents(Object.assign({ groupCollapsed() {} }, logger)),
  ];
  const rateLimit = { ...LIMIT, max: 1, perMs: 60_000 };
  return withClient({ rateLimit, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {});
    for (const n of [0, 2]) await bq.publish(URN, { n });
    void bq.run();
    await clock.advance(0);
    for (const log of [plain, asConsole]) log(seen.of("deferred")[0]!);
    assert.deepEqual(
      lines.map((line) => [line.includes("waiting for a rate limit"), / at /.test(line)]),
      [
        [true, false],
        [true, false],
      ],
    );
  });
});

test("a second limit with a key that all tenants share is not paused", () => {
  const rateLimit = [LIMIT, { max: 100, perMs: 2_000, key: () => "one endpoint" }];
  return withBroker(traits.REDIS, { rateLimit }, async ({ broker, start, started }) => {
    broker.put(4);
    await start((n) => n === 0 ? refuse() : undefined);
    assert.deepEqual(started, [0, 1, 3]);
  });
});

test("pushed messages of a paused key go back at once", () =>
  withClient({ rateLimit: LIMIT, deadLetter: true }, async ({ bq }) => {
    const started: unknown[] = [];
    bq.handle(URN, ({ n }) => (started.push(n), n === 0 ? refuse() : undefined));
    await receiveMessages(bq, [0, 2, 1].map((n) => ({ body: envelope({ data: `{"n":${n}}` }) })));
    assert.deepEqual(started, [0, 1]);
  }));

test("SQS: a stop does not wait for the pause of a key", () =>
  withBroker(traits.SQS, { rateLimit: LIMIT }, async ({ bq, broker, clock, start, started }) => {
    broker.put([{ earlier: 1 }]);
    await start(() => clock.sleep(2_000).then(refuse));
    await Promise.all([bq.stop(), clock.advance(30_000)]);
    assert.deepEqual({ started, atMs: broker.settled[0]?.atMs }, { started: [0], atMs: 2_000 });
  }));

test("the head of an ordering unit keeps its place under perKey while its key is paused", () => {
  const options = {
    concurrency: { max: 5, perKey: 2, key: () => "shop" },
    rateLimit: { ...LIMIT, key: () => "shop" },
  };
  return withBroker(
    traits.PULSAR_KEY_SHARED,
    options,
    async ({ broker, clock, start, started }) => {
      broker.put(keyed("aaaa"));
      await start(() => clock.elapsed() === 0 ? refuse() : undefined);
      await clock.advance(10_000);
      assert.deepEqual(started, [0, 0, 1, 2, 3]);
    },
  );
});

test("an answer of the user's store during a pause does not spread the messages over an hourly quota", () =>
  withClient({ deadLetter: true, retry: { maxLocalDelayMs: 1_000 } }, async ({ bq, clock }) => {
    let pausedUntilMs = 0;
    const store: RateLimitStore = {
      async take(_, { count }) {
        await clock.sleep(10);
        const waitMs = Math.max(0, pausedUntilMs - clock.elapsed());
        return waitMs > 0 ? { taken: 0, left: 0, waitMs } : { taken: count, left: 900, waitMs };
      },
      pause: (_, forMs) => Promise.resolve(void (pausedUntilMs = clock.elapsed() + forMs)),
    };
    let handled = 0;
    bq.handle(URN, () => pausedUntilMs === 0 && clock.elapsed() < 25 ? refuse() : void handled++);
    for (let n = 0; n < 30; n++) await bq.publish(URN, { n });
    const rateLimit = { max: 1_000, perMs: 3_600_000, key: () => "shop", store };
    void bq.run({ concurrency: 5, rateLimit });
    await clock.advance(12_000);
    assert.deepEqual({ handled, wasPaused: pausedUntilMs > 0 }, { handled: 30, wasPaused: true });
  }));

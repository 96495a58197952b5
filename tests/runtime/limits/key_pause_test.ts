/**
 * Tests pausing a single rate limit key (`runtime/limits/key_pauses.ts`), and the warning about a
 * key function that finds no key (`runtime/flow/key_watch.ts`).
 *
 * A handler _pauses a key_ by throwing a `RateLimitError` with `keyOnly`. Messages are numbered
 * from 0, and `started` lists the number of each message that reached the handler.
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

/** Even message numbers have the key 0, and odd numbers the key 1. */
const LIMIT = {
  max: 100,
  perMs: 1_000,
  key: ({ data }: { data: { n?: unknown } }) => Number(data.n) % 2,
};
const pauseKeyFor10s = () => Promise.reject(new RateLimitError(10_000, { keyOnly: true }));

for (const [name, brokerTraits] of Object.entries(traits)) {
  test(`${name}: pausing one key lets other keys run, and uses no attempt`, () =>
    withBroker(
      brokerTraits,
      { rateLimit: LIMIT, maxAttempts: 1 },
      async ({ broker, clock, start, started, seen }) => {
        broker.put(6);
        await start((n) => n === 0 && clock.elapsed() === 0 ? pauseKeyFor10s() : undefined);
        await clock.advance(9_999);
        assert.deepEqual(started, [0, 1, 3, 5]);

        await clock.advance(1);
        assert.deepEqual(started.slice(4), [0, 2, 4]);
        assert.equal(seen.of("handled").length, 6);
        assert.deepEqual(seen.of("paused"), []);
      },
    ));
}

test("a key's pause is sent to its limit's store, and is enforced locally even if the store ignores it", () => {
  const paused: unknown[] = [];
  const store: RateLimitStore = {
    take: (_, { count }) => Promise.resolve({ taken: count, left: 100, waitMs: 0 }),
    pause: (name, forMs) => Promise.resolve(void paused.push({ name, forMs })),
  };
  const rateLimit = [{ ...LIMIT, store }, { max: 500, perMs: 2_000, store }];
  return withBroker(traits.REDIS, { rateLimit }, async ({ broker, clock, start, started }) => {
    broker.put(4);
    await start((n) => n === 0 ? pauseKeyFor10s() : undefined);
    await clock.advance(5_000);
    assert.deepEqual(started, [0, 1, 3]);
    // The name is `<queue>/<perMs>/<key>`. The limit without a key is not paused.
    assert.deepEqual(paused, [{ name: "shop/1000/0", forMs: 10_000 }]);
  });
});

test("without a keyed rate limit, keyOnly pauses the whole queue and warns once", () =>
  withBroker(traits.REDIS, {}, async ({ broker, clock, start, started, warnings }) => {
    broker.put(2);
    await start(pauseKeyFor10s);
    await clock.advance(15_000);
    assert.deepEqual(started, [0, 0]);
    assert.deepEqual(warnings(), ["keyMissing"]);
  }));

const KEY_FUNCTIONS = [
  { returns: "only undefined", key: () => undefined, expected: ["keyMissing"] },
  { returns: "only null", key: () => null, expected: [] },
  {
    returns: "one key and then undefined",
    key: ({ data }: { data: { n?: unknown } }) => data.n === 0 ? "a" : undefined,
    expected: [],
  },
];

for (const { returns, key, expected } of KEY_FUNCTIONS) {
  const optionsByName: Record<string, BabelQueueOptions> = {
    "rateLimit.key": { rateLimit: { max: 5, perMs: 1_000, key } },
    "concurrency.key": { concurrency: { max: 5, perKey: 2, key } },
  };
  const result = expected.length > 0 ? "warns once" : "does not warn";
  for (const [name, options] of Object.entries(optionsByName)) {
    test(`the worker ${result} if ${name} returns ${returns}`, () =>
      withBroker(traits.REDIS, options, async ({ broker, start, warnings, clock }) => {
        // The warning needs 100 messages without a key, so 250 would be enough for two.
        broker.put(250);
        await start(() => {});
        await clock.advance(1_000);
        assert.deepEqual(warnings(), expected);
      }));
  }
}

test("logEvents() logs a wait for a rate limit without a stack trace", () => {
  const lines: string[] = [];
  const write = (...parts: unknown[]) => void lines.push(JSON.stringify(parts));
  const logger = { debug: write, info: write, warn: write, error: write };
  const logToLogger = logEvents(logger, { level: "debug" });
  const logToConsole = logEvents(Object.assign({ groupCollapsed() {} }, logger), {
    level: "debug",
  });
  const rateLimit = { ...LIMIT, max: 1, perMs: 60_000 };
  return withClient({ rateLimit, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => {});
    for (const n of [0, 2]) await bq.publish(URN, { n });
    void bq.run();
    await clock.advance(0);
    for (const log of [logToLogger, logToConsole]) log(seen.of("deferred")[0]!);
    assert.equal(lines.length, 2);
    for (const line of lines) {
      assert.match(line, /waiting for a rate limit/);
      assert.doesNotMatch(line, / at /);
    }
  });
});

test("pausing a key does not pause a second limit whose key all messages share", () => {
  const rateLimit = [LIMIT, { max: 100, perMs: 2_000, key: () => "one endpoint" }];
  return withBroker(traits.REDIS, { rateLimit }, async ({ broker, start, started }) => {
    broker.put(4);
    await start((n) => n === 0 ? pauseKeyFor10s() : undefined);
    assert.deepEqual(started, [0, 1, 3]);
  });
});

test("receiveMessages() skips the messages of a paused key without waiting, and runs other keys", () =>
  withClient({ rateLimit: LIMIT, deadLetter: true }, async ({ bq }) => {
    const started: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      started.push(n);
      if (n === 0) return pauseKeyFor10s();
    });
    const messages = [0, 2, 1].map((n) => ({ body: envelope({ data: `{"n":${n}}` }) }));
    const results = await receiveMessages(bq, messages);
    assert.deepEqual(started, [0, 1]);
    assert.deepEqual(results.map(({ status }) => status), ["retry", "retry", "done"]);
  }));

test("SQS: stop() does not wait for a key's pause", () =>
  withBroker(traits.SQS, { rateLimit: LIMIT }, async ({ bq, broker, clock, start, started }) => {
    // On SQS, a message with an earlier delivery would normally wait out the pause in the worker.
    broker.put([{ earlier: 1 }]);
    await start(() => clock.sleep(2_000).then(pauseKeyFor10s));
    await Promise.all([bq.stop(), clock.advance(30_000)]);
    assert.deepEqual({ started, atMs: broker.settled[0]?.atMs }, { started: [0], atMs: 2_000 });
  }));

test("with perKey: 2, the first message of an ordering unit stays first while its key is paused", () => {
  const options = {
    concurrency: { max: 5, perKey: 2, key: () => "shop" },
    rateLimit: { ...LIMIT, key: () => "shop" },
  };
  return withBroker(
    traits.PULSAR_KEY_SHARED,
    options,
    async ({ broker, clock, start, started }) => {
      broker.put(keyed("aaaa"));
      await start(() => clock.elapsed() === 0 ? pauseKeyFor10s() : undefined);
      await clock.advance(10_000);
      assert.deepEqual(started, [0, 0, 1, 2, 3]);
    },
  );
});

test("a custom store's refusal during a pause does not slow messages to the pace of an hourly limit", () =>
  withClient({ deadLetter: true, retry: { maxLocalDelayMs: 1_000 } }, async ({ bq, clock }) => {
    let pausedUntilMs = 0;
    const store: RateLimitStore = {
      async take(_, { count }) {
        await clock.sleep(10);
        const waitMs = Math.max(0, pausedUntilMs - clock.elapsed());
        return waitMs > 0 ? { taken: 0, left: 0, waitMs } : { taken: count, left: 900, waitMs };
      },
      pause(_, forMs) {
        pausedUntilMs = clock.elapsed() + forMs;
        return Promise.resolve();
      },
    };
    let handled = 0;
    bq.handle(URN, () => {
      if (pausedUntilMs === 0 && clock.elapsed() < 25) return pauseKeyFor10s();
      handled++;
    });
    for (let n = 0; n < 30; n++) await bq.publish(URN, { n });
    const rateLimit = { max: 1_000, perMs: 3_600_000, key: () => "shop", store };
    void bq.run({ concurrency: 5, rateLimit });
    // The pause lasts 10 s. At the limit's steady pace, each message would add another 3.6 s.
    await clock.advance(12_000);
    assert.deepEqual({ handled, wasPaused: pausedUntilMs > 0 }, { handled: 30, wasPaused: true });
  }));

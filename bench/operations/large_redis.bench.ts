/**
 * Measures how much Redis server time two operator tools use: the _inspector_ (the web UI) and a
 * message search. Runs with 100,000 keys or messages, a typical size, and with ten times as many.
 *
 * @module
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { inspector } from "@bq/cli/inspector";
import { BabelQueue } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { search } from "@bq/core/operations";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/redis.ts";
import { atDistance } from "../support/distance.ts";
import { dataOf, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

const MAX_HITS = 20_000;
const CLIENT_OPTIONS = { queue: "orders", deadLetter: true, onEvent(): void {} };

const broker = await startRedis({ own: true });
// The proxy adds 8 ms to each round trip.
const proxy = await atDistance(broker.port, 8);
const admin = new Redis(broker.url);

/**
 * Flushes Redis, then runs a command `count` times, in batches of 10,000. `luaCallArgs` is the Lua
 * source of the arguments to `redis.call`. It can use the counter `n`, and `value` as `ARGV[1]`.
 */
async function refillRedis(count: number, luaCallArgs: string, value: string = ""): Promise<void> {
  await admin.flushall();
  for (let offset = 0; offset < count; offset += 10_000) {
    await admin.eval(
      `for n = ${offset + 1}, ${offset + 10_000} do redis.call(${luaCallArgs}) end`,
      0,
      value,
    );
  }
}

/** Returns the milliseconds that Redis spends on the matching commands while `work` runs. */
async function redisMs(commandPattern: RegExp, work: () => Promise<unknown>): Promise<number> {
  await admin.config("RESETSTAT");
  await work();
  const stats = (await admin.info("commandstats")).matchAll(/cmdstat_(\w+):calls=\d+,usec=(\d+)/g);
  return [...stats].reduce(
    (sum, [, name, usec]) => sum + (commandPattern.test(name!) ? Number(usec) : 0),
    0,
  ) / 1_000;
}

/** Measures the inspector when it has to find one queue among `keyCount` unrelated keys. */
async function measureInspector(keyCount: number): Promise<void> {
  await refillRedis(keyCount, "'SET', 'mark:' .. n, 1");
  const directClient = new BabelQueue(redis(broker.url), CLIENT_OPTIONS);
  const proxiedClient = new BabelQueue(redis(`redis://127.0.0.1:${proxy.port}`), CLIENT_OPTIONS);
  await directClient.publish(URN, {});
  const handleRequest = inspector(directClient, { authorize: () => true });
  const loadHomePage = (): Promise<unknown> => handleRequest(new Request("http://localhost/"));
  const scanKeys = (): Promise<unknown> =>
    admin.scanStream({ count: 1_000, type: "list" }).toArray();
  report(`${keyCount} keys: one bare pass of SCAN, ms of Redis`, await redisMs(/./, scanKeys));
  report(`${keyCount} keys: first page, ms of Redis`, await redisMs(/./, loadHomePage));
  report(`${keyCount} keys: refresh, ms of Redis`, await redisMs(/./, loadHomePage));
  const startMs = performance.now();
  const metricsResponse = await inspector(proxiedClient, { authorize: () => true })(
    new Request("http://localhost/metrics"),
  );
  const hasFoundQueue = (await metricsResponse.text()).includes('queue="orders"');
  report(
    `${keyCount} keys: first scrape 8 ms away, ms`,
    hasFoundQueue ? performance.now() - startMs : NaN,
  );
  await Promise.all([directClient.close(), proxiedClient.close()]);
}

/** Measures a search of a queue of `length` messages, first idle and then while it is consumed. */
async function measureSearch(length: number): Promise<void> {
  const envelope = EnvelopeCodec.make(URN, dataOf(1));
  // Lua's `string.format` fills in the placeholder, which gives each message an id of UUID length.
  const body = EnvelopeCodec.encode(envelope).replace(envelope.meta.id, "%036d");
  await refillRedis(length, "'RPUSH', 'orders', string.format(ARGV[1], n)", body);
  const searchClient = new BabelQueue(redis(broker.url), CLIENT_OPTIONS);
  const findHits = async (): Promise<void> =>
    assert.equal(
      (await Array.fromAsync(search(searchClient, "orders", { max: MAX_HITS }))).length,
      MAX_HITS,
    );
  report(`${length} messages: search at rest, ms of Redis`, await redisMs(/lrange|lpos/, findHits));
  const firstHandled = Promise.withResolvers<void>();
  const worker = new BabelQueue(redis(broker.url), CLIENT_OPTIONS).handle(
    URN,
    () => sleep(1).then(firstHandled.resolve),
  );
  const running = worker.run({ concurrency: 10 });
  await firstHandled.promise;
  report(
    `${length} messages: search beside a worker, ms of Redis`,
    await redisMs(/lrange|lpos/, findHits),
  );
  await Promise.all([searchClient.close(), worker.close(), running]);
}

console.log(`A large Redis, on ${platform}`);
for (const size of [100_000, 1_000_000]) {
  await measureInspector(size);
  await measureSearch(size);
}
admin.disconnect();
await proxy.stop();
await broker.stop();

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
const OPTIONS = { queue: "orders", deadLetter: true, onEvent(): void {} };

const broker = await startRedis({ own: true });
// The proxy adds 8 ms to each round trip.
const proxy = await atDistance(broker.port, 8);
const admin = new Redis(broker.url);

/**
 * Flushes Redis, then runs a command `count` times. `command` is Lua source for the arguments of
 * `redis.call`. It can use the counter `n`, and `value` as `ARGV[1]`.
 */
async function fill(count: number, command: string, value: string = ""): Promise<void> {
  await admin.flushall();
  for (let from = 0; from < count; from += 10_000) {
    await admin.eval(
      `for n = ${from + 1}, ${from + 10_000} do redis.call(${command}) end`,
      0,
      value,
    );
  }
}

/** Returns the milliseconds that Redis spends on the matching commands while `work` runs. */
async function redisMs(commands: RegExp, work: () => Promise<unknown>): Promise<number> {
  await admin.config("RESETSTAT");
  await work();
  const lines = (await admin.info("commandstats")).matchAll(/cmdstat_(\w+):calls=\d+,usec=(\d+)/g);
  return [...lines].reduce(
    (sum, [, name, usec]) => sum + (commands.test(name!) ? Number(usec) : 0),
    0,
  ) / 1_000;
}

/** Measures the inspector when it has to find one queue among `keys` unrelated keys. */
async function measurePages(keys: number): Promise<void> {
  await fill(keys, "'SET', 'mark:' .. n, 1");
  const direct = new BabelQueue(redis(broker.url), OPTIONS);
  const proxied = new BabelQueue(redis(`redis://127.0.0.1:${proxy.port}`), OPTIONS);
  await direct.publish(URN, {});
  const handleRequest = inspector(direct, { authorize: () => true });
  const loadHomePage = (): Promise<unknown> => handleRequest(new Request("http://localhost/"));
  const scanKeys = (): Promise<unknown> =>
    admin.scanStream({ count: 1_000, type: "list" }).toArray();
  report(`${keys} keys: one bare pass of SCAN, ms of Redis`, await redisMs(/./, scanKeys));
  report(`${keys} keys: first page, ms of Redis`, await redisMs(/./, loadHomePage));
  report(`${keys} keys: refresh, ms of Redis`, await redisMs(/./, loadHomePage));
  const startMs = performance.now();
  const scrape = await inspector(proxied, { authorize: () => true })(
    new Request("http://localhost/metrics"),
  );
  const hasMetrics = (await scrape.text()).includes('queue="orders"');
  report(
    `${keys} keys: first scrape 8 ms away, ms`,
    hasMetrics ? performance.now() - startMs : NaN,
  );
  await Promise.all([direct.close(), proxied.close()]);
}

/** Measures a search of a queue of `length` messages, first idle and then while it is consumed. */
async function measureSearch(length: number): Promise<void> {
  const envelope = EnvelopeCodec.make(URN, dataOf(1));
  // Lua's `string.format` fills in the placeholder, which gives each message an id of UUID length.
  const body = EnvelopeCodec.encode(envelope).replace(envelope.meta.id, "%036d");
  await fill(length, "'RPUSH', 'orders', string.format(ARGV[1], n)", body);
  const tool = new BabelQueue(redis(broker.url), OPTIONS);
  const find = async (): Promise<void> =>
    assert.equal(
      (await Array.fromAsync(search(tool, "orders", { max: MAX_HITS }))).length,
      MAX_HITS,
    );
  report(`${length} messages: search at rest, ms of Redis`, await redisMs(/lrange|lpos/, find));
  const started = Promise.withResolvers<void>();
  const worker = new BabelQueue(redis(broker.url), OPTIONS).handle(
    URN,
    () => sleep(1).then(started.resolve),
  );
  const running = worker.run({ concurrency: 10 });
  await started.promise;
  report(
    `${length} messages: search beside a worker, ms of Redis`,
    await redisMs(/lrange|lpos/, find),
  );
  await Promise.all([tool.close(), worker.close(), running]);
}

console.log(`A large Redis, on ${platform}`);
for (const size of [100_000, 1_000_000]) {
  await measurePages(size);
  await measureSearch(size);
}
admin.disconnect();
await proxy.stop();
await broker.stop();

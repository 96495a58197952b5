/**
 * Measures what an open inspector and a search cost Redis, at a usual size and at ten times that.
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

const READ = 20_000;
const OPTIONS = { queue: "orders", deadLetter: true, onEvent(): void {} };

const broker = await startRedis({ own: true });
const proxy = await atDistance(broker.port, 8);
const admin = new Redis(broker.url);

/** Runs a command in Lua for each `n` up to `count`. */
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

/** Returns the milliseconds that Redis spends on the matching commands during some work. */
async function redisMs(commands: RegExp, work: () => Promise<unknown>): Promise<number> {
  await admin.config("RESETSTAT");
  await work();
  const lines = (await admin.info("commandstats")).matchAll(/cmdstat_(\w+):calls=\d+,usec=(\d+)/g);
  return [...lines].reduce(
    (sum, [, name, usec]) => sum + (commands.test(name!) ? Number(usec) : 0),
    0,
  ) / 1_000;
}

async function measurePages(keys: number): Promise<void> {
  await fill(keys, "'SET', 'mark:' .. n, 1");
  const near = new BabelQueue(redis(broker.url), OPTIONS);
  const far = new BabelQueue(redis(`redis://127.0.0.1:${proxy.port}`), OPTIONS);
  await near.publish(URN, {});
  const pages = inspector(near, { authorize: () => true });
  const open = (): Promise<unknown> => pages(new Request("http://localhost/"));
  const pass = (): Promise<unknown> => admin.scanStream({ count: 1_000, type: "list" }).toArray();
  report(`${keys} keys: one bare pass of SCAN, ms of Redis`, await redisMs(/./, pass));
  report(`${keys} keys: first page, ms of Redis`, await redisMs(/./, open));
  report(`${keys} keys: refresh, ms of Redis`, await redisMs(/./, open));
  const startMs = performance.now();
  const scrape = await inspector(far, { authorize: () => true })(
    new Request("http://localhost/metrics"),
  );
  const hasMetrics = (await scrape.text()).includes('queue="orders"');
  report(
    `${keys} keys: first scrape 8 ms away, ms`,
    hasMetrics ? performance.now() - startMs : NaN,
  );
  await Promise.all([near.close(), far.close()]);
}

async function measureSearch(length: number): Promise<void> {
  const envelope = EnvelopeCodec.make(URN, dataOf(1));
  const body = EnvelopeCodec.encode(envelope).replace(envelope.meta.id, "%036d");
  await fill(length, "'RPUSH', 'orders', string.format(ARGV[1], n)", body);
  const tool = new BabelQueue(redis(broker.url), OPTIONS);
  const read = async (): Promise<void> =>
    assert.equal((await Array.fromAsync(search(tool, "orders", { max: READ }))).length, READ);
  report(`${length} messages: search at rest, ms of Redis`, await redisMs(/lrange|lpos/, read));
  const started = Promise.withResolvers<void>();
  const worker = new BabelQueue(redis(broker.url), OPTIONS).handle(
    URN,
    () => sleep(1).then(started.resolve),
  );
  const running = worker.run({ concurrency: 10 });
  await started.promise;
  report(
    `${length} messages: search beside a worker, ms of Redis`,
    await redisMs(/lrange|lpos/, read),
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

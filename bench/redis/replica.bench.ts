/**
 * Measures what waiting for a replica costs a publisher: the default against `minReplicas: 0`, on
 * the same master. The two settings take turns, and each figure is the median of the rounds.
 *
 * The replica is on loopback, or behind a proxy that adds 2 ms to each round trip. The publisher is
 * always on loopback, where the wait weighs most.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { redis, type RedisOptions } from "@bq/redis";
import { RespClient, startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { eventually } from "../../tests/fixtures/harness.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { dataOf, median, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";

const ROUNDS = Number(process.env.BQ_BENCH_ROUNDS ?? 9);
const ROUND_MS = 200;
const DATA = dataOf(0);

const master = await startRedis({ conf: [["repl-diskless-sync-delay", "0"]] });
const admin = await RespClient.connect(master.port);

/** Returns the publishes per second of `callerCount` callers, which each await their publish. */
async function measureRate(options: RedisOptions, callerCount: number): Promise<number> {
  await admin.call("FLUSHALL");
  await eventually(async () => await admin.call("WAIT", 1, 500) === 1);
  const bq = new BabelQueue(redis(master.url, options), { queue: "orders", onEvent() {} });
  await bq.connect();
  let count = 0;
  const startMs = performance.now();
  await Promise.all(Array.from({ length: callerCount }, async () => {
    for (; performance.now() - startMs < ROUND_MS; count++) await bq.publish(URN, DATA);
  }));
  const rate = 1_000 * count / (performance.now() - startMs);
  await bq.close();
  return rate;
}

async function compareSettings(place: string, masterPort: number): Promise<void> {
  const replica = await startRedis({ conf: [["replicaof", `127.0.0.1 ${masterPort}`]] });
  for (const callerCount of [1, 50]) {
    const rounds: { plain: number; waiting: number }[] = [];
    // Round 0 is the warm-up.
    for (let round = 0; round <= ROUNDS; round++) {
      const plain = await measureRate({ minReplicas: 0 }, callerCount);
      const waiting = await measureRate({}, callerCount);
      if (round > 0) rounds.push({ plain, waiting });
    }
    const title = `replica ${place}, ${callerCount} in flight`;
    report(`${title}: per second with minReplicas 0`, median(rounds.map(({ plain }) => plain)));
    report(`${title}: per second by default`, median(rounds.map(({ waiting }) => waiting)));
    report(`${title}: ratio`, median(rounds.map(({ plain, waiting }) => waiting / plain)));
  }
  await replica.stop();
}

console.log(`Waiting for a Redis replica on ${platform}, ${ROUNDS} rounds`);
await compareSettings("on loopback", master.port);
const proxy = await atDistance(master.port);
await compareSettings(AWAY, proxy.port);
await proxy.stop();
await admin.close();
await master.stop();

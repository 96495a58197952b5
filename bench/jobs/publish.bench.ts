/**
 * Compares `jobs.publish` with BullMQ's `add` and `addBulk`, with Redis 2 ms away. Each side
 * publishes to a new queue in each round, and the two take turns. Arguments select rows by words
 * of their titles, as in `publish.bench.ts small generated`.
 *
 * With a given id, both sides refuse a duplicate. BullMQ runs one script for each job. This library
 * runs one for all the jobs that are published together.
 *
 * @module
 */

import process from "node:process";
import { Queue } from "bullmq";
import { Redis } from "ioredis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { atDistance, AWAY } from "../support/distance.ts";
import { dataOf, inFlight, median, perSecond, URN } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import { createClient } from "./client.ts";

const [ROUNDS, SMALL_COUNT] = roundsAndJobs(5, 10_000);
const IN_FLIGHT = 50;
const BULK_SIZE = 500;

interface Row {
  readonly data: object;
  readonly count: number;
  readonly hasGivenIds: boolean;
  /** True to publish `BULK_SIZE` jobs at once, and false to keep `IN_FLIGHT` calls in flight. */
  readonly isBulk: boolean;
}

/** Publishes one job, or many at once. */
interface Side {
  one(id: string | undefined): Promise<unknown>;
  bulk(ids: readonly (string | undefined)[]): Promise<unknown>;
  close(): Promise<void>;
}

interface Reading {
  readonly rate: number;
  readonly cpuUs: number;
}

function openOurs(port: number, { data }: Row): Side {
  const { jobs, close } = createClient({ url: `redis://127.0.0.1:${port}`, queue: "ours" });
  const one = (messageId: string | undefined): Promise<string> =>
    messageId ? jobs.publish(URN, data, { messageId }) : jobs.publish(URN, data);
  return { one, bulk: (ids) => Promise.all(ids.map(one)), close };
}

function openBullMq(port: number, { data }: Row): Side {
  const queue = new Queue("bull", { connection: { host: "127.0.0.1", port } });
  return {
    one: (jobId) => queue.add(URN, data, jobId ? { jobId } : {}),
    bulk: (ids) =>
      queue.addBulk(ids.map((jobId) => ({ name: URN, data, opts: jobId ? { jobId } : {} }))),
    close: () => queue.close(),
  };
}

async function measure(side: Side, { count, hasGivenIds, isBulk }: Row): Promise<Reading> {
  let serial = 0;
  const nextId = (): string | undefined => hasGivenIds ? `order-${serial++}` : undefined;
  // The first call opens the connection and loads the scripts.
  await side.one(nextId());
  const cpuAtStart = process.cpuUsage();
  const elapsedMs = isBulk
    ? await inFlight(
      count / BULK_SIZE,
      1,
      () => side.bulk(Array.from({ length: BULK_SIZE }, nextId)),
    )
    : await inFlight(count, IN_FLIGHT, () => side.one(nextId()));
  const { user, system } = process.cpuUsage(cpuAtStart);
  await side.close();
  return { rate: perSecond(count, elapsedMs), cpuUs: (user + system) / count };
}

const broker = await startRedis({ own: true });
const proxy = await atDistance(broker.port);
const admin = new Redis(broker.url);

async function compare(title: string, row: Row): Promise<void> {
  const [ours, bullMq]: Reading[][] = [[], []];
  for (let round = 0; round <= ROUNDS; round++) {
    for (const [readings, open] of [[ours!, openOurs], [bullMq!, openBullMq]] as const) {
      const reading = await measure(open(proxy.port, row), row);
      await admin.flushall();
      // Round 0 is the warm-up.
      if (round > 0) readings.push(reading);
    }
  }
  report(title, median(ours!.map(({ rate }, round) => rate / bullMq![round]!.rate)));
  const bothSides = (field: keyof Reading): string =>
    [ours!, bullMq!].map((side) => Math.round(median(side.map((one) => one[field])))).join(" / ");
  console.log(`  ${bothSides("rate")} a second; ${bothSides("cpuUs")} µs of CPU a job`);
}

console.log(`Publishing jobs on ${platform}, ${AWAY}, ${ROUNDS} rounds: ours / BullMQ`);
for (const [size, padBytes] of [["small", 0], ["10 KB", 10_000]] as const) {
  const count = Math.ceil((padBytes > 0 ? SMALL_COUNT / 4 : SMALL_COUNT) / BULK_SIZE) * BULK_SIZE;
  for (const hasGivenIds of [false, true]) {
    for (const isBulk of [false, true]) {
      const pace = isBulk ? `${BULK_SIZE} at once` : `${IN_FLIGHT} in flight`;
      const title = `${size} data, ${hasGivenIds ? "given" : "generated"} ids, ${pace}`;
      if (!process.argv.slice(2).every((word) => title.includes(word))) continue;
      await compare(title, { data: dataOf(padBytes), count, hasGivenIds, isBulk });
    }
  }
}
admin.disconnect();
await proxy.stop();
await broker.stop();

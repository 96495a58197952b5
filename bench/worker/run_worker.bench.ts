/**
 * Compares `runWorker` with the same worker wired by hand, in speed and in peak resident memory.
 * Each side drains a backlog on Redis in a process of its own, and the sides take turns.
 *
 * @module
 */

import { execFile } from "node:child_process";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { items } from "../support/broker_ours.ts";
import { median } from "../support/load.ts";
import { platform, report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, JOBS] = roundsAndJobs(7, 60_000);
const PROGRAM = fileURLToPath(new URL("./run_worker_program.ts", import.meta.url));
const WIRINGS = ["runWorker", "byHand"] as const;

type Reading = Readonly<Record<"rate" | "megabytes", number>>;

const broker = await startRedis({ own: true });
const publisher = new BabelQueue(redis(broker.url));

async function measure(wiring: string): Promise<Reading> {
  for (const batch of items(JOBS, 500)) await publisher.publishMany(batch);
  const args = [
    ...platform === "deno" ? ["run", "-A"] : [],
    PROGRAM,
    wiring,
    broker.url,
    `${JOBS}`,
  ];
  const { stdout } = await promisify(execFile)(process.execPath, args);
  return JSON.parse(stdout.trim().split("\n").at(-1)!);
}

const readings: Record<typeof WIRINGS[number], Reading[]> = { runWorker: [], byHand: [] };
for (let round = 0; round < ROUNDS; round++) {
  for (const wiring of round % 2 === 0 ? WIRINGS : WIRINGS.toReversed()) {
    readings[wiring].push(await measure(wiring));
  }
}
for (const wiring of WIRINGS) {
  const medianOf = (field: keyof Reading): number =>
    median(readings[wiring].map((reading) => reading[field]));
  report(`${wiring} on ${platform}, messages a second`, medianOf("rate"));
  report(`${wiring} on ${platform}, peak MB`, medianOf("megabytes"));
}
await publisher.close();
await broker.stop();

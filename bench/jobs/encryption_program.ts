/**
 * One contender of `encryption.bench.ts`. Its argument is a `Contender` as JSON. For each line on
 * stdin it runs one round, and prints a `Round` as JSON.
 *
 * It imports only public entry points, so that it also runs with another release's `deno.json`.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import process from "node:process";
import { createInterface } from "node:readline";
import { countdown, perSecond, URN } from "../support/load.ts";

export interface Contender {
  /** The URL of the Redis that is the broker and the companion. */
  readonly url: string;
  readonly jobCount: number;
  /** The size of each result as JSON. */
  readonly resultBytes: number;
  readonly concurrency?: number | undefined;
  /** Marks one field of the payload, so that the field and the result are encrypted. */
  readonly isEncrypted?: boolean;
}

export interface Round {
  readonly jobsPerSecond: number;
  /** The worker's CPU time for each job, summed over its threads. */
  readonly cpuUs: number;
  /** The time to read every job's status, with all the reads started together. */
  readonly readMs: number;
}

const contender: Contender = JSON.parse(process.argv[2]!);
const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });
const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
const RESULT = "".padEnd(contender.resultBytes - '""'.length, "A sentence of a summary. ");

async function runRound(): Promise<Round> {
  const { url, jobCount, concurrency, isEncrypted } = contender;
  const options = { companion: true, onEvent(): void {}, ...(concurrency && { concurrency }) };
  const bq = new BabelQueue(redis(url), options);
  if (isEncrypted) bq.use(gdpr({ schemas, cipher }));
  const { done, tick } = countdown(jobCount);
  const jobs = new Jobs(bq).handle(URN, () => (tick(), RESULT));
  const ids = await Promise.all(
    Array.from({ length: jobCount }, () => jobs.publish(URN, { email: "ada@example.com" })),
  );

  const [runStartMs, cpuAtStart] = [performance.now(), process.cpuUsage()];
  void bq.run();
  await done;
  // Stopping waits until the last results are stored.
  await bq.stop();
  const jobsPerSecond = perSecond(jobCount, performance.now() - runStartMs);
  const { user, system } = process.cpuUsage(cpuAtStart);

  const readStartMs = performance.now();
  const statuses = await Promise.all(ids.map((id) => jobs.status(id)));
  const readMs = performance.now() - readStartMs;
  assert.ok(statuses.every((status) => status?.result === RESULT), "a result is wrong");
  await bq.close();
  return { jobsPerSecond, cpuUs: (user + system) / jobCount, readMs };
}

for await (const _line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await runRound()));
}

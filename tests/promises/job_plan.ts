/**
 * Defines the jobs that the trial in `jobs.ts` shares with its publisher and worker processes.
 *
 * Each _round_ publishes some _single_ jobs, and one _group_: a parent job and the parts that it
 * waits for. A job's serial, `n`, determines whether it fails.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redisHttpCompanion, type RedisHttpOptions } from "@bq/redis/http";
import { companionAt } from "./companion_at.ts";
import { URNS, type WorkerPlan } from "./plan.ts";
import { transportOf } from "./transports.ts";

export const STEP: string = URNS[0];
export const PARENT: string = URNS[1];

/** The numbers of parts and of single jobs in a round. */
export const PARTS = 60;
export const SINGLES = 20;

/** A job's payload. A job with `hangs` runs until it is cancelled. */
export type Step = { n: number; hangs?: true };

export type JobPlace = Pick<WorkerPlan, "trial" | "url" | "queue" | "storeUrl"> & {
  /** If set, the client reaches the store through this HTTP gateway. */
  readonly gateway?: RedisHttpOptions;
};

export interface JobClient {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  close(): Promise<void>;
}

export async function jobClientOf(
  place: JobPlace,
  options: BabelQueueOptions = { onEvent() {} },
): Promise<JobClient> {
  const { companion, close } = place.gateway
    ? { companion: redisHttpCompanion(place.gateway), close: undefined }
    : companionAt(place.storeUrl);
  const bq = new BabelQueue(await transportOf(place), {
    queue: place.queue,
    // `planRetryJobs` reads `<queue>.dlq`, but by default Service Bus uses its own sub-queue.
    ...(place.trial.setUp.startsWith("service-bus") && { deadLetter: true }),
    companion,
    ...options,
  });
  return {
    bq,
    jobs: new Jobs(bq),
    close: () => bq.close().then(close),
  };
}

export function failsPermanently(n: number): boolean {
  return n % 25 === 7;
}

export function failsOnce(n: number): boolean {
  return n % 10 === 3;
}

export function partsOf(round: number): number[] {
  return Array.from({ length: PARTS }, (_, at) => 1_000 * round + at);
}

export function singlesOf(round: number): number[] {
  return Array.from({ length: SINGLES }, (_, at) => 1_000 * round + PARTS + at);
}

export function singleIdOf(n: number): string {
  return `single-${n}`;
}

export function parentIdOf(round: number): string {
  return `parent-${round}`;
}

/**
 * Publishes a round's single jobs, and then its group. The ids are fixed, so it is safe to retry.
 */
export async function publishRound(jobs: Jobs, round: number, deadlineMs?: number): Promise<void> {
  await Promise.all(
    singlesOf(round).map((n) => jobs.publish(STEP, { n }, { messageId: singleIdOf(n) })),
  );
  await jobs.publish(PARENT, { round }, {
    messageId: parentIdOf(round),
    after: partsOf(round).map((n) => ({ message: STEP, data: { n } })),
    ...(deadlineMs && { deadlineMs }),
  });
}

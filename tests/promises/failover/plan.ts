/**
 * Defines what a failover trial (`trials.ts`) shares with its worker processes. The queues, the
 * companion, the idempotency records and the rate limit are all on one replicated Redis.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { SHORT_LEASE_MS, type WorkerPlan } from "../plan.ts";

export const QUEUE = "ledger";
export const FAIR_QUEUE = "ledger-fair";

/** The message types. A `retried` message fails its first attempt, and a `parent` has parts. */
export const URN = {
  plain: "urn:babel:ledger:plain",
  retried: "urn:babel:ledger:retried",
  job: "urn:babel:ledger:job",
  parent: "urn:babel:ledger:parent",
  tick: "urn:babel:ledger:tick",
} as const;

export interface FailoverPlan extends Omit<WorkerPlan, "commands"> {
  /** The setting of every publisher and worker, or undefined for the default. */
  readonly minReplicas: number | undefined;
}

export interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
}

export function clientOf(
  { url, trial, minReplicas }: FailoverPlan,
  options: BabelQueueOptions = { onEvent() {} },
): Client {
  const layout = trial.setUp === "redis zset" ? "zset" : "legacy";
  const transport = redis(url, {
    layout,
    retryAfterMs: SHORT_LEASE_MS,
    ...(minReplicas !== undefined && { minReplicas }),
  });
  const bq = new BabelQueue(transport, {
    queue: QUEUE,
    companion: true,
    ...options,
  });
  return { bq, jobs: new Jobs(bq) };
}

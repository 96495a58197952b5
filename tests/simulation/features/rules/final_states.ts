/**
 * Rule 5: once a job's message has finished, the job has a final state that matches what happened.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { JobStatus } from "@bq/core/jobs";
import type { Client } from "../client.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** A worker retries a failed write within this time after an outage: a timeout plus a backoff. */
const WRITE_RETRY_MS = 8_000;

/**
 * The rule has one exception. A job without a handler is settled even while the companion store is
 * down. If the worker exits before it can retry storing the final state, the job stays `waiting`.
 */
export class FinalStates implements Rule {
  readonly #world: World;
  /** For each message without a handler, the workers that have received it. */
  readonly #receivers: Map<Work, Set<Client>> = new Map();
  /** The workers that exited before `WRITE_RETRY_MS` had passed after a companion outage. */
  readonly #exitedBeforeRetry: Set<Client> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  event(client: Client, event: BabelQueueEvent): void {
    if (event.type !== "unknown_urn") return;
    const work = this.#world.byId.get(event.messageId)!;
    this.#receivers.set(work, (this.#receivers.get(work) ?? new Set<Client>()).add(client));
  }

  checkPeriodically(): void {
    const { stores, time: { nowMs }, workers } = this.#world;
    const mayHavePendingWrites = stores.outages.some(({ store, fromMs, untilMs }) =>
      store === "companion" && fromMs <= nowMs && nowMs < untilMs + WRITE_RETRY_MS
    );
    if (mayHavePendingWrites) {
      for (const worker of workers) if (!worker.isAlive) this.#exitedBeforeRetry.add(worker);
    }
  }

  async checkAtEnd(): Promise<void> {
    const { works, producer, log } = this.#world;
    const jobs = works.filter((work) => work.isJob && work.id !== undefined);
    const statuses = await Promise.all(jobs.map(({ id }) => producer.jobs!.status(id!)));
    for (const [index, work] of jobs.entries()) {
      const status = statuses[index];
      log.seen.add(`job ${status?.state}`);
      if (work.isUnknown) log.seen.add(`unknown job ${status?.state}`);
      if (work.isDropped) log.seen.add(`dropped job ${status?.state}`);
      if (matchesOutcome(status, work)) continue;
      const isWriteLost = [...this.#receivers.get(work) ?? []].some((worker) =>
        this.#exitedBeforeRetry.has(worker)
      );
      work.isLeftWaiting = isWriteLost && status?.state === "waiting";
      if (work.isLeftWaiting) continue;
      this.#world.reportViolation(
        "5 a job has its true final state",
        `${work}: ${JSON.stringify(status)}`,
      );
    }
  }
}

function matchesOutcome(status: JobStatus | undefined, work: Work): boolean {
  switch (status?.state) {
    case "done":
      return work.hasReturned && status.result === work.n;
    case "failed":
      return work.isDeadLettered || work.isDropped;
    case "cancelled":
      return work.isCancelled;
    default:
      return false;
  }
}

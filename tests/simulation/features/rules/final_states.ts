/**
 * Rule 5: every job whose message has ended has a final state, and that state is true.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { JobStatus } from "@bq/core/jobs";
import type { Client } from "../client.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** A worker repeats a write within so many milliseconds after an outage: the timeout of a call, and a pause. */
const REPEAT_MS = 8_000;

/**
 * A message without a handler does not wait for a companion that is down. So its job keeps its state if the worker
 * that has ended it does not outlive the outage.
 */
export class FinalStates implements Rule {
  readonly #world: World;
  /** The workers that have met each work without a handler. */
  readonly #metBy: Map<Work, Set<Client>> = new Map();
  /** The workers that had ended when an outage of the companion was over. */
  readonly #endedEarly: Set<Client> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  event(client: Client, event: BabelQueueEvent): void {
    if (event.type !== "unknown_urn") return;
    const work = this.#world.byId.get(event.messageId)!;
    this.#metBy.set(work, (this.#metBy.get(work) ?? new Set<Client>()).add(client));
  }

  look(): void {
    const { stores, time: { nowMs }, workers } = this.#world;
    const isDown = stores.outages.some(({ store, fromMs, untilMs }) =>
      store === "companion" && fromMs <= nowMs && nowMs < untilMs + REPEAT_MS
    );
    if (isDown) { for (const one of workers) if (!one.isAlive) this.#endedEarly.add(one); }
  }

  async end(): Promise<void> {
    const { works, producer, log } = this.#world;
    const jobs = works.filter((work) => work.isJob && work.id !== undefined);
    const statuses = await Promise.all(jobs.map(({ id }) => producer.jobs!.status(id!)));
    for (const [at, work] of jobs.entries()) {
      const status = statuses[at];
      log.seen.add(`job ${status?.state}`);
      if (work.isUnknown) log.seen.add(`unknown job ${status?.state}`);
      if (work.isDropped) log.seen.add(`dropped job ${status?.state}`);
      if (isTrue(status, work)) continue;
      const isLost = [...this.#metBy.get(work) ?? []].some((one) => this.#endedEarly.has(one));
      work.isLeftWaiting = isLost && status?.state === "waiting";
      if (work.isLeftWaiting) continue;
      this.#world.broken("5 a job has its true final state", `${work}: ${JSON.stringify(status)}`);
    }
  }
}

function isTrue(status: JobStatus | undefined, work: Work): boolean {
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

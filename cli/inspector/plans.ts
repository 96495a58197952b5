/**
 * Plans between their page and their report. Each is applied at most once.
 *
 * @module
 */

import type { Clock } from "@bq/core";
import type { Plan, Progress, Report } from "@bq/core/operations";
import { asError } from "@bq/core/transport";
import { HTTPException } from "hono/http-exception";
import { Shelf } from "./shelf.ts";

const MAX_KEPT = 20;
const MAX_RUNNING = 4;

/** The number of messages in a trial. */
export const TRIAL_SIZE = 5;

/** The failed jobs of `@bq/core/jobs` that a retry takes: one by its id, or else all that match the other fields. */
export interface RetryScope {
  readonly id?: string | undefined;
  readonly urn?: string | undefined;
  readonly queue?: string | undefined;
  readonly where?: string | undefined;
}

/** A plan, and what has become of it. */
export interface TrackedPlan {
  readonly id: string;
  readonly plan: Plan;
  /** Set only for a retry. */
  readonly retryOf?: RetryScope | undefined;
  /** The work queue whose dead letters or timers it touches. */
  readonly queue: string;
  readonly where: string;
  /** What an edit does, as text. */
  readonly change: string;
  /** The address and the form that have made it, from which a variant is planned. */
  readonly request: {
    readonly query: Readonly<Record<string, string | undefined>>;
    readonly form: readonly (readonly [string, string])[];
  };
  /** The number of rows that were checked; 0 when a filter chose. */
  readonly picked: number;
  /** True when it takes only the first few of what was asked for. */
  readonly isTrial: boolean;
  /** True for a redrive whose dead letters are all jobs, as far as they were looked up. */
  readonly hasOnlyJobs?: boolean;
  readonly stop: AbortController;
  /** Set from the start of the run on. */
  progress?: Progress;
  report?: Report;
}

/** The name of what a plan does. The plan itself calls a retry a redrive. */
export function actionOf(
  { plan, retryOf }: Pick<TrackedPlan, "plan" | "retryOf">,
): Plan["action"] | "retry" {
  return retryOf === undefined ? plan.action : "retry";
}

/** The plans of one inspector. A running one is never forgotten. */
export class Plans {
  readonly #kept: Shelf<TrackedPlan>;
  readonly #running: Map<TrackedPlan, Promise<void>> = new Map();

  constructor(clock: Clock) {
    this.#kept = new Shelf(clock, MAX_KEPT);
  }

  add(planned: Omit<TrackedPlan, "id" | "stop">): TrackedPlan {
    const tracked = { ...planned, id: crypto.randomUUID(), stop: new AbortController() };
    this.#kept.set(tracked.id, tracked);
    return tracked;
  }

  get(id: string): TrackedPlan {
    const tracked = this.running().find((one) => one.id === id) ?? this.#kept.get(id);
    if (tracked !== undefined) return tracked;
    throw new HTTPException(410, {
      message: "Cannot find this plan: only the latest are kept, for 15 minutes. Make a new one.",
    });
  }

  running(): readonly TrackedPlan[] {
    return [...this.#running.keys()];
  }

  /** Applies the plan, unless that was done before. */
  start(tracked: TrackedPlan, rate: number | undefined): void {
    if (tracked.progress !== undefined) return;
    if (this.#running.size >= MAX_RUNNING) {
      const message = `Cannot start this plan: ${MAX_RUNNING} others are running. Wait for one.`;
      throw new HTTPException(429, { message });
    }
    let progress = tracked.progress = { done: 0, total: tracked.plan.count, failed: 0 };
    const run = tracked.plan.apply({
      ...(rate === undefined ? {} : { rate }),
      signal: tracked.stop.signal,
      onProgress: (next) => progress = tracked.progress = next,
    })
      .catch((error): Report => ({ ...progress, stopped: false, error: asError(error) }))
      .then((report) => {
        tracked.report = report;
        this.#running.delete(tracked);
        this.#kept.set(tracked.id, tracked);
      });
    this.#running.set(tracked, run);
  }

  /** Stops every run, and waits until each has settled what it holds. */
  async stop(): Promise<void> {
    for (const tracked of this.running()) tracked.stop.abort();
    await Promise.all(this.#running.values());
  }
}

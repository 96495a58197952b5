/**
 * Tracks plans across HTTP requests. A _plan_ is a preview of an operation such as a redrive. One
 * request creates it, the user reviews it, another request starts it, and its page then shows the
 * progress and the final report. Each plan is applied at most once, and only one plan changes a
 * queue at a time, because two could both send a message before either has removed it.
 *
 * @module
 */

import type { Clock } from "@bq/core";
import type { Plan, Progress, Report } from "@bq/core/operations";
import { asError } from "@bq/core/transport";
import { HTTPException } from "hono/http-exception";
import { ExpiringCache } from "./cache.ts";
import type { Html } from "./views/format.ts";

const MAX_CACHED_PLANS = 20;
const MAX_RUNNING_PLANS = 4;

/** How long a request waits for the running plans that lock its queue. */
const PLAN_WAIT_MS = 10_000;

/** The number of messages in a _trial_, which tries an operation on the first few matches. */
export const TRIAL_SIZE = 5;

/** The failed `@bq/core/jobs` jobs to retry: one by `id`, or all that match the other fields. */
export interface RetryScope {
  readonly id?: string | undefined;
  readonly urn?: string | undefined;
  readonly queue?: string | undefined;
  readonly where?: string | undefined;
}

/** The form field with which the user agrees to store a plan's `clearFields` unencrypted. */
export const CLEAR_TEXT_FIELD = "clearText";

/** A plan, with what only the inspector knows about it. */
export interface InspectorPlan extends Plan {
  /** The paths of the unencrypted fields that an edit adds to messages with encrypted fields. */
  readonly clearFields?: readonly string[];
}

/** A plan and its state. It has started once `progress` is set, and finished once `report` is. */
export interface TrackedPlan {
  readonly id: string;
  readonly plan: InspectorPlan;
  /** The jobs to retry. Set only if the plan is a retry of jobs. */
  readonly retryOf?: RetryScope | undefined;
  /** The work queue whose dead letters or timers (delayed messages) the plan affects. */
  readonly queue: string;
  /** The filter that selected the messages. */
  readonly where: string;
  /** For an edit, a description of what it changes. Otherwise empty. */
  readonly change: Html | "";
  /** The request that created the plan, so that its page can resubmit it, such as for a trial. */
  readonly request: {
    readonly query: Readonly<Record<string, string | undefined>>;
    readonly form: readonly (readonly [string, string])[];
  };
  /** The number of rows that the user selected by checkbox, or 0 if checkboxes were not used. */
  readonly picked: number;
  /** True if the plan is limited to `TRIAL_SIZE` messages. */
  readonly isTrial: boolean;
  /** True for a redrive if every dead letter that was checked belongs to a job. */
  readonly hasOnlyJobs?: boolean;
  /** For the plan that follows a trial, a warning about messages that failed again in the trial. */
  readonly trialWarning?: string | undefined;
  /** Abort this to stop the run. */
  readonly stop: AbortController;
  progress?: Progress;
  report?: Report;
}

/** Names a plan's action. A retry of jobs needs its own name, because `Plan` calls it a redrive. */
export function actionOf(
  { plan, retryOf }: Pick<TrackedPlan, "plan" | "retryOf">,
): Plan["action"] | "retry" {
  return retryOf === undefined ? plan.action : "retry";
}

/** Returns true if the plan cannot start, because the user has not agreed to its `clearFields`. */
export function needsClearTextConsent({ plan, request }: TrackedPlan): boolean {
  return Boolean(plan.clearFields?.length) &&
    !request.form.some(([name, value]) => name === CLEAR_TEXT_FIELD && value === "true");
}

/** Returns a plan's work queues, and the dead-letter queues that it reads, which may be shared. */
function queuesOf({ plan, queue, retryOf }: TrackedPlan): Set<string> {
  if (retryOf === undefined) return new Set([queue, plan.queue]);
  // A retry can read several dead-letter queues.
  return new Set([queue, ...Object.keys(plan.targets), ...plan.queue.split(", ")]);
}

/** The plans of one inspector. Cached plans expire, but a plan is always found while it runs. */
export class Plans {
  readonly #clock: Clock;
  readonly #cache: ExpiringCache<TrackedPlan>;
  readonly #running: Map<TrackedPlan, Promise<void>> = new Map();
  /** The plan of each export that is being downloaded. */
  readonly #exporting: TrackedPlan[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#cache = new ExpiringCache(clock, MAX_CACHED_PLANS);
  }

  add(fields: Omit<TrackedPlan, "id" | "stop">): TrackedPlan {
    const tracked = { ...fields, id: crypto.randomUUID(), stop: new AbortController() };
    this.#cache.set(tracked.id, tracked);
    return tracked;
  }

  /** Returns a plan, or undefined if it is unknown or has expired. */
  find(id: string): TrackedPlan | undefined {
    return this.running().find((running) => running.id === id) ?? this.#cache.get(id);
  }

  /** Returns a plan, or throws HTTP 410 if it is unknown or has expired. */
  get(id: string): TrackedPlan {
    const tracked = this.find(id);
    if (tracked !== undefined) return tracked;
    throw new HTTPException(410, {
      message:
        "Cannot find this plan: only the most recent plans are kept, for 15 minutes. Create a " +
        "new plan.",
    });
  }

  running(): readonly TrackedPlan[] {
    return [...this.#running.keys()];
  }

  /**
   * Yields the export lines of all that a drop will remove. Meanwhile, the drop cannot start.
   *
   * @param queue The queue that the request names, and that `authorize` may have checked.
   */
  async *exportLines(id: string, queue: string): AsyncIterableIterator<string> {
    const tracked = this.get(id);
    const { plan, progress } = tracked;
    if (plan.exportLines === undefined || plan.queue !== queue || progress !== undefined) {
      const message = `Cannot export this plan: it is not a drop from '${queue}', or has started.`;
      throw new HTTPException(409, { message });
    }
    this.#exporting.push(tracked);
    try {
      yield* plan.exportLines();
    } finally {
      this.#exporting.splice(this.#exporting.indexOf(tracked), 1);
    }
  }

  /** Applies the plan in the background, unless it has started. `rate` is messages per second. */
  start(tracked: TrackedPlan, rate: number | undefined): void {
    if (tracked.progress !== undefined) return;
    if (needsClearTextConsent(tracked)) {
      const message = "Cannot start this plan: it stores new fields unencrypted. Confirm that on " +
        "the plan's page first.";
      throw new HTTPException(409, { message });
    }
    if (this.#exporting.includes(tracked)) {
      const message = "Cannot start this plan: its export is still downloading. Wait for the " +
        "download to finish, or cancel it.";
      throw new HTTPException(409, { message });
    }
    this.#assertQueuesAreFree(tracked);
    if (this.#running.size >= MAX_RUNNING_PLANS) {
      const message =
        `Cannot start this plan: ${MAX_RUNNING_PLANS} other plans are running. Wait for one to ` +
        "finish.";
      throw new HTTPException(429, { message });
    }
    let progress = { done: 0, total: tracked.plan.count, failed: 0 };
    tracked.progress = progress;
    const completion = tracked.plan.apply({
      ...(rate === undefined ? {} : { rate }),
      signal: tracked.stop.signal,
      onProgress: (next) => {
        tracked.progress = next;
        progress = next;
      },
    })
      .catch((error): Report => ({ ...progress, stopped: false, error: asError(error) }))
      .then((report) => {
        tracked.report = report;
        this.#running.delete(tracked);
        // The cache may have dropped the plan during the run, and the report must stay available.
        this.#cache.set(tracked.id, tracked);
      });
    this.#running.set(tracked, completion);
  }

  /** Throws HTTP 409 if a running plan changes one of this plan's queues. */
  #assertQueuesAreFree(tracked: TrackedPlan): void {
    const queues = queuesOf(tracked);
    for (const other of this.running()) {
      const [sharedQueue] = queues.intersection(queuesOf(other));
      if (sharedQueue === undefined) continue;
      const { done, total } = other.progress!;
      const message = `Cannot start this plan: another plan is changing '${sharedQueue}', and ` +
        `has finished ${done} of ${total} messages. Wait for it to finish, or stop it.`;
      throw new HTTPException(409, { message });
    }
  }

  /**
   * Waits for the running plans that read `queue`, a name on the broker.
   *
   * @throws {HTTPException} 409 if one of them is still running after `PLAN_WAIT_MS`.
   */
  async waitUntilFinished(queue: string): Promise<void> {
    const plans = this.running().filter(({ plan }) => plan.queue === queue && !plan.timers);
    if (plans.length === 0) return;
    const timer = new AbortController();
    await Promise.race([
      Promise.all(plans.map((tracked) => this.#running.get(tracked))),
      this.#clock.sleep(PLAN_WAIT_MS, timer.signal),
    ]).finally(() => timer.abort());
    const unfinished = plans.find((tracked) => this.#running.has(tracked));
    if (unfinished === undefined) return;
    const { done, total } = unfinished.progress!;
    const message =
      `Cannot browse '${queue}': this inspector's ${actionOf(unfinished)} has locked ` +
      `the queue, and has finished ${done} of ${total} messages. ` +
      "Wait for it to finish, or stop it.";
    throw new HTTPException(409, { message });
  }

  /** Stops all running plans, and waits until each has settled the messages that it holds. */
  async stop(): Promise<void> {
    for (const tracked of this.running()) tracked.stop.abort();
    await Promise.all(this.#running.values());
  }
}

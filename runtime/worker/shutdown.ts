/**
 * Computes the deadlines of a graceful shutdown.
 *
 * A _plan_ splits `shutdownTimeoutMs` between running handlers and the cleanup after them. A client
 * may be told to stop several times, as by a signal and then `close()`. `WorkerPool` uses a
 * `ShutdownBudget` so that those requests share one timeout instead of each starting a new one.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";

/** The maximum time reserved for requeuing messages and disconnecting. */
const MAX_CLEANUP_RESERVE_MS = 1_000;

/** The deadlines of a stopping worker, as times of the monotonic `Clock.elapsed`. */
export interface ShutdownPlan {
  /** Handlers that are still running at this time are aborted. */
  readonly handlersUntilMs: number;
  /** The shutdown ends at this time, finished or not. */
  readonly endsAtMs: number;
}

/** The deadlines for a webhook or serverless call that has run out of time, by `Clock.elapsed`. */
export interface TimeUpDeadlines {
  /**
   * A message on its last attempt fails if its handler had started by this time. If the handler
   * started later, it has had too little time, and the message is requeued.
   */
  readonly startedByMs: number;
  /** `onFinalFailure` hooks may run until this time. */
  readonly hooksUntilMs: number;
}

/**
 * Splits a shutdown timeout into deadlines. The last tenth, but at most a second, is reserved for
 * requeuing unfinished messages, and handlers get the rest. If the timeout is below a second, the
 * requeue may still take until a second from now. Contract: C164–C168.
 *
 * @param nowMs The current time of `Clock.elapsed`.
 * @param timeoutMs The option `shutdownTimeoutMs`. With 0, handlers get no time.
 * @param earlier The plan of an earlier request to stop. Its deadlines are never extended.
 */
export function planShutdown(
  nowMs: number,
  timeoutMs: number,
  earlier?: ShutdownPlan,
): ShutdownPlan {
  const handlersUntilMs = nowMs + timeoutMs - Math.min(MAX_CLEANUP_RESERVE_MS, timeoutMs / 10);
  const endsAtMs = nowMs + Math.max(timeoutMs, MAX_CLEANUP_RESERVE_MS);
  return withEarlierDeadlines({ handlersUntilMs, endsAtMs }, earlier);
}

export function withEarlierDeadlines(
  plan: ShutdownPlan,
  other: ShutdownPlan | undefined,
): ShutdownPlan {
  return {
    handlersUntilMs: Math.min(plan.handlersUntilMs, other?.handlersUntilMs ?? Infinity),
    endsAtMs: Math.min(plan.endsAtMs, other?.endsAtMs ?? Infinity),
  };
}

/**
 * The time budget of a client's shutdown. It starts with the first request that stops all workers:
 * an aborted signal, `stop`, `close` or a fatal error. Later requests share it, and starting a
 * worker resets it.
 *
 * `Worker` is any value that identifies a worker. All times are those of `Clock.elapsed`.
 */
export class ShutdownBudget<Worker> {
  /** Each running worker's plan, or undefined if that worker has not been told to stop. */
  readonly #plans: Map<Worker, ShutdownPlan | undefined> = new Map();
  /** The plan of the whole shutdown. Undefined until every worker has been told to stop. */
  #sharedPlan: ShutdownPlan | undefined;
  /** The end of the budget, as set by the first request. A forced stop does not shorten it. */
  #budgetEndsAtMs = -Infinity;
  /** True if a worker ran until the final deadline, leaving no time for later requests. */
  #isSpent = false;

  /** Registers a worker that is starting, and resets the budget. */
  begin(worker: Worker): void {
    this.#plans.set(worker, undefined);
    this.#sharedPlan = undefined;
    this.#budgetEndsAtMs = -Infinity;
    this.#isSpent = false;
  }

  /** Unregisters a worker that has ended, and notes whether it has used up the budget. */
  end(worker: Worker, nowMs: number): void {
    const plan = this.#plans.get(worker);
    this.#plans.delete(worker);
    if (plan && this.#sharedPlan && nowMs >= this.#sharedPlan.endsAtMs) this.#isSpent = true;
  }

  /**
   * Records a request to stop `workers` within `timeoutMs`. `workers` may be empty, as when a
   * client closes after its workers have ended. The plan then covers the work that remains.
   *
   * @returns The plan to follow. It keeps any earlier deadline of a shutdown that is in progress.
   */
  request(workers: Iterable<Worker>, timeoutMs: number, nowMs: number): ShutdownPlan {
    const plan = planShutdown(nowMs, timeoutMs, this.#planInForce(nowMs));
    if (nowMs >= this.#budgetEndsAtMs) this.#budgetEndsAtMs = plan.endsAtMs;
    for (const worker of workers) {
      if (this.#plans.has(worker)) {
        this.#plans.set(worker, withEarlierDeadlines(plan, this.#plans.get(worker)));
      }
    }
    this.#sharedPlan = this.#computeSharedPlan(plan);
    return plan;
  }

  /**
   * Returns the plan that limits a new request, or undefined if the request starts a new shutdown.
   * The shared plan applies unless it has expired and all workers ended in time.
   */
  #planInForce(nowMs: number): ShutdownPlan | undefined {
    const hasExpired = this.#sharedPlan !== undefined && nowMs >= this.#sharedPlan.endsAtMs;
    if (!hasExpired || this.#isSpent || this.#plans.size > 0) return this.#sharedPlan;
    // A forced stop expires the plan early. A later `close` gets the rest of the original budget.
    const endsAtMs = this.#budgetEndsAtMs;
    return nowMs < endsAtMs ? { handlersUntilMs: endsAtMs, endsAtMs } : undefined;
  }

  /** Returns the new value of `#sharedPlan`, once a request has been recorded in `#plans`. */
  #computeSharedPlan(requestedPlan: ShutdownPlan): ShutdownPlan | undefined {
    if (this.#plans.size === 0) return requestedPlan;
    const plans = [...this.#plans.values()];
    if (plans.includes(undefined)) return undefined;
    // Some workers may have been stopped earlier, or by force. The shutdown ends with the last one.
    return {
      handlersUntilMs: Math.max(...plans.map((plan) => plan!.handlersUntilMs)),
      endsAtMs: Math.max(...plans.map((plan) => plan!.endsAtMs)),
    };
  }
}

export function createShutdownError(): Error {
  return new BabelQueueError("shutdown", "The worker stopped before the handler ended");
}

/**
 * The time for stopping: how it is split, and that there is only one of it.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";

/** The most time kept back for requeuing messages and disconnecting, in milliseconds. */
const RESERVE_MS = 1_000;

/** The deadlines of a worker that stops, in milliseconds of `Clock.elapsed`. */
export interface ShutdownPlan {
  /** Until when handlers may run. */
  readonly handlersUntilMs: number;
  /** When everything ends, finished or not. */
  readonly endsAtMs: number;
}

/** The end of the time that a sender gives its messages, in milliseconds of `Clock.elapsed`. */
export interface TimeUp {
  /** A last attempt that has started by then fails. A later one has had too little time, and is requeued. */
  readonly startedByMs: number;
  /** Until when hooks may run. */
  readonly hooksUntilMs: number;
}

/**
 * Splits the shutdown time. The last tenth, at most a second, is reserved for returning unfinished
 * messages. With a timeout below a second, returning may take until that second ends. Contract: C164–C168.
 *
 * @param nowMs Now, in milliseconds of `Clock.elapsed`.
 * @param timeoutMs `shutdownTimeoutMs`; 0 = handlers get no time.
 * @param earlier The plan of an earlier stop, which this one can only shorten.
 * @returns The plan.
 */
export function planShutdown(
  nowMs: number,
  timeoutMs: number,
  earlier?: ShutdownPlan,
): ShutdownPlan {
  const handlersUntilMs = nowMs + timeoutMs - Math.min(RESERVE_MS, timeoutMs / 10);
  const endsAtMs = nowMs + Math.max(timeoutMs, RESERVE_MS);
  return earlierOf({ handlersUntilMs, endsAtMs }, earlier);
}

/** The plan that keeps to both. */
export function earlierOf(plan: ShutdownPlan, other: ShutdownPlan | undefined): ShutdownPlan {
  return {
    handlersUntilMs: Math.min(plan.handlersUntilMs, other?.handlersUntilMs ?? Infinity),
    endsAtMs: Math.min(plan.endsAtMs, other?.endsAtMs ?? Infinity),
  };
}

/**
 * The time budget of a shutdown. It starts with the first request that stops all work: an aborted
 * signal, `stop`, `close` or a fatal error. Later requests share it. A new run resets it.
 *
 * `Worker` is whatever can be at work; each has at most one plan at a time.
 */
export class ShutdownBudget<Worker> {
  /** The workers that run, with the plan of those that stop. */
  readonly #plans: Map<Worker, ShutdownPlan | undefined> = new Map();
  /** The plan of all together, once every worker has been stopped. */
  #whole: ShutdownPlan | undefined;
  /** End of the budget as its first request set it; a forced stop shortens the plan, not this. */
  #budgetEndsAtMs = -Infinity;
  /** True when the work took all the time there was, so that nothing is left for what follows. */
  #spent = false;

  /** Work begins, and with it the next budget. */
  begin(worker: Worker): void {
    this.#plans.set(worker, undefined);
    this.#whole = undefined;
    this.#budgetEndsAtMs = -Infinity;
    this.#spent = false;
  }

  /**
   * Work has ended.
   *
   * @param nowMs Now, in milliseconds of `Clock.elapsed`.
   */
  end(worker: Worker, nowMs: number): void {
    const plan = this.#plans.get(worker);
    this.#plans.delete(worker);
    if (plan && this.#whole && nowMs >= this.#whole.endsAtMs) this.#spent = true;
  }

  /**
   * A request to stop some of the work.
   *
   * @param workers Who is to stop; no workers at all is a request to stop what is left.
   * @param timeoutMs The time it may take.
   * @param nowMs Now, in milliseconds of `Clock.elapsed`.
   * @returns The plan, that of an earlier request where it ends sooner.
   */
  request(workers: Iterable<Worker>, timeoutMs: number, nowMs: number): ShutdownPlan {
    const plan = planShutdown(nowMs, timeoutMs, this.#current(nowMs));
    if (nowMs >= this.#budgetEndsAtMs) this.#budgetEndsAtMs = plan.endsAtMs;
    for (const worker of workers) {
      if (this.#plans.has(worker)) {
        this.#plans.set(worker, earlierOf(plan, this.#plans.get(worker)));
      }
    }
    this.#whole = this.#wholeAfter(plan);
    return plan;
  }

  /**
   * Returns the shared plan, unless it was met and has expired: a later request is then a new
   * shutdown.
   */
  #current(nowMs: number): ShutdownPlan | undefined {
    const over = this.#whole !== undefined && nowMs >= this.#whole.endsAtMs;
    if (!over || this.#spent || this.#plans.size > 0) return this.#whole;
    const endsAtMs = this.#budgetEndsAtMs;
    return nowMs < endsAtMs ? { handlersUntilMs: endsAtMs, endsAtMs } : undefined;
  }

  #wholeAfter(plan: ShutdownPlan): ShutdownPlan | undefined {
    if (this.#plans.size === 0) return plan;
    const plans = [...this.#plans.values()];
    if (plans.includes(undefined)) return undefined;
    // Some may have been stopped earlier than others, or by force: the last of them ends the whole.
    return {
      handlersUntilMs: Math.max(...plans.map((one) => one!.handlersUntilMs)),
      endsAtMs: Math.max(...plans.map((one) => one!.endsAtMs)),
    };
  }
}

/** The reason with which a stop aborts a handler. */
export function stopped(): Error {
  return new BabelQueueError("shutdown", "The worker stopped before the handler ended");
}

/**
 * Keeps the deadlines of one stopping worker. A worker may be told to stop several times, which can
 * bring a deadline forward but never extend it. All times are by `Clock.elapsed`.
 *
 * A stopping worker receives no more. It may still start its waiting deliveries for a while, the
 * _drain_, and requeues them after that.
 *
 * @module
 */

import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { Choices } from "../delivery/choices.ts";
import { type ShutdownPlan, type TimeUpDeadlines, withEarlierDeadlines } from "./shutdown.ts";
import type { Step } from "./worker_state.ts";

/** The steps that stop receiving. `worker_state.ts` explains them. */
export type StopStep = Extract<Step, "stopNow" | "drainAndStop" | "stopByPlan">;

/** What the worker does at each deadline. */
export interface StopActions {
  drainEnded(): void;
  /** Aborts the running handlers and requeues their messages. */
  abortHandlers(timeUp: TimeUpDeadlines | undefined): void;
  /** Aborts the `onFinalFailure` hooks, which `abortHandlers` has spared because of `timeUp`. */
  abortHooks(plan: ShutdownPlan): void;
  timedOut(): void;
}

export class StopDeadlines {
  #plan: ShutdownPlan | undefined;
  #planTimers: Deadline[] = [];
  #drainsUntilMs = Infinity;
  readonly #deadlines: Deadlines;
  readonly #choices: Choices;
  readonly #actions: StopActions;

  constructor(deadlines: Deadlines, choices: Choices, actions: StopActions) {
    this.#deadlines = deadlines;
    this.#choices = choices;
    this.#actions = actions;
  }

  /** Set once a shutdown was requested. A worker that stops by itself has no plan. */
  get plan(): ShutdownPlan | undefined {
    return this.#plan;
  }

  /** The end of the drain. It is -Infinity if nothing may start, and Infinity if everything may. */
  get drainsUntilMs(): number {
    return this.#drainsUntilMs;
  }

  /** Merges a request into the plan, sets the plan's timers again, and returns the plan. */
  adoptPlan(requested: ShutdownPlan, timeUp: TimeUpDeadlines | undefined): ShutdownPlan {
    const deadlines = this.#deadlines;
    const actions = this.#actions;
    const plan = withEarlierDeadlines(requested, this.#plan);
    this.#plan = plan;
    for (const timer of this.#planTimers) deadlines.remove(timer);
    this.#planTimers = [
      deadlines.at(plan.handlersUntilMs, () => actions.abortHandlers(timeUp)),
      deadlines.at(plan.endsAtMs, () => actions.timedOut()),
    ];
    if (timeUp) {
      this.#planTimers.push(deadlines.at(timeUp.hooksUntilMs, () => actions.abortHooks(plan)));
    }
    return plan;
  }

  /** Returns true if `step` would end the drain sooner than it ends now. */
  wouldShortenDrain(step: StopStep, nowMs: number): boolean {
    return this.#drainEndFor(step, nowMs) < this.#drainsUntilMs;
  }

  setDrain(step: StopStep, nowMs: number): void {
    const untilMs = this.#drainEndFor(step, nowMs);
    this.#drainsUntilMs = untilMs;
    if (Number.isFinite(untilMs)) this.#deadlines.at(untilMs, () => this.#actions.drainEnded());
  }

  #drainEndFor(step: StopStep, nowMs: number): number {
    switch (step) {
      case "stopNow":
        return -Infinity;
      case "drainAndStop":
        return Infinity;
      case "stopByPlan": {
        // SQS and Service Bus count a requeue against a message's delivery limit. There (`atStop`
        // is "run"), waiting deliveries keep starting for half of the time that handlers have left.
        const timeLeftMs = (this.#plan?.handlersUntilMs ?? Infinity) - nowMs;
        return this.#choices.atStop === "run" ? nowMs + timeLeftMs / 2 : nowMs;
      }
    }
  }
}

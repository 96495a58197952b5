/**
 * Collects the _timers_ (delayed messages in the companion's store) that a plan selects, and what
 * the plan shows about them. `timer_plans.ts` uses it for both drops and sends, in this order:
 * `select` and `add`, then `finishScan`, then `addParentIfSelected`, and last `describe`.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { ListedTimer } from "../../companion/timer_changes.ts";
import { requireClient } from "../model/client_of.ts";
import { compileFilter, type Selection } from "../filter/match.ts";
import type { FoundMessage, ParsedMessage } from "../model/message.ts";
import { type Plan, SAMPLE_SIZE } from "../model/plan.ts";
import { PlannedTimers, toMessage } from "./planned_timers.ts";
import type { Match, TimerExceptions } from "./timer_exceptions.ts";
import { createRefMatcher } from "./plan_scan.ts";
import { Review, type Reviewed } from "./review.ts";
import type { DropOptions, WriterOptions } from "./writers.ts";

/** The number of matching timers whose job records are read in one call. */
const MATCHES_PER_READ = 100;
const ALREADY_DUE_NOTE =
  "Some of these timers are already due. If a worker is sending a timer right now, its " +
  "message will arrive regardless of this plan.";

export type DraftOptions =
  & Pick<WriterOptions, "where" | "max" | "signal">
  & Pick<DropOptions, "refs">;

/** What only a drop or only a send contributes to its plan. */
interface Findings extends Pick<Plan, "action" | "skipped" | "targets"> {
  readonly reviewed: Reviewed;
  readonly exceptions: TimerExceptions;
  readonly warnings?: readonly string[];
  readonly notes?: readonly string[] | undefined;
}

export class TimerDraft {
  /** The time at which the planning started. */
  readonly nowMs: number;
  readonly planned: PlannedTimers;
  readonly review: Review;
  readonly #bq: BabelQueue;
  readonly #queue: string;
  readonly #selection: Selection;
  readonly #limit: number;
  /** Uses up a ref that names the message. Returns false if the plan has refs, and none is left. */
  readonly #claimRef: (message: ParsedMessage) => boolean;
  readonly #sample: FoundMessage[] = [];
  readonly #notes: Set<string> = new Set();
  #examinedCount = 0;

  constructor(
    bq: BabelQueue,
    queue: string,
    { where, max = Infinity, signal, refs }: DraftOptions,
  ) {
    this.nowMs = requireClient(bq).internals.clock.now();
    this.#selection = compileFilter(where, this.nowMs);
    this.review = new Review(bq, { signal });
    this.planned = new PlannedTimers(bq);
    this.#bq = bq;
    this.#queue = queue;
    this.#limit = Math.min(max, this.#selection.max, refs?.length ?? Infinity);
    this.#claimRef = refs ? createRefMatcher(refs) : () => true;
  }

  get isFull(): boolean {
    return this.planned.size >= this.#limit;
  }

  /** Yields the timers to change. It reads no further than the plan's limit requires. */
  async *select(
    timers: AsyncIterable<ListedTimer> | readonly ListedTimer[],
    exceptions: TimerExceptions,
  ): AsyncGenerator<Match> {
    const matches: Match[] = [];
    for await (const timer of timers) {
      const message = toMessage(this.#bq, timer);
      this.#examinedCount++;
      if (!this.#selection.matches(message) || !this.#claimRef(message)) continue;
      matches.push({ timer, message });
      if (matches.length < Math.min(MATCHES_PER_READ, this.#limit - this.planned.size)) continue;
      yield* await exceptions.filter(matches.splice(0));
    }
    yield* await exceptions.filter(matches);
  }

  /** @param tickNote What the plan says if the timer is a schedule's next message, its _tick_. */
  add({ timer, message }: Match, tickNote: string): void {
    const isDue = timer.dueAtMs <= this.nowMs && timer.parked === undefined;
    if (isDue) this.#notes.add(ALREADY_DUE_NOTE);
    if (timer.target !== this.#queue) {
      this.#notes.add(
        `Some of these timers belong to '${timer.target}', so this plan affects all of its ` +
          "subscribers.",
      );
    }
    if (timer.isTick) this.#notes.add(tickNote);
    this.#plan(timer, message);
  }

  /** Throws if the filter looks mistaken, and otherwise completes the review. */
  finishScan(): Promise<Reviewed> {
    this.#selection.assertNoNearMiss();
    return this.review.result(this.#examinedCount);
  }

  /** Adds the timer of a parent job, which the scan has not met, if the filter and limit allow. */
  addParentIfSelected(timer: ListedTimer, filter: Selection): void {
    const message = toMessage(this.#bq, timer);
    if (this.isFull || !filter.matches(message) || !this.#claimRef(message)) return;
    this.#examinedCount++;
    this.#plan(timer, message);
  }

  describe(
    { action, skipped, targets, reviewed, exceptions, warnings = [], notes = [] }: Findings,
  ): Omit<Plan, "apply"> {
    return {
      action,
      timers: true,
      queue: this.#queue,
      count: this.planned.size,
      examined: this.#examinedCount,
      skipped,
      targets,
      sample: this.#sample,
      ...reviewed,
      warnings: [
        ...reviewed.warnings,
        ...exceptions.warnings(),
        ...this.#selection.warnings,
        ...warnings,
      ],
      notes: [...this.#notes, ...notes],
    };
  }

  #plan(timer: ListedTimer, message: ParsedMessage): void {
    if (this.#sample.length < SAMPLE_SIZE) this.#sample.push(message.toFoundMessage());
    this.planned.add(timer);
  }
}

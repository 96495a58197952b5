/**
 * Decides what an instance does when it _reviews_ a schedule's stored record, and when it reviews
 * next. The record describes the schedule's next message, its _tick_. `declaration.ts` has the
 * protocol, and carries out the steps. All times are Unix times.
 *
 * @module
 */

import type { DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { KEPT_MS } from "../store/store.ts";
import type { ScheduleRecord } from "../ticks/record.ts";
import { describeRule } from "./rule.ts";

/** The step and, roughly, the longest gap between periodic reviews. See `nextReviewAtMs`. */
const REVIEW_STEP_MS = 20_000;
const MAX_REVIEW_GAP_MS = 1_800_000;
/** An earlier declaration takes over after this long (three reviews) without a heartbeat. */
const ABANDONED_AFTER_MS = 60_000;
/** An earlier declaration also takes over if the record's tick is overdue by this much. */
const TICK_GRACE_MS = 5_000;

/** The declaration that makes a review. */
export interface Reviewer {
  /**
   * When instances declare one name differently, the highest rank wins. The rank is the time of the
   * first review, raised if necessary to outrank the record that this review found.
   */
  readonly rankMs: number;
  /** True for the review that `schedule()` waits for. */
  readonly isFirstReview: boolean;
  /** True if this instance has declared the name before, and so may change it in any way. */
  readonly replacesOwn: boolean;
}

/**
 * A tick's sequence number, `serial`, is part of its timer's id, so reusing it replaces the tick.
 */
export type TickFields = Pick<ScheduleRecord, "afterMs" | "serial" | "lastAtMs" | "contestedAtMs">;

export type ReviewStep =
  /** The record has a later declaration, whose instances seem to be alive. */
  | { readonly kind: "yield"; readonly untilMs: number }
  /** The stored tick is due, so store the following one. */
  | { readonly kind: "advance"; readonly lastAtMs: number }
  /** Replace the waiting tick with this declaration's first tick after `afterMs`. */
  | { readonly kind: "replace"; readonly afterMs: number }
  /** Show the losing declarations that this one is alive. */
  | { readonly kind: "heartbeat" }
  | { readonly kind: "keep" };

interface Situation {
  readonly reviewer: Reviewer;
  readonly rule: DeclaredSchedule["rule"];
  /** True if the record has the content and the next tick that this declaration would give it. */
  readonly agrees: boolean;
  readonly nowMs: number;
}

/** Chooses the step for a record whose schedule has not ended. */
export function chooseStep(
  record: ScheduleRecord,
  { reviewer, rule, agrees, nowMs }: Situation,
): ReviewStep {
  const tickMs = record.nextAtMs ?? Infinity;
  const yieldsUntilMs = Math.min(tickMs + TICK_GRACE_MS, record.seenAtMs + ABANDONED_AFTER_MS);
  if (!agrees && reviewer.rankMs <= record.declaredAtMs && yieldsUntilMs > nowMs) {
    return { kind: "yield", untilMs: Math.min(nowMs + REVIEW_STEP_MS, yieldsUntilMs) };
  }
  // A manual run may be later than a missed tick.
  if (tickMs <= nowMs) return { kind: "advance", lastAtMs: Math.max(tickMs, record.lastAtMs ?? 0) };
  // A record that agrees may still name another rule that gave the same tick, or no rule: release
  // 0.5.0 stores none, and gives its ticks an old `created_at`. The first review replaces such a
  // tick, unless the tick is almost due.
  const isOutdated = reviewer.isFirstReview && record.rule !== describeRule(rule) &&
    tickMs - nowMs > TICK_GRACE_MS;
  if (!agrees) return { kind: "replace", afterMs: nowMs };
  if (isOutdated) return { kind: "replace", afterMs: record.afterMs };
  // Only a losing declaration watches the heartbeat, so an uncontested record needs none.
  const isHeartbeatDue = isContested(record, nowMs) &&
    nowMs - record.seenAtMs >= REVIEW_STEP_MS / 2;
  return { kind: isHeartbeatDue ? "heartbeat" : "keep" };
}

/** Returns the fields with which a schedule starts, if it has no record or only an ended one. */
export function firstTickFields(
  ended: ScheduleRecord | undefined,
  { isFirstReview }: Reviewer,
  nowMs: number,
): TickFields {
  // Instances that have not noticed the `unschedule`, or the loss of the record, may still run
  // a different declaration. So mark the record as contested, unless the schedule is new.
  const isNew = ended === undefined && isFirstReview;
  return {
    afterMs: nowMs,
    serial: (ended?.serial ?? 0) + 1,
    contestedAtMs: isNew ? undefined : nowMs,
  };
}

/**
 * Waits a tenth of the declaration's age (nothing if the record is contested), but at most half
 * the time to the tick. Rounding up to the next step lets many schedules share their store calls.
 */
export function nextReviewAtMs(record: ScheduleRecord, rankMs: number, nowMs: number): number {
  const tickMs = record.nextAtMs ?? Infinity;
  const ageBasedWaitMs = isContested(record, nowMs) ? 0 : Math.max(0, nowMs - rankMs) / 10;
  const waitMs = Math.min(ageBasedWaitMs, (tickMs - nowMs) / 2, MAX_REVIEW_GAP_MS);
  return Math.min(tickMs, (Math.floor((nowMs + waitMs) / REVIEW_STEP_MS) + 1) * REVIEW_STEP_MS);
}

function isContested({ contestedAtMs = -Infinity }: ScheduleRecord, nowMs: number): boolean {
  return nowMs - contestedAtMs < KEPT_MS;
}

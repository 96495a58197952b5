/**
 * Keeps one schedule's next _tick_ (the message that it publishes when due) in the companion's
 * store, as a _timer_ (a delayed message).
 *
 * Each instance of a service _declares_ the schedule by calling `schedule()`. The instances have no
 * leader. They share a _record_ in the store, which describes the stored tick:
 *
 * 1. `Scheduler` has every instance _review_ the record at each tick, and periodically in between.
 * 2. When the stored tick is due, each instance tries to write the next tick and the record in one
 *    compare-and-swap. One instance wins, and the others read the record again.
 * 3. If declarations differ, as in a rolling deploy, the latest one wins, and the record is marked
 *    as _contested_ for at least a day. During that time, the winner's instances refresh `seenAtMs`
 *    as a heartbeat.
 * 4. If the heartbeat stops or a tick is missed, as after a rollback, an earlier declaration takes
 *    over.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { checkOptions, oneOf } from "../../../internal/util/option_checks.ts";
import type { ClientInternals } from "../../../runtime/api/internals.ts";
import { PUBLISH_CHECKS } from "../../../runtime/api/publish_options.ts";
import type { DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { readRecord, releaseKey, type ScheduleRecord, type StoredRecord } from "../ticks/record.ts";
import { Disagreement } from "./disagreement.ts";
import {
  chooseStep,
  firstTickFields,
  nextReviewAtMs,
  type Reviewer,
  type TickFields,
} from "./review_step.ts";
import { compileRule, type NextTick } from "./rule.ts";
import { type ScheduleParts, TickWriter, writeRecord } from "./tick_writer.ts";

/** A record that is dated further in the future than this was written with a wrong clock. */
const MAX_SKEW_MS = 60_000;
/** A review fails after losing the compare-and-swap this many times in a row. */
const MAX_SWAP_TRIES = 20;

/** How an attempt to reconcile has ended. In a `lostSwap`, another instance has written first. */
type Reconciliation = { readonly nextReviewAtMs: number } | "ended" | "lostSwap";

/** The state of one `schedule()` call in this instance. Its times are Unix times. */
export class Declaration {
  readonly name: string;
  /** True once this declaration is replaced, its schedule is removed, or the client closes. */
  hasEnded = false;
  readonly #parts: ScheduleParts;
  readonly #ticks: TickWriter;
  readonly #disagreement: Disagreement;
  readonly #rule: DeclaredSchedule["rule"];
  readonly #evaluateRule: NextTick;
  /**
   * The rule's last result, cached because a rule with a time zone is slow to evaluate.
   * Bench line: `ticks that are due together`.
   */
  #cachedTick: { readonly afterMs: number; readonly atMs: number | null } | undefined;
  /** Set by the first review; see `Reviewer.rankMs`. */
  #rankMs: number | undefined;
  #isFirstReview = true;
  /** True if this instance has declared the name before, and so may change it in any way. */
  replacesOwn = false;

  /** @throws {BabelQueueError} `invalid_option` */
  constructor(parts: ScheduleParts, schedule: DeclaredSchedule, client: ClientInternals) {
    const { name, rule } = schedule;
    const { queue, key, headers, meta } = PUBLISH_CHECKS;
    const options = checkOptions(schedule.options, {
      queue,
      key,
      headers,
      meta,
      overlap: oneOf("allow", "skip"),
    });
    this.name = name;
    this.#parts = parts;
    this.#rule = rule;
    this.#evaluateRule = compileRule(rule);
    this.#ticks = new TickWriter(parts, { ...schedule, options }, client);
    const own = { name, urn: this.#ticks.urn, queue: options.queue ?? client.queue };
    this.#disagreement = new Disagreement(parts.host, own);
  }

  /**
   * Brings the record and the stored tick up to date. Returns the time of the next review, or
   * `Infinity` if the declaration has ended.
   */
  async review(): Promise<number> {
    const { shared, names } = this.#parts;
    // A user's rule may answer differently later, so keep the cached tick only if it is due.
    if ((this.#cachedTick?.atMs ?? Infinity) > this.#nowMs) this.#cachedTick = undefined;
    for (let tries = 0; tries < MAX_SWAP_TRIES; tries++) {
      const result = await this.#reconcile(await readRecord(shared, names, this.name));
      if (result === "lostSwap") continue;
      this.#isFirstReview = false;
      return result === "ended" ? Infinity : result.nextReviewAtMs;
    }
    const text = `Cannot store the schedule '${this.name}': its record keeps changing, ` +
      "or was written in a newer format";
    throw new BabelQueueError("publish_failed", text);
  }

  get #nowMs(): number {
    return Math.floor(this.#parts.host.clock.now());
  }

  #tickAfter(afterMs: number): number | null {
    if (this.#cachedTick?.afterMs !== afterMs) {
      this.#cachedTick = { afterMs, atMs: this.#evaluateRule(afterMs) };
    }
    return this.#cachedTick.atMs;
  }

  /** Reconciles the record with this declaration, writing it at most once. */
  async #reconcile(stored: StoredRecord | undefined): Promise<Reconciliation> {
    const record = stored?.record;
    const nowMs = this.#nowMs;
    this.#rankMs ??= Math.max(nowMs, (record?.declaredAtMs ?? 0) + 1);
    const reviewer = {
      rankMs: this.#rankMs,
      isFirstReview: this.#isFirstReview,
      replacesOwn: this.replacesOwn,
    };
    // `unschedule` ends the running declarations, but a new declaration revives the schedule.
    if (record?.ended && !reviewer.isFirstReview) this.hasEnded = true;
    if (this.hasEnded) return "ended";
    if (record === undefined || record.ended) {
      const fields = firstTickFields(record, reviewer, nowMs);
      return this.#conclude(await this.#storeTick(stored, fields, reviewer), reviewer);
    }

    const agrees = record.content === this.#ticks.contentHash &&
      record.nextAtMs === this.#tickAfter(record.afterMs);
    if (agrees) this.#disagreement.end();
    else this.#disagreement.observe(record, nowMs);
    const isSkewed = record.afterMs > nowMs + MAX_SKEW_MS;
    if (agrees && reviewer.isFirstReview && isSkewed) this.#warnOfSkew(record.afterMs);

    const { serial, lastAtMs } = record;
    const contestedAtMs = this.#disagreement.hasOccurred ? nowMs : record.contestedAtMs;
    const step = chooseStep(record, { reviewer, rule: this.#rule, agrees, nowMs });
    switch (step.kind) {
      case "yield":
        return { nextReviewAtMs: step.untilMs };
      case "advance": {
        const afterMs = await this.#coveredUntilMs(record);
        const fields = { afterMs, serial: serial + 1, lastAtMs: step.lastAtMs, contestedAtMs };
        return this.#conclude(await this.#storeTick(stored, fields, reviewer), reviewer);
      }
      case "replace": {
        const fields = { afterMs: step.afterMs, serial, lastAtMs, contestedAtMs };
        return this.#conclude(await this.#storeTick(stored, fields, reviewer), reviewer);
      }
      case "heartbeat": {
        const refreshed = { ...record, seenAtMs: nowMs, contestedAtMs };
        const isWritten = await writeRecord(this.#parts, stored, refreshed);
        return this.#conclude(isWritten ? record : undefined, reviewer);
      }
      case "keep":
        return this.#conclude(record, reviewer);
    }
  }

  /** Stores the first tick after `fields.afterMs`. Resolves with undefined if the swap is lost. */
  #storeTick(
    stored: StoredRecord | undefined,
    fields: TickFields,
    reviewer: Reviewer,
  ): Promise<ScheduleRecord | undefined> {
    const nextAtMs = this.#tickAfter(fields.afterMs);
    return this.#ticks.store(stored, { nextAtMs, ...fields }, reviewer, this.#nowMs);
  }

  /** @param current The record that is now stored, or undefined if the swap was lost. */
  #conclude(current: ScheduleRecord | undefined, { rankMs }: Reviewer): Reconciliation {
    if (current === undefined) return "lostSwap";
    return { nextReviewAtMs: nextReviewAtMs(current, rankMs, this.#nowMs) };
  }

  #warnOfSkew(afterMs: number): void {
    const message =
      `the schedule '${this.name}' was stored by an instance whose clock was ahead of this ` +
      `machine's, so the schedule will not run until ${new Date(afterMs).toJSON()}. To restart ` +
      "the schedule from the current time, call `unschedule`, and then restart your workers";
    this.#parts.host.emit({ level: "warn", type: "warning", code: "companionClock", message });
  }

  /**
   * Returns the time from which to compute the next tick. Missed ticks are not published later: a
   * tick that is released to the broker late stands in for all ticks that were missed until then.
   */
  async #coveredUntilMs(record: ScheduleRecord): Promise<number> {
    const { shared, names } = this.#parts;
    const sinceMs = Math.max(record.nextAtMs!, record.storedAtMs);
    const nowMs = this.#nowMs;
    if ((this.#tickAfter(sinceMs) ?? Infinity) > nowMs) return sinceMs;
    // A swap without timers only checks whether the tick's timer is still stored. If the timer is
    // gone, the counter under `releaseKey` holds the time of its release to the broker.
    const isStillStored = await shared.swap({ expected: record.timer, timers: [] }, true);
    return isStillStored
      ? nowMs
      : Math.max(sinceMs, await shared.counter(releaseKey(names, this.name)));
  }
}

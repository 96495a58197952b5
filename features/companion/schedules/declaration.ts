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
import { tickMeta } from "../../../internal/util/tick_meta.ts";
import type { ClientInternals } from "../../../runtime/api/internals.ts";
import { PUBLISH_CHECKS } from "../../../runtime/api/publish_options.ts";
import type { CompanionHost, DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import { KEPT_MS, type StoredTimer, type TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { DUE_MEMBER } from "../timers/timer.ts";
import type { TimerWriter } from "../timers/timer_writer.ts";
import { withMeta } from "../timers/versions.ts";
import {
  encodeRecord,
  readRecord,
  releaseKey,
  type ScheduleRecord,
  type StoredRecord,
  tickId,
} from "../ticks/record.ts";
import { compileRule, describeRule, type NextTick } from "./rule.ts";
import type { ScheduleCalls } from "../ticks/shared_calls.ts";

/** The step and, roughly, the longest gap between periodic reviews. See `#nextReviewAtMs`. */
const REVIEW_STEP_MS = 20_000;
const MAX_REVIEW_GAP_MS = 1_800_000;
/** An earlier declaration takes over after this long (three reviews) without a heartbeat. */
const ABANDONED_AFTER_MS = 60_000;
/** An earlier declaration also takes over if the record's tick is overdue by this much. */
const TICK_GRACE_MS = 5_000;
/** Declarations that differ for longer than this are a conflict, and not a deploy in progress. */
const MAX_DEPLOY_MS = 900_000;
/** A record that is dated further in the future than this was written with a wrong clock. */
const MAX_SKEW_MS = 60_000;
/** A review fails after losing the compare-and-swap this many times in a row. */
const MAX_SWAP_TRIES = 20;

export interface ScheduleParts {
  readonly calls: StoreCalls;
  readonly shared: ScheduleCalls;
  readonly host: CompanionHost;
  readonly names: Names;
  readonly writer: TimerWriter;
}

/** The state of one `schedule()` call in this instance. Its times are Unix times. */
export class Declaration {
  readonly name: string;
  /** True once this declaration is replaced, its schedule is removed, or the client closes. */
  hasEnded = false;
  readonly #parts: ScheduleParts;
  readonly #schedule: DeclaredSchedule;
  readonly #client: ClientInternals;
  readonly #urn: string;
  readonly #contentHash: string;
  readonly #evaluateRule: NextTick;
  /**
   * The rule's last result, cached because a rule with a time zone is slow to evaluate.
   * Bench line: `ticks that are due together`.
   */
  #cachedTick: { readonly afterMs: number; readonly atMs: number | null } | undefined;
  /**
   * When instances declare one name differently, the highest rank wins. The rank is the time of the
   * first review, raised if necessary to outrank the record that this review found.
   */
  #rankMs: number | undefined;
  #isFirstReview = true;
  /** True if this instance has declared the name before, and so may change it in any way. */
  replacesOwn = false;
  /** Since when the record has differed from this declaration, or `Infinity` while it agrees. */
  #disagreesSinceMs = Infinity;
  #hasEverDisagreed = false;
  #hasWarned = false;

  /** @throws {BabelQueueError} `invalid_option` */
  constructor(parts: ScheduleParts, schedule: DeclaredSchedule, client: ClientInternals) {
    const { name, rule, message, data } = schedule;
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
    this.#schedule = { ...schedule, options };
    this.#client = client;
    this.#evaluateRule = compileRule(rule);
    this.#urn = typeof message === "string" ? message : message?.urn;
    const content = [this.#urn, data, options, client.queue];
    this.#contentHash = hashOf(
      JSON.stringify(content, (_, value) => typeof value === "bigint" ? `${value}` : value),
    );
  }

  /** Brings the record and the stored tick up to date. Returns the time of the next review. */
  async review(): Promise<number> {
    const { shared, names } = this.#parts;
    // A user's rule may answer differently later, so keep the cached tick only if it is due.
    if ((this.#cachedTick?.atMs ?? Infinity) > this.#nowMs) this.#cachedTick = undefined;
    for (let tries = 0; tries < MAX_SWAP_TRIES; tries++) {
      const nextReviewAtMs = await this.#reconcile(await readRecord(shared, names, this.name));
      if (nextReviewAtMs === undefined) continue;
      this.#isFirstReview = false;
      return nextReviewAtMs;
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

  /**
   * Reconciles the record with this declaration, writing it at most once. Returns the time of the
   * next review, `Infinity` if the declaration has ended, or undefined if another instance won.
   */
  async #reconcile(stored: StoredRecord | undefined): Promise<number | undefined> {
    const record = stored?.record;
    const nowMs = this.#nowMs;
    const rankMs = this.#rankMs ??= Math.max(nowMs, (record?.declaredAtMs ?? 0) + 1);
    // `unschedule` ends the running declarations, but a new declaration revives the schedule.
    this.hasEnded ||= record?.ended === true && !this.#isFirstReview;
    if (this.hasEnded) return Infinity;
    if (record === undefined || record.ended) {
      // Instances that have not noticed the `unschedule`, or the loss of the record, may still run
      // a different declaration. So mark the record as contested, unless the schedule is new.
      return await this.#storeTick(stored, {
        afterMs: nowMs,
        serial: (record?.serial ?? 0) + 1,
        contestedAtMs: record || !this.#isFirstReview ? nowMs : undefined,
      });
    }
    const { serial, afterMs, lastAtMs, seenAtMs } = record;
    const tickMs = record.nextAtMs ?? Infinity;
    const agrees = record.content === this.#contentHash &&
      record.nextAtMs === this.#tickAfter(afterMs);
    if (agrees) this.#disagreesSinceMs = Infinity;
    else this.#recordDisagreement(record, nowMs);
    if (agrees && this.#isFirstReview && afterMs > nowMs + MAX_SKEW_MS) this.#warnOfSkew(afterMs);
    // If the record has a later declaration, leave it alone while its instances seem to be alive.
    const yieldsUntilMs = Math.min(tickMs + TICK_GRACE_MS, seenAtMs + ABANDONED_AFTER_MS);
    if (!agrees && rankMs <= record.declaredAtMs && yieldsUntilMs > nowMs) {
      return Math.min(nowMs + REVIEW_STEP_MS, yieldsUntilMs);
    }
    const contestedAtMs = this.#hasEverDisagreed ? nowMs : record.contestedAtMs;
    if (tickMs <= nowMs) {
      const coveredUntilMs = await this.#coveredUntilMs(record);
      return await this.#storeTick(stored, {
        afterMs: coveredUntilMs,
        serial: serial + 1,
        lastAtMs: Math.max(tickMs, lastAtMs ?? 0), // A manual run may be later than a missed tick.
        contestedAtMs,
      });
    }
    // A record that agrees may still name another rule that gave the same tick, or no rule: release
    // 0.5.0 stores none, and gives its ticks an old `created_at`. The first review replaces such a
    // tick, unless the tick is almost due.
    const isOutdated = this.#isFirstReview && record.rule !== describeRule(this.#schedule.rule) &&
      tickMs - nowMs > TICK_GRACE_MS;
    if (!agrees || isOutdated) {
      return await this.#storeTick(stored, {
        afterMs: agrees ? afterMs : nowMs,
        serial,
        lastAtMs,
        contestedAtMs,
      });
    }
    // Only a losing declaration watches the heartbeat, so an uncontested record needs none.
    const isHeartbeatDue = isContested(record, nowMs) && nowMs - seenAtMs >= REVIEW_STEP_MS / 2;
    if (
      isHeartbeatDue &&
      !await writeRecord(this.#parts, stored, { ...record, seenAtMs: nowMs, contestedAtMs })
    ) {
      return undefined;
    }
    return this.#nextReviewAtMs(record);
  }

  /**
   * Waits a tenth of the declaration's age (nothing if the record is contested), but at most half
   * the time to the tick. Rounding up to the next step lets many schedules share their store calls.
   */
  #nextReviewAtMs(record: ScheduleRecord): number {
    const nowMs = this.#nowMs;
    const tickMs = record.nextAtMs ?? Infinity;
    const ageBasedWaitMs = isContested(record, nowMs) ? 0 : Math.max(0, nowMs - this.#rankMs!) / 10;
    const waitMs = Math.min(ageBasedWaitMs, (tickMs - nowMs) / 2, MAX_REVIEW_GAP_MS);
    return Math.min(tickMs, (Math.floor((nowMs + waitMs) / REVIEW_STEP_MS) + 1) * REVIEW_STEP_MS);
  }

  #warnOfSkew(afterMs: number): void {
    const message =
      `the schedule '${this.name}' was stored by an instance whose clock was ahead of this ` +
      `machine's, so the schedule will not run until ${new Date(afterMs).toJSON()}. To restart ` +
      "the schedule from the current time, call `unschedule`, and then restart your workers";
    this.#parts.host.emit({ level: "warn", type: "warning", code: "companionClock", message });
  }

  /**
   * Throws if an instance's first declaration would take the name of an unrelated schedule. A deploy
   * may change the URN or the queue, but if both differ, another service probably uses the name.
   *
   * @param queue The queue after the definition and the plugins.
   */
  #assertNameIsFree(record: ScheduleRecord | undefined, queue: string): void {
    if (!this.#isFirstReview || this.replacesOwn || record === undefined || record.ended) return;
    if (record.urn === this.#urn || record.queue === queue) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot declare the schedule '${this.name}': that name already publishes '${record.urn}' to ` +
        `'${record.queue}', which would stop. Choose another name, or call unschedule() first`,
    );
  }

  /** Warns once if the disagreement outlasts a deploy, or if both the queue and the URN differ. */
  #recordDisagreement({ queue, urn }: ScheduleRecord, nowMs: number): void {
    this.#disagreesSinceMs = Math.min(this.#disagreesSinceMs, nowMs);
    this.#hasEverDisagreed = true;
    const isUnrelated = urn !== this.#urn &&
      queue !== (this.#schedule.options.queue ?? this.#client.queue);
    if (this.#hasWarned || (!isUnrelated && nowMs - this.#disagreesSinceMs < MAX_DEPLOY_MS)) return;
    this.#hasWarned = true;
    const message = `another instance declares the schedule '${this.name}' differently (URN ` +
      `'${urn}', queue '${queue}'), and only the latest declaration runs. If these are separate ` +
      "schedules, give each a unique name. If the declarations are identical, check that the " +
      "rule's `nextRun` depends only on its argument: a result that varies looks like a " +
      "different declaration, and causes skipped runs";
    this.#parts.host.emit({ level: "warn", type: "warning", code: "scheduleConflict", message });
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

  /**
   * Stores the first tick after `fields.afterMs`, and returns the same as `#reconcile`. The tick's
   * sequence number, `serial`, is part of its timer's id, so reusing it replaces the waiting tick.
   */
  async #storeTick(
    stored: StoredRecord | undefined,
    fields: Pick<ScheduleRecord, "afterMs" | "serial" | "lastAtMs" | "contestedAtMs">,
  ): Promise<number | undefined> {
    const { names, writer } = this.#parts;
    const { name, rule, message, data, options: { overlap: overlapOption, ...options } } =
      this.#schedule;
    const overlap = overlapOption === "skip" ? overlapOption : undefined;
    const nextAtMs = this.#tickAfter(fields.afterMs);
    const nowMs = this.#nowMs;
    const id = `${releaseKey(names, name)}#${fields.serial}`;
    let writtenRecord: ScheduleRecord | undefined;
    // `publishInto` runs the plugins and encodes the tick, then calls this function instead of
    // sending it. The result "unsent" reports that no tick was stored.
    const write: Parameters<ClientInternals["publishInto"]>[0] = async ({ queue, ...encoded }) => {
      this.#assertNameIsFree(stored?.record, queue);
      const body = withMeta(encoded.body, DUE_MEMBER, nextAtMs ?? 0);
      const tick = { ...writer.timerOf(queue, { ...encoded, body }, nextAtMs ?? 0, {}), id };
      const record: ScheduleRecord = {
        v: 1,
        name,
        queue,
        urn: this.#urn,
        rule: describeRule(rule),
        overlap,
        nextAtMs,
        ...fields,
        storedAtMs: nowMs,
        timer: { id, version: tick.version, queue: tick.queue },
        content: this.#contentHash,
        declaredAtMs: this.#rankMs!,
        seenAtMs: nowMs,
      };
      const ticks = nextAtMs === null ? [] : [tick];
      if (await writeRecord(this.#parts, stored, record, ticks, this.#isFirstReview)) {
        writtenRecord = record;
      }
      return writtenRecord && nextAtMs !== null ? undefined : "unsent";
    };
    const messageId = tickId(name, nextAtMs ?? 0);
    const meta = { ...options.meta, ...tickMeta(name, messageId, overlap) };
    // An older release may have stored this schedule with a lone surrogate, and then the first review
    // need not encode a tick. A refusal after `schedule()` has resolved would stop the schedule.
    await this.#client.publishInto(
      Object.assign(write, { allowsLoneSurrogate: !this.#isFirstReview }),
      message,
      data,
      { ...options, meta, messageId },
      nextAtMs ?? nowMs,
    );
    // If the rule has no further tick, nothing has overwritten the waiting tick, so remove it.
    if (writtenRecord && nextAtMs === null && fields.serial === stored?.record.serial) {
      await removeTimers(this.#parts, [stored.record.timer]);
    }
    return writtenRecord && this.#nextReviewAtMs(writtenRecord);
  }
}

/**
 * Writes a record and its tick atomically. Returns false if the record is no longer `stored`.
 *
 * @param isFirstReview True for the write that `schedule()` waits for. Even a full store accepts
 *   that write, so that the workers that would drain the store can start.
 */
export function writeRecord(
  { shared, names, writer }: ScheduleParts,
  stored: StoredRecord | undefined,
  record: ScheduleRecord,
  ticks: readonly StoredTimer[] = [],
  isFirstReview: boolean = false,
): Promise<boolean> {
  const recordTimer = encodeRecord(names, record, writer.nextId());
  const evenIfFull = isFirstReview || ticks.length === 0;
  return shared.swap(
    { expected: stored?.storedAs ?? null, timers: [recordTimer, ...ticks] },
    evenIfFull,
  );
}

/** Removes ticks and records, both of which are stored as timers. */
export function removeTimers(
  { calls }: ScheduleParts,
  timers: readonly TimerVersion[],
): Promise<void> {
  return calls.call("end a schedule", (store, signal) => store.remove(timers, signal));
}

function isContested({ contestedAtMs = -Infinity }: ScheduleRecord, nowMs: number): boolean {
  return nowMs - contestedAtMs < KEPT_MS;
}

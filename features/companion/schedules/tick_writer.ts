/**
 * Writes a schedule's _record_ together with its next message, its _tick_, in one compare-and-swap.
 * The companion's store holds both as _timers_ (entries with a due time). `declaration.ts` decides
 * when to write.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { tickMeta } from "../../../internal/util/tick_meta.ts";
import type { ClientInternals } from "../../../runtime/api/internals.ts";
import type { CompanionHost, DeclaredSchedule } from "../../../runtime/delivery/companion_link.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import type { StoredTimer, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { DUE_MEMBER } from "../timers/timer.ts";
import type { TimerWriter } from "../timers/timer_writer.ts";
import {
  encodeRecord,
  releaseKey,
  type ScheduleRecord,
  type StoredRecord,
  tickId,
} from "../ticks/record.ts";
import { withMeta } from "../timers/with_meta.ts";
import type { Reviewer, TickFields } from "./review_step.ts";
import { describeRule } from "./rule.ts";
import type { ScheduleCalls } from "../ticks/shared_calls.ts";

export interface ScheduleParts {
  readonly calls: StoreCalls;
  readonly shared: ScheduleCalls;
  readonly host: CompanionHost;
  readonly names: Names;
  readonly writer: TimerWriter;
}

/** Encodes and stores the ticks of one declaration. */
export class TickWriter {
  readonly urn: string;
  /** Equal for declarations that publish the same message. */
  readonly contentHash: string;
  readonly #parts: ScheduleParts;
  readonly #schedule: DeclaredSchedule;
  readonly #client: ClientInternals;

  constructor(parts: ScheduleParts, schedule: DeclaredSchedule, client: ClientInternals) {
    const { message, data, options } = schedule;
    this.#parts = parts;
    this.#schedule = schedule;
    this.#client = client;
    this.urn = typeof message === "string" ? message : message?.urn;
    const content = [this.urn, data, options, client.queue];
    this.contentHash = hashOf(
      JSON.stringify(content, (_, value) => typeof value === "bigint" ? `${value}` : value),
    );
  }

  /**
   * Replaces `stored`. Returns the new record, or undefined if another instance has written first.
   * If the rule has no further tick (`nextAtMs` is null), a tick is still encoded, but not stored.
   */
  async store(
    stored: StoredRecord | undefined,
    fields: Pick<ScheduleRecord, "nextAtMs"> & TickFields,
    { rankMs, isFirstReview, replacesOwn }: Reviewer,
    nowMs: number,
  ): Promise<ScheduleRecord | undefined> {
    const { names, writer } = this.#parts;
    const { name, rule, message, data, options: { overlap: overlapOption, ...options } } =
      this.#schedule;
    const overlap = overlapOption === "skip" ? overlapOption : undefined;
    const hasTick = fields.nextAtMs !== null;
    const dueAtMs = fields.nextAtMs ?? 0;
    const id = `${releaseKey(names, name)}#${fields.serial}`;
    let writtenRecord: ScheduleRecord | undefined;
    // `publishInto` runs the plugins and encodes the tick, then calls this function instead of
    // sending it. The result "unsent" reports that no tick was stored.
    const write: Parameters<ClientInternals["publishInto"]>[0] = async ({ queue, ...encoded }) => {
      if (isFirstReview && !replacesOwn) this.#assertNameIsFree(stored?.record, queue);
      const body = withMeta(encoded.body, DUE_MEMBER, dueAtMs);
      const tick = { ...writer.timerOf(queue, { ...encoded, body }, dueAtMs, {}), id };
      const record: ScheduleRecord = {
        v: 1,
        name,
        queue,
        urn: this.urn,
        rule: describeRule(rule),
        overlap,
        ...fields,
        storedAtMs: nowMs,
        timer: { id, version: tick.version, queue: tick.queue },
        content: this.contentHash,
        declaredAtMs: rankMs,
        seenAtMs: nowMs,
      };
      const ticks = hasTick ? [tick] : [];
      const isWritten = await writeRecord(this.#parts, stored, record, ticks, isFirstReview);
      if (isWritten) writtenRecord = record;
      return writtenRecord && hasTick ? undefined : "unsent";
    };
    const messageId = tickId(name, dueAtMs);
    const meta = { ...options.meta, ...tickMeta(name, messageId, overlap) };
    // An older release may have stored this schedule with a lone surrogate, and then the first review
    // need not encode a tick. A refusal after `schedule()` has resolved would stop the schedule.
    await this.#client.publishInto(
      Object.assign(write, { allowsLoneSurrogate: !isFirstReview }),
      message,
      data,
      { ...options, meta, messageId },
      fields.nextAtMs ?? nowMs,
    );
    // If the rule has no further tick, nothing has overwritten the waiting tick, so remove it.
    if (writtenRecord && !hasTick && fields.serial === stored?.record.serial) {
      await removeTimers(this.#parts, [stored.record.timer]);
    }
    return writtenRecord;
  }

  /**
   * Throws if this declaration would take the name of an unrelated schedule. A deploy may change
   * the URN or the queue, but if both differ, another service probably uses the name.
   *
   * @param queue The queue after the definition and the plugins.
   */
  #assertNameIsFree(record: ScheduleRecord | undefined, queue: string): void {
    if (record === undefined || record.ended) return;
    if (record.urn === this.urn || record.queue === queue) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot declare the schedule '${this.#schedule.name}': that name already publishes '${record.urn}' to ` +
        `'${record.queue}', which would stop. Choose another name, or call unschedule() first`,
    );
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

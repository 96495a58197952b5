/**
 * Keeps the record and the next tick of one schedule in the store.
 *
 * Every instance tries at each tick, and the store lets one win. Where declarations differ, as in a rolling deploy,
 * the latest one holds for as long as an instance of it lives.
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
  type Stored,
  tickId,
} from "../ticks/record.ts";
import { type NextTick, nextTickOf, textOf } from "./rule.ts";
import type { SharedCalls } from "../ticks/shared_calls.ts";

/** The bounds of the time between two reviews without a tick. All times are milliseconds. */
const REVIEW_MS = 20_000;
const MAX_REVIEW_MS = 1_800_000;
/** An earlier declaration takes over when the later one was not seen for three reviews, or has missed a tick by the grace. */
const ABANDONED_MS = 60_000;
const GRACE_MS = 5_000;
/** A disagreement that lasts longer is not part of a deploy. */
const DEPLOY_MS = 900_000;
/** A record that is further ahead than this was written by a wrong clock. */
const MAX_SKEW_MS = 60_000;
/** The most writes in a row that other instances may win. */
const MAX_TRIES = 20;

/** The parts of the companion that schedules use. */
export interface ScheduleParts {
  readonly calls: StoreCalls;
  readonly shared: SharedCalls;
  readonly host: CompanionHost;
  readonly names: Names;
  readonly writer: TimerWriter;
}

/** One call of `schedule`. */
export class Declaration {
  readonly name: string;
  /** True once it is replaced, or its schedule was ended. */
  hasEnded = false;
  readonly #parts: ScheduleParts;
  readonly #given: DeclaredSchedule;
  readonly #client: ClientInternals;
  readonly #urn: string;
  readonly #content: string;
  readonly #rule: NextTick;
  /** The last answer of the rule, because one in a time zone is slow. Bench line: `ticks that are due together`. */
  #answer: { readonly afterMs: number; readonly atMs: number | null } | undefined;
  /** Its rank among the declarations of its name: its time, and later than that of the record which it found. */
  #rankMs: number | undefined;
  #isNew = true;
  #disagreesSinceMs = Infinity;
  #hasDisagreed = false;
  #hasWarned = false;

  /** @throws {BabelQueueError} `invalid_option` */
  constructor(parts: ScheduleParts, given: DeclaredSchedule, client: ClientInternals) {
    const { name, rule, message, data } = given;
    const { queue, key, headers, meta } = PUBLISH_CHECKS;
    const options = checkOptions(given.options, {
      queue,
      key,
      headers,
      meta,
      overlap: oneOf("allow", "skip"),
    });
    this.name = name;
    this.#parts = parts;
    this.#given = { ...given, options };
    this.#client = client;
    this.#rule = nextTickOf(rule);
    this.#urn = typeof message === "string" ? message : message?.urn;
    const content = [this.#urn, data, options, client.queue];
    this.#content = hashOf(
      JSON.stringify(content, (_, one) => typeof one === "bigint" ? `${one}` : one),
    );
  }

  /** Brings the record up to date, and returns the time of the next review in Unix milliseconds. */
  async review(): Promise<number> {
    const { shared, names } = this.#parts;
    // A rule may change its answer. Only a tick that is due needs no second question.
    if ((this.#answer?.atMs ?? Infinity) > this.#nowMs) this.#answer = undefined;
    for (let tries = 0; tries < MAX_TRIES; tries++) {
      const nextMs = await this.#step(await readRecord(shared, names, this.name));
      if (nextMs === undefined) continue;
      this.#isNew = false;
      return nextMs;
    }
    const text =
      `Cannot store the schedule '${this.name}': its record keeps changing, or has a later format`;
    throw new BabelQueueError("publish_failed", text);
  }

  get #nowMs(): number {
    return Math.floor(this.#parts.host.clock.now());
  }

  #nextTick(afterMs: number): number | null {
    if (this.#answer?.afterMs !== afterMs) this.#answer = { afterMs, atMs: this.#rule(afterMs) };
    return this.#answer.atMs;
  }

  /** Makes one write at most. Returns undefined when another instance has come first. */
  async #step(stored: Stored | undefined): Promise<number | undefined> {
    const [record, nowMs] = [stored?.record, this.#nowMs];
    const rankMs = this.#rankMs ??= Math.max(nowMs, (record?.declaredAtMs ?? 0) + 1);
    this.hasEnded ||= record?.ended === true && !this.#isNew;
    if (this.hasEnded) return Infinity;
    if (record === undefined || record.ended) {
      // Instances that have not seen the end, or the loss of the record, may have another declaration.
      return await this.#storeTick(stored, {
        afterMs: nowMs,
        serial: (record?.serial ?? 0) + 1,
        contestedAtMs: record || !this.#isNew ? nowMs : undefined,
      });
    }
    const { serial, afterMs, lastAtMs, seenAtMs } = record;
    const tickMs = record.nextAtMs ?? Infinity;
    const agrees = record.content === this.#content && record.nextAtMs === this.#nextTick(afterMs);
    if (agrees) this.#disagreesSinceMs = Infinity;
    else this.#disagree(record, nowMs);
    if (agrees && this.#isNew && afterMs > nowMs + MAX_SKEW_MS) this.#warnOfFuture(afterMs);
    const yieldsUntilMs = Math.min(tickMs + GRACE_MS, seenAtMs + ABANDONED_MS);
    if (!agrees && rankMs <= record.declaredAtMs && yieldsUntilMs > nowMs) {
      return Math.min(nowMs + REVIEW_MS, yieldsUntilMs);
    }
    const contestedAtMs = this.#hasDisagreed ? nowMs : record.contestedAtMs;
    if (tickMs <= nowMs) {
      const afterMs = await this.#coveredUntilMs(record);
      return await this.#storeTick(stored, {
        afterMs,
        serial: serial + 1,
        lastAtMs: tickMs,
        contestedAtMs,
      });
    }
    // Another rule may have given the same tick. Release 0.5.0 stores no rule, and a tick with an old `created_at`.
    const isOutdated = this.#isNew && record.rule !== textOf(this.#given.rule) &&
      tickMs - nowMs > GRACE_MS;
    if (!agrees || isOutdated) {
      return await this.#storeTick(stored, {
        afterMs: agrees ? afterMs : nowMs,
        serial,
        lastAtMs,
        contestedAtMs,
      });
    }
    // Only a declaration that was replaced waits for this one to go away. So an uncontested record needs no write.
    const isStale = isContested(record, nowMs) && nowMs - seenAtMs >= REVIEW_MS / 2;
    if (
      isStale &&
      !await writeRecord(this.#parts, stored, { ...record, seenAtMs: nowMs, contestedAtMs })
    ) {
      return undefined;
    }
    return this.#nextReviewMs(record);
  }

  /** Reviews become rarer with the age of a declaration, and more frequent before a tick. They fall on common times, to share calls. */
  #nextReviewMs(record: ScheduleRecord): number {
    const [nowMs, tickMs] = [this.#nowMs, record.nextAtMs ?? Infinity];
    const quietMs = isContested(record, nowMs) ? 0 : Math.max(0, nowMs - this.#rankMs!) / 10;
    const waitMs = Math.min(quietMs, (tickMs - nowMs) / 2, MAX_REVIEW_MS);
    return Math.min(tickMs, (Math.floor((nowMs + waitMs) / REVIEW_MS) + 1) * REVIEW_MS);
  }

  #warnOfFuture(afterMs: number): void {
    const message =
      `the schedule '${this.name}' has no tick until ${new Date(afterMs).toJSON()}, ` +
      "because the clock that stored it was ahead of this one; call `unschedule`, and then restart your workers";
    this.#parts.host.emit({ level: "warn", type: "warning", code: "companionClock", message });
  }

  #disagree({ queue, urn }: ScheduleRecord, nowMs: number): void {
    this.#disagreesSinceMs = Math.min(this.#disagreesSinceMs, nowMs);
    this.#hasDisagreed = true;
    const isForeign = urn !== this.#urn &&
      queue !== (this.#given.options.queue ?? this.#client.queue);
    if (this.#hasWarned || (!isForeign && nowMs - this.#disagreesSinceMs < DEPLOY_MS)) return;
    this.#hasWarned = true;
    const message =
      `another instance declares the schedule '${this.name}' differently, with '${urn}' on '${queue}'; ` +
      "only the latest declaration ticks, so give each schedule a name of its own. " +
      "A rule also conflicts with itself, and skips ticks, if its `nextRun` depends on more than its argument";
    this.#parts.host.emit({ level: "warn", type: "warning", code: "scheduleConflict", message });
  }

  /** Returns the time up to which no further tick is owed. A tick that leaves late stands for those missed before. */
  async #coveredUntilMs(record: ScheduleRecord): Promise<number> {
    const { shared, names } = this.#parts;
    const [sinceMs, nowMs] = [Math.max(record.nextAtMs!, record.storedAtMs), this.#nowMs];
    if ((this.#nextTick(sinceMs) ?? Infinity) > nowMs) return sinceMs;
    const stillWaits = await shared.swap({ expected: record.timer, timers: [] }, true);
    return stillWaits
      ? nowMs
      : Math.max(sinceMs, await shared.counter(releaseKey(names, this.name)));
  }

  /** Stores the first tick after `afterMs`, and answers as `#step`. With the serial of the record, it replaces the tick that waits. */
  async #storeTick(
    stored: Stored | undefined,
    fields: Pick<ScheduleRecord, "afterMs" | "serial" | "lastAtMs" | "contestedAtMs">,
  ): Promise<number | undefined> {
    const { names, writer } = this.#parts;
    const { name, rule, message, data, options: { overlap: wanted, ...options } } = this.#given;
    const overlap = wanted === "skip" ? wanted : undefined;
    const [nextAtMs, nowMs] = [this.#nextTick(fields.afterMs), this.#nowMs];
    const id = `${releaseKey(names, name)}#${fields.serial}`;
    let written: ScheduleRecord | undefined;
    const write: Parameters<ClientInternals["publishInto"]>[0] = async ({ queue, ...encoded }) => {
      const body = withMeta(encoded.body, DUE_MEMBER, nextAtMs ?? 0);
      const tick = { ...writer.timerOf(queue, { ...encoded, body }, nextAtMs ?? 0, {}), id };
      const record: ScheduleRecord = {
        v: 1,
        name,
        queue,
        urn: this.#urn,
        rule: textOf(rule),
        overlap,
        nextAtMs,
        ...fields,
        storedAtMs: nowMs,
        timer: { id, version: tick.version, queue: tick.queue },
        content: this.#content,
        declaredAtMs: this.#rankMs!,
        seenAtMs: nowMs,
      };
      const ticks = nextAtMs === null ? [] : [tick];
      if (await writeRecord(this.#parts, stored, record, ticks, this.#isNew)) written = record;
      return written && nextAtMs !== null ? undefined : "unsent";
    };
    const messageId = tickId(name, nextAtMs ?? 0);
    const meta = { ...options.meta, ...tickMeta(name, messageId, overlap) };
    await this.#client.publishInto(
      write,
      message,
      data,
      { ...options, meta, messageId },
      nextAtMs ?? nowMs,
    );
    if (written && nextAtMs === null && fields.serial === stored?.record.serial) {
      await removeTimers(this.#parts, [stored.record.timer]);
    }
    return written && this.#nextReviewMs(written);
  }
}

/**
 * Writes a record together with its tick. Returns false when it has changed since `before`.
 *
 * @param isDeclared True for the write that `schedule()` waits for. A full store takes it, so that the workers which
 * drain that store can start.
 */
export function writeRecord(
  { shared, names, writer }: ScheduleParts,
  before: Stored | undefined,
  record: ScheduleRecord,
  ticks: readonly StoredTimer[] = [],
  isDeclared: boolean = false,
): Promise<boolean> {
  const own = encodeRecord(names, record, writer.nextId());
  const evenIfFull = isDeclared || ticks.length === 0;
  return shared.swap({ expected: before?.as ?? null, timers: [own, ...ticks] }, evenIfFull);
}

/** Removes ticks and records. */
export function removeTimers(
  { calls }: ScheduleParts,
  timers: readonly TimerVersion[],
): Promise<void> {
  return calls.call("end a schedule", (store, signal) => store.remove(timers, signal));
}

function isContested({ contestedAtMs = -Infinity }: ScheduleRecord, nowMs: number): boolean {
  return nowMs - contestedAtMs < KEPT_MS;
}

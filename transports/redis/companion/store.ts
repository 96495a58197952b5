/**
 * Implements `CompanionStore` on Redis: the store for delayed messages (_timers_), worker reports,
 * pauses and counters. Each operation is one Lua script, which declares every key that it touches.
 * The files in `lua/` document the arguments and replies, and `keys.ts` the data layout.
 *
 * A write passes its timers as JSON in one argument. Clients spend microseconds on each argument,
 * and ElastiCache Serverless allows only 3,999. Redis's JSON parser rejects lone surrogates, so
 * every text goes through `toWellFormed`.
 *
 * Edge bundles load this file, so it must not import a Node module, even indirectly.
 *
 * @module
 */

import {
  type ClaimedTimers,
  companionRateStore,
  type CompanionStore,
  type CounterChange,
  KEPT_MS,
  type MinuteCount,
  processName,
  type ReplacementResult,
  stepByScript,
  type StoredPause,
  type StoredTimer,
  type TimerClaim,
  type TimerCount,
  type TimerReplacement,
  type TimerSwap,
  type TimerVersion,
  type WorkerReport,
} from "@bq/core/companion";
import type { RateLimitStore } from "@bq/core/rate-limit";
import { type Clock, systemClock } from "@bq/core/transport";
import {
  bytesOf,
  type RedisArgument,
  type RedisReply,
  replyText,
  type Script,
  type ScriptCall,
} from "../client.ts";
import { concatBytes } from "../layouts/values.ts";
import { type CompanionKeys, companionKeys, decodeRecord, encodeHead } from "./keys.ts";
import * as scripts from "./lua/scripts.ts";
import type { Pushes } from "./own_queues.ts";

/** Keys for minute counts, counters and worker rows expire this long after `KEPT_MS` (one day). */
const GRACE_MS = 60_000;

/** The minimum time between two sweeps of rate limit windows. */
const SWEEP_INTERVAL_MS = 60_000;

const MAX_WINDOWS_PER_SWEEP_CALL = 200;

/** In place of a due time, an expiry time or an amount, tells a script to remove the entry. */
const REMOVE = "";

/** In place of a swap's expected head, tells `put.lua` that the timer must not exist. */
const MUST_NOT_EXIST = "";

/** In place of a timer's data, tells `put.lua` to delete the timer. */
export const DELETED: Uint8Array = new Uint8Array();

const NO_PUSHES: Pushes = { keys: [], groups: [], elements: [] };

/** The arguments of one condition of `put.lua`. */
type Condition = readonly [id: string, text: string, timerCount: number];

/**
 * Says whether the caller of a script needs to know that a failed call may have been applied.
 *
 * - `ordinary`: a read, or a write whose caller does not need to know.
 * - `confirmed`: a write whose caller must know. Over TCP, it also waits for replicas.
 * - `counting`: a write that would count twice if its caller repeated it.
 */
export type CallKind = "ordinary" | "confirmed" | "counting";

/**
 * Returns true for the window of a limit without a key. It has no expiry, so that a full server
 * cannot evict it. The others expire, because their number is unbounded, and a key may be personal
 * data. Only a booking says which kind a window is. Otherwise the name decides: `<limit>/<perMs>` is
 * permanent, and `<limit>/<perMs>/<key>` and a digest are not.
 */
function isPermanentWindow(
  { name, isKeyed }: { readonly name: string; readonly isKeyed?: boolean | undefined },
): boolean {
  if (isKeyed !== undefined) return !isKeyed;
  // A key may itself end in digits.
  return /\/\d+$/.test(name) && !/\/\d+\//.test(name);
}

/** Stores a companion's data under one key prefix. Subclasses send the scripts over TCP or HTTP. */
export abstract class ScriptStore implements CompanionStore {
  readonly name = "Redis";
  readonly processName: string | undefined = processName();
  readonly "~waitsForReplicas": boolean;
  protected readonly keys: CompanionKeys;
  /** By `Clock.elapsed`. */
  #nextSweepAtMs = -Infinity;

  /** @param minReplicas The number of replicas that `run` awaits after a `confirmed` call. */
  constructor(keyPrefix: string, minReplicas: number = 0) {
    this["~waitsForReplicas"] = minReplicas > 0;
    this.keys = companionKeys(keyPrefix);
  }

  /** Returns true if a `WAIT` may follow the next `confirmed` call. */
  protected mayWaitForReplicas(): boolean {
    return this["~waitsForReplicas"];
  }

  /**
   * @param kind Defaults to `ordinary`.
   * @throws {PublishUncertainError} if a `confirmed` or `counting` call failed, but may have been
   *   applied.
   */
  protected abstract run(
    call: ScriptCall,
    signal: AbortSignal,
    kind?: CallKind,
  ): Promise<RedisReply>;

  async now(signal: AbortSignal): Promise<number> {
    const call = { script: scripts.NOW, keys: [this.keys.workers], args: [] };
    return Number(await this.run(call, signal));
  }

  async put(
    timers: readonly StoredTimer[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<void> {
    await this.#put("swap", [], timers, signal, evenIfFull);
  }

  swap(
    swaps: readonly TimerSwap[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly boolean[]> {
    return this.swapAndPush(swaps, NO_PUSHES, signal, evenIfFull);
  }

  /** Like `swap`. A timer whose data is `DELETED` is deleted, and each push has a swap's condition. */
  protected async swapAndPush(
    swaps: readonly TimerSwap[],
    pushes: Pushes,
    signal: AbortSignal,
    evenIfFull: boolean | undefined,
  ): Promise<readonly boolean[]> {
    const conditions = swaps.map(({ expected, timers }): Condition => [
      (expected ?? timers[0]!).id,
      expected ? encodeHead(expected) : MUST_NOT_EXIST,
      timers.length,
    ]);
    const timers = swaps.flatMap(({ timers }) => timers);
    const flags = await this.#put("swap", conditions, timers, signal, evenIfFull, pushes);
    return Array.from(replyText(flags), (flag) => flag === "1");
  }

  async replace(
    entries: readonly TimerReplacement[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly ReplacementResult[]> {
    if (entries.length === 0) return [];
    const conditions = entries.map(({ otherId, bodyStart }): Condition => [otherId, bodyStart, 1]);
    const timers = entries.map(({ timer }) => timer);
    const reply = await this.#put("replace", conditions, timers, signal, evenIfFull);
    return entries.map(({ timer, otherId }, index): ReplacementResult => {
      const [flag, main, other] = (reply as readonly (readonly RedisReply[])[])[index]!;
      return {
        isStored: replyText(flag) === "1",
        holders: [decodeHolder(timer.id, main), decodeHolder(otherId, other)],
      };
    });
  }

  async find(
    ids: readonly string[],
    signal: AbortSignal,
    maxBytes: number = Number.MAX_SAFE_INTEGER,
  ): Promise<readonly (Omit<StoredTimer, "dueAtMs"> | undefined)[]> {
    const call = { script: scripts.FIND, keys: [this.keys.timers], args: [`${maxBytes}`, ...ids] };
    const records = await this.#runList(call, signal);
    return records.map((record, index) => decodeHolder(ids[index]!, record));
  }

  #put(
    kind: "swap" | "replace",
    conditions: readonly Condition[],
    timers: readonly StoredTimer[],
    signal: AbortSignal,
    evenIfFull: boolean | undefined,
    pushes: Pushes = NO_PUSHES,
  ): Promise<RedisReply> {
    const { queues, numberOf: queueNumberOf } = indexQueues(timers);
    const fields = [
      conditions.map((
        [id, text, timerCount],
      ) => [id.toWellFormed(), text.toWellFormed(), timerCount]),
      timers.map((timer) => [
        timer.id.toWellFormed(),
        queueNumberOf(timer),
        `${timer.dueAtMs}`,
        timer.data === DELETED ? "" : encodeHead(timer),
        timer.data.length,
      ]),
      pushes.groups,
    ];
    return this.#runAddingMissingQueues(
      scripts.PUT,
      queues,
      [
        evenIfFull ? "1" : "0",
        this.mayWaitForReplicas() ? "1" : "0",
        `${conditions.length}`,
        kind,
        JSON.stringify(fields),
        concatBytes(timers.map(({ data }) => data)),
        ...pushes.elements,
        `${pushes.keys.length}`,
      ],
      signal,
      pushes.keys,
    );
  }

  async claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers> {
    const { queues, nowMs, untilMs, max, maxBytes } = claim;
    const args = [nowMs, untilMs, max, maxBytes].map(String);
    const call = this.#buildTimerCall(scripts.CLAIM, queues, args);
    const [nextDueAt, ...idsAndRecords] = await this.#runList(call, signal);
    const timers = chunk(idsAndRecords, 2).map(([id, record]) =>
      decodeRecord(replyText(id), untilMs, record)
    );
    return {
      timers,
      ...(replyText(nextDueAt) !== "" && { nextDueAtMs: Number(replyText(nextDueAt)) }),
    };
  }

  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void> {
    return this.#postponeOrRemove(timers, REMOVE, signal);
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void> {
    return this.#postponeOrRemove(timers, `${dueAtMs}`, signal);
  }

  async cancel(id: string, signal: AbortSignal): Promise<boolean> {
    return Number(await this.#runAddingMissingQueues(scripts.CANCEL, [], [id], signal)) === 1;
  }

  async count(queue: string, signal: AbortSignal): Promise<TimerCount> {
    return (await this.countEach([queue], signal))[0]!;
  }

  async countEach(queues: readonly string[], signal: AbortSignal): Promise<readonly TimerCount[]> {
    const call = { script: scripts.COUNT, keys: queues.map(this.keys.due), args: [] };
    return chunk(await this.#runList(call, signal), 2).map(([count, nextDueAt]) => ({
      count: Number(count),
      ...(Number(count) > 0 && { nextDueAtMs: Number(replyText(nextDueAt)) }),
    }));
  }

  list(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#listTimers(queue, range, signal, "forward");
  }

  listBack(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#listTimers(queue, range, signal, "backward");
  }

  async #listTimers(
    queue: string,
    { max, maxBytes = Number.MAX_SAFE_INTEGER, after }: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
    direction: "forward" | "backward",
  ): Promise<readonly StoredTimer[]> {
    const keys = [this.keys.timers, this.keys.due(queue)];
    const args = [
      // A negative limit makes the script read backwards.
      `${direction === "backward" ? -max : max}`,
      `${maxBytes}`,
      ...(after ? [`${after.dueAtMs}`, after.id] : []),
    ];
    const reply = await this.#runList({ script: scripts.LIST, keys, args }, signal);
    return chunk(reply, 3).map(([id, dueAtMs, record]) =>
      decodeRecord(replyText(id), Number(replyText(dueAtMs)), record)
    );
  }

  queues(signal: AbortSignal): Promise<readonly string[]> {
    return this.#readKey(this.keys.queues, ["SMEMBERS"], signal);
  }

  async report(report: WorkerReport, signal: AbortSignal): Promise<readonly string[]> {
    const { id, row, nowMs, untilMs, counts } = report;
    const { workers, workerExpiries: workerEnds, pauses, minutes } = this.keys;
    const keys = [workers, workerEnds, pauses, ...counts.map(({ queue }) => minutes(queue))];
    const expiry = row === null ? REMOVE : untilMs;
    const args = [
      ...[id, row ?? "", expiry, nowMs, nowMs - KEPT_MS, KEPT_MS + GRACE_MS],
      ...counts.flatMap(({ minuteMs, handled, failed }) => [minuteMs, handled, failed]),
    ].map(String);
    return (await this.#runList({ script: scripts.REPORT, keys, args }, signal)).map(replyText);
  }

  async workers(nowMs: number, signal: AbortSignal): Promise<readonly string[]> {
    const keys = [this.keys.workers, this.keys.workerExpiries];
    const call = { script: scripts.WORKERS, keys, args: [`${nowMs}`] };
    return (await this.#runList(call, signal)).map(replyText);
  }

  async minutes(
    queue: string,
    sinceMs: number,
    signal: AbortSignal,
  ): Promise<readonly MinuteCount[]> {
    const command = ["ZRANGEBYSCORE", `${sinceMs}`, "+inf"];
    return (await this.#readKey(this.keys.minutes(queue), command, signal)).map((member) => {
      const [minuteMs, handled, failed] = member.split(" ").map(Number) as [number, number, number];
      return { minuteMs, handled, failed };
    });
  }

  async setPause(queue: string, note: string | null, signal: AbortSignal): Promise<boolean> {
    const args = note === null ? [queue] : [queue, note];
    const call = { script: scripts.PAUSE, keys: [this.keys.pauses], args };
    return Number(await this.run(call, signal, "confirmed")) === 1;
  }

  async pauses(signal: AbortSignal): Promise<readonly StoredPause[]> {
    const queuesAndNotes = await this.#readKey(this.keys.pauses, ["HGETALL"], signal);
    return chunk(queuesAndNotes, 2).map(([queue, note]) => ({ queue: queue!, note: note! }));
  }

  async change(
    changes: readonly CounterChange[],
    _nowMs: number,
    signal: AbortSignal,
  ): Promise<readonly number[]> {
    if (changes.length === 0) return [];
    const keys = changes.map(({ key }) => this.keys.counter(key));
    const args = [`${KEPT_MS + GRACE_MS}`, ...changes.map(({ by }) => `${by ?? REMOVE}`)];
    const call = { script: scripts.CHANGE, keys, args };
    const addsToCounts = changes.some(({ by }) => by !== null && by !== 0);
    return (await this.#runList(call, signal, addsToCounts ? "counting" : "ordinary")).map(Number);
  }

  rateLimits(clock: Clock = systemClock): RateLimitStore {
    // A step that is sent twice only wastes starts, so it is an `ordinary` call.
    const applyStep = stepByScript<AbortSignal>(async (script, names, stepJson, signal) => {
      const keys = [...names.map(this.keys.rate), this.keys.rateEnds];
      const reply = await this.#runList({ script, keys, args: [stepJson] }, signal);
      const hasListedWindows = Number(reply[2]) === 1;
      if (hasListedWindows && clock.elapsed() >= this.#nextSweepAtMs) {
        this.#nextSweepAtMs = clock.elapsed() + SWEEP_INTERVAL_MS;
        // After a failure, the next sweep continues with the windows that are still listed.
        this.#sweepWindows(signal).catch(() => {});
      }
      return reply;
    }, isPermanentWindow);
    return companionRateStore(applyStep, clock);
  }

  /** Empties the list of windows that release 0.20.0 keeps, and lets its keyed windows expire. */
  async #sweepWindows(signal: AbortSignal): Promise<void> {
    const { rateEnds, rate } = this.keys;
    const lastIndex = `${MAX_WINDOWS_PER_SWEEP_CALL - 1}`;
    for (;;) {
      const names = await this.#readKey(rateEnds, ["ZRANGE", "0", lastIndex], signal);
      if (names.length === 0) return;
      const expiring = names.filter((name) => !isPermanentWindow({ name }));
      const keys = [rateEnds, ...expiring.map(rate)];
      const args = [...expiring, ...names.filter((name) => isPermanentWindow({ name }))];
      const removedCount = Number(await this.run({ script: scripts.SWEEP, keys, args }, signal));
      if (removedCount < MAX_WINDOWS_PER_SWEEP_CALL) return;
    }
  }

  /** Gives timers a new due time, or removes them if `newDueAt` is `REMOVE`. */
  async #postponeOrRemove(
    timers: readonly TimerVersion[],
    newDueAt: string,
    signal: AbortSignal,
  ): Promise<void> {
    const { queues, numberOf: queueNumberOf } = indexQueues(timers);
    const fields = timers.map((timer) => [
      timer.id.toWellFormed(),
      queueNumberOf(timer),
      timer["~wasSent"] === true,
    ]);
    const args = [newDueAt, JSON.stringify(fields), timers.map(encodeHead).join("")];
    await this.run(this.#buildTimerCall(scripts.SETTLE, queues, args), signal);
  }

  /**
   * Runs a script that replaces or removes timers by id. An existing timer may be in a queue whose
   * key was not declared. The script then writes nothing and returns the missing queues, and is run
   * again with their keys.
   */
  async #runAddingMissingQueues(
    script: Script,
    queues: readonly string[],
    args: readonly RedisArgument[],
    signal: AbortSignal,
    lastKeys: readonly string[] = [],
  ): Promise<RedisReply> {
    for (;;) {
      const { keys, ...call } = this.#buildTimerCall(script, queues, args);
      const reply = await this.run({ ...call, keys: [...keys, ...lastKeys] }, signal, "confirmed");
      // The result of `replace` is a list too, but of lists.
      if (!Array.isArray(reply) || Array.isArray(reply[0])) return reply;
      queues = [...queues, ...new Set(reply.map(replyText))];
    }
  }

  /** Builds a call with the leading keys and arguments that `lua/parts/lines.lua` expects. */
  #buildTimerCall(
    script: Script,
    queues: readonly string[],
    args: readonly RedisArgument[],
  ): ScriptCall {
    const { timers, claimed, queues: queueNames, due } = this.keys;
    return {
      script,
      keys: [timers, claimed, queueNames, ...queues.map(due)],
      args: [...queues, ...args],
    };
  }

  async #readKey(key: string, args: readonly string[], signal: AbortSignal): Promise<string[]> {
    return (await this.#runList({ script: scripts.READ, keys: [key], args }, signal))
      .map(replyText);
  }

  #runList(
    call: ScriptCall,
    signal: AbortSignal,
    kind?: CallKind,
  ): Promise<readonly RedisReply[]> {
    return this.run(call, signal, kind) as Promise<readonly RedisReply[]>;
  }
}

/** Decodes a record that may be missing or empty. Its due time is not read, so 0 stands in. */
function decodeHolder(id: string, reply: RedisReply | undefined): StoredTimer | undefined {
  const record = reply ? bytesOf(reply) : undefined;
  return record?.length ? decodeRecord(id, 0, record) : undefined;
}

/** Lists the timers' distinct queues. Scripts refer to a queue by its 1-based index in the list. */
function indexQueues(
  timers: readonly TimerVersion[],
): { queues: string[]; numberOf(timer: TimerVersion): number } {
  const queues = [...new Set(timers.map(({ queue }) => queue))];
  const numberByQueue = new Map(queues.map((queue, index) => [queue, index + 1]));
  return { queues, numberOf: ({ queue }) => numberByQueue.get(queue)! };
}

function chunk<T>(items: readonly T[], size: number): (readonly T[])[] {
  return Array.from(
    { length: items.length / size },
    (_, index) => items.slice(index * size, (index + 1) * size),
  );
}

/**
 * The store of a companion on Redis. Each call is one script, which names every key that it touches.
 *
 * Edge bundles load this file, so it must not reach a module of Node.
 *
 * @module
 */

import {
  type ClaimedTimers,
  type CompanionStore,
  type CounterChange,
  KEPT_MS,
  type MinuteCount,
  processName,
  type StoredPause,
  type StoredTimer,
  type TimerClaim,
  type TimerCount,
  type TimerSwap,
  type TimerVersion,
  type WorkerReport,
} from "@bq/core/companion";
import {
  type RedisArgument,
  type RedisReply,
  replyText,
  type Script,
  type ScriptCall,
} from "../client.ts";
import { type CompanionKeys, companionKeys, headOf, recordOf, timerOf } from "./keys.ts";
import * as scripts from "./lua/scripts.ts";

/** Minutes, counters and rows outlive `KEPT_MS` by so many milliseconds. */
const GRACE_MS = 60_000;

/** Keeps a companion under one key prefix. A subclass takes the scripts to the server. */
export abstract class ScriptStore implements CompanionStore {
  readonly name = "Redis";
  readonly processName: string | undefined = processName();
  protected readonly keys: CompanionKeys;

  constructor(keyPrefix: string) {
    this.keys = companionKeys(keyPrefix);
  }

  /**
   * Runs a script.
   *
   * @param stores True for a write whose caller must know whether it was made.
   * @throws {PublishUncertainError} when such a write may have been made.
   */
  protected abstract run(
    call: ScriptCall,
    signal: AbortSignal,
    stores?: boolean,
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
    await this.#put(["0"], timers, signal, evenIfFull);
  }

  async swap(
    swaps: readonly TimerSwap[],
    signal: AbortSignal,
    evenIfFull?: boolean,
  ): Promise<readonly boolean[]> {
    const conditions = swaps.flatMap(({ expected, timers }) => [
      (expected ?? timers[0]!).id,
      expected ? headOf(expected) : "",
      `${timers.length}`,
    ]);
    const timers = swaps.flatMap(({ timers }) => timers);
    const held = await this.#put([`${swaps.length}`, ...conditions], timers, signal, evenIfFull);
    return [...replyText(held)].map((one) => one === "1");
  }

  async find(
    ids: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly (Omit<StoredTimer, "dueAtMs"> | undefined)[]> {
    const call = { script: scripts.READ, keys: [this.keys.timers], args: ["HMGET", ...ids] };
    const records = await this.#list(call, signal);
    return ids.map((id, at) => records[at] ? timerOf(id, 0, records[at]) : undefined);
  }

  #put(
    conditions: readonly string[],
    timers: readonly StoredTimer[],
    signal: AbortSignal,
    evenIfFull: boolean | undefined,
  ): Promise<RedisReply> {
    const { queues, numberOf } = queuesOf(timers);
    const args = timers.flatMap((one) => [one.id, numberOf(one), `${one.dueAtMs}`, recordOf(one)]);
    return this.#replace(
      scripts.PUT,
      queues,
      [evenIfFull ? "1" : "0", ...conditions, ...args],
      signal,
    );
  }

  async claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers> {
    const { queues, nowMs, untilMs, max, maxBytes } = claim;
    const args = [nowMs, untilMs, max, maxBytes].map(String);
    const call = this.#onTimers(scripts.CLAIM, queues, args);
    const [next, ...found] = await this.#list(call, signal);
    const timers = groupsOf(found, 2).map(([id, record]) =>
      timerOf(replyText(id), untilMs, record)
    );
    return { timers, ...(replyText(next) !== "" && { nextDueAtMs: Number(replyText(next)) }) };
  }

  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void> {
    return this.#settle(timers, "", signal);
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void> {
    return this.#settle(timers, `${dueAtMs}`, signal);
  }

  async cancel(id: string, signal: AbortSignal): Promise<boolean> {
    return Number(await this.#replace(scripts.CANCEL, [], [id], signal)) === 1;
  }

  async count(queue: string, signal: AbortSignal): Promise<TimerCount> {
    return (await this.countEach([queue], signal))[0]!;
  }

  async countEach(queues: readonly string[], signal: AbortSignal): Promise<readonly TimerCount[]> {
    const call = { script: scripts.COUNT, keys: queues.map(this.keys.due), args: [] };
    return groupsOf(await this.#list(call, signal), 2).map(([count, next]) => ({
      count: Number(count),
      ...(Number(count) > 0 && { nextDueAtMs: Number(replyText(next)) }),
    }));
  }

  list(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#inOrder(queue, range, signal, false);
  }

  listBack(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#inOrder(queue, range, signal, true);
  }

  async #inOrder(
    queue: string,
    { max, maxBytes = Number.MAX_SAFE_INTEGER, after }: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
    backwards: boolean,
  ): Promise<readonly StoredTimer[]> {
    const keys = [this.keys.timers, this.keys.due(queue)];
    const args = [
      `${backwards ? -max : max}`,
      `${maxBytes}`,
      ...(after ? [`${after.dueAtMs}`, after.id] : []),
    ];
    const found = await this.#list({ script: scripts.LIST, keys, args }, signal);
    return groupsOf(found, 3).map(([id, dueAtMs, record]) =>
      timerOf(replyText(id), Number(replyText(dueAtMs)), record)
    );
  }

  queues(signal: AbortSignal): Promise<readonly string[]> {
    return this.#read(this.keys.queues, ["SMEMBERS"], signal);
  }

  async report(report: WorkerReport, signal: AbortSignal): Promise<readonly string[]> {
    const { id, row, nowMs, untilMs, counts } = report;
    const { workers, workerEnds, pauses, minutes } = this.keys;
    const keys = [workers, workerEnds, pauses, ...counts.map(({ queue }) => minutes(queue))];
    const args = [
      ...[id, row ?? "", row === null ? "" : untilMs, nowMs, nowMs - KEPT_MS, KEPT_MS + GRACE_MS],
      ...counts.flatMap(({ minuteMs, handled, failed }) => [minuteMs, handled, failed]),
    ].map(String);
    return (await this.#list({ script: scripts.REPORT, keys, args }, signal)).map(replyText);
  }

  async workers(nowMs: number, signal: AbortSignal): Promise<readonly string[]> {
    const keys = [this.keys.workers, this.keys.workerEnds];
    const call = { script: scripts.WORKERS, keys, args: [`${nowMs}`] };
    return (await this.#list(call, signal)).map(replyText);
  }

  async minutes(
    queue: string,
    sinceMs: number,
    signal: AbortSignal,
  ): Promise<readonly MinuteCount[]> {
    const command = ["ZRANGEBYSCORE", `${sinceMs}`, "+inf"];
    return (await this.#read(this.keys.minutes(queue), command, signal)).map((member) => {
      const [minuteMs, handled, failed] = member.split(" ").map(Number) as [number, number, number];
      return { minuteMs, handled, failed };
    });
  }

  async setPause(queue: string, note: string | null, signal: AbortSignal): Promise<boolean> {
    const args = note === null ? [queue] : [queue, note];
    const call = { script: scripts.PAUSE, keys: [this.keys.pauses], args };
    return Number(await this.run(call, signal, true)) === 1;
  }

  async pauses(signal: AbortSignal): Promise<readonly StoredPause[]> {
    const texts = await this.#read(this.keys.pauses, ["HGETALL"], signal);
    return groupsOf(texts, 2).map(([queue, note]) => ({ queue: queue!, note: note! }));
  }

  async change(
    changes: readonly CounterChange[],
    _nowMs: number,
    signal: AbortSignal,
  ): Promise<readonly number[]> {
    if (changes.length === 0) return [];
    const keys = changes.map(({ key }) => this.keys.counter(key));
    const args = [`${KEPT_MS + GRACE_MS}`, ...changes.map(({ by }) => `${by ?? ""}`)];
    return (await this.#list({ script: scripts.CHANGE, keys, args }, signal)).map(Number);
  }

  async #settle(timers: readonly TimerVersion[], due: string, signal: AbortSignal): Promise<void> {
    const { queues, numberOf } = queuesOf(timers);
    const args = [due, ...timers.flatMap((one) => [one.id, numberOf(one), headOf(one)])];
    await this.run(this.#onTimers(scripts.SETTLE, queues, args), signal);
  }

  /** Runs a script that takes timers out of their queues. It names the queues that it lacks, and then runs again. */
  async #replace(
    script: Script,
    queues: readonly string[],
    args: readonly RedisArgument[],
    signal: AbortSignal,
  ): Promise<RedisReply> {
    for (;;) {
      const reply = await this.run(this.#onTimers(script, queues, args), signal, true);
      if (!Array.isArray(reply)) return reply;
      queues = [...queues, ...new Set(reply.map(replyText))];
    }
  }

  #onTimers(script: Script, queues: readonly string[], args: readonly RedisArgument[]): ScriptCall {
    const { timers, claimed, queues: names, due } = this.keys;
    return {
      script,
      keys: [timers, claimed, names, ...queues.map(due)],
      args: [...queues, ...args],
    };
  }

  async #read(key: string, args: readonly string[], signal: AbortSignal): Promise<string[]> {
    return (await this.#list({ script: scripts.READ, keys: [key], args }, signal)).map(replyText);
  }

  #list(call: ScriptCall, signal: AbortSignal): Promise<readonly RedisReply[]> {
    return this.run(call, signal) as Promise<readonly RedisReply[]>;
  }
}

/** Returns the queues of timers, and the number by which a script knows the queue of each. */
function queuesOf(
  timers: readonly TimerVersion[],
): { queues: string[]; numberOf(timer: TimerVersion): string } {
  const queues = [...new Set(timers.map(({ queue }) => queue))];
  const numbers = new Map(queues.map((queue, at) => [queue, `${at + 1}`]));
  return { queues, numberOf: ({ queue }) => numbers.get(queue)! };
}

function groupsOf<T>(items: readonly T[], size: number): (readonly T[])[] {
  return Array.from(
    { length: items.length / size },
    (_, at) => items.slice(at * size, (at + 1) * size),
  );
}

/**
 * The keys of a companion on Redis, and the record of a timer. Both are the stored form.
 *
 * @module
 */

import type { StoredTimer, TimerVersion } from "@bq/core/companion";
import { plainName, refuseOption } from "@bq/core/transport";
import { bytesOf, type RedisReply, replyText } from "../client.ts";

/** The prefix of `companion: true`, and the default of `redisCompanion`. */
export const KEY_PREFIX = "bq:companion";

/** Checks the option `keyPrefix`. */
export function checkKeyPrefix(name: string, value: unknown): void {
  plainName(name, value);
  if (!/^[^{}]+$|^[^{}]*\{[^{}]+\}/.test(value as string)) {
    refuseOption(name, value, "a name without braces, or with a hash tag such as '{shop}'");
  }
}

/** The keys of one prefix. They share a hash tag. */
export interface CompanionKeys {
  /** A hash: the record of each timer, by id. */
  readonly timers: string;
  /** A set: the ids of the claimed timers. */
  readonly claimed: string;
  /** A set: the queues that have a timer. */
  readonly queues: string;
  /** A hash: the row of each worker, by id. */
  readonly workers: string;
  /** A sorted set: the ids of workers, by the end of their rows. */
  readonly workerEnds: string;
  /** A hash: the note of each pause, by queue. */
  readonly pauses: string;
  /** A sorted set: the ids of a queue's timers, by time. */
  due(queue: string): string;
  /** A sorted set: `minute handled failed`, by minute. */
  minutes(queue: string): string;
  /** A number. */
  counter(key: string): string;
}

/** Returns the keys of a prefix. One without a hash tag becomes the tag. */
export function companionKeys(prefix: string): CompanionKeys {
  const start = prefix.includes("{") ? `${prefix}:` : `{${prefix}}:`;
  return {
    timers: `${start}timers`,
    claimed: `${start}claimed`,
    queues: `${start}queues`,
    workers: `${start}workers`,
    workerEnds: `${start}worker_ends`,
    pauses: `${start}pauses`,
    due: (queue) => `${start}due:${queue}`,
    minutes: (queue) => `${start}minutes:${queue}`,
    counter: (key) => `${start}counter:${key}`,
  };
}

const LINE_FEED = 10;
const encoder: TextEncoder = /* @__PURE__ */ new TextEncoder();

/** Returns the first line of a record: the queue, and the version unless it is the id. */
export function headOf({ id, version, queue }: TimerVersion): string {
  const name = queue.toWellFormed();
  return `${JSON.stringify(version === id ? [name] : [name, version])}\n`;
}

/** Returns the record of a timer: its first line, and its data. */
export function recordOf(timer: StoredTimer): Uint8Array {
  const head = encoder.encode(headOf(timer));
  const record = new Uint8Array(head.length + timer.data.length);
  record.set(head);
  record.set(timer.data, head.length);
  return record;
}

/** Reads a record. */
export function timerOf(id: string, dueAtMs: number, reply: RedisReply | undefined): StoredTimer {
  const record = bytesOf(reply);
  const end = record.indexOf(LINE_FEED);
  const [queue, version = id] = JSON.parse(replyText(record.subarray(0, end))) as [string, string?];
  return { id, version, queue, dueAtMs, data: record.subarray(end + 1) };
}

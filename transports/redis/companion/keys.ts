/**
 * Defines how the companion store lays out its data in Redis: the key names, and the _record_ that
 * holds a timer (a delayed message). Both are persisted, so later releases must still read them.
 *
 * A record is one line of JSON, called its _head_, followed by the timer's data.
 *
 * @module
 */

import type { StoredTimer, TimerVersion } from "@bq/core/companion";
import { plainName, refuseOption } from "@bq/core/transport";
import { bytesOf, type RedisReply, replyText } from "../client.ts";

/** The key prefix for `companion: true`, and the default for `redisCompanion`. */
export const KEY_PREFIX = "bq:companion";

/** Accepts a `keyPrefix` that has no braces, or whose first braces enclose a hash tag. */
export function checkKeyPrefix(name: string, value: unknown): void {
  plainName(name, value);
  if (!/^[^{}]+$|^[^{}]*\{[^{}]+\}/.test(value as string)) {
    refuseOption(name, value, "a name without braces, or with a hash tag such as '{shop}'");
  }
}

/** The keys under one prefix. They share a hash tag, so a cluster keeps them in one slot. */
export interface CompanionKeys {
  /** A hash from timer id to record. */
  readonly timers: string;
  /** A set of the ids of timers that a worker has claimed. */
  readonly claimed: string;
  /** A set of the queues that have at least one timer. */
  readonly queues: string;
  /** A hash from worker id to the worker's _row_, which is its serialized status. */
  readonly workers: string;
  /** A sorted set of worker ids, scored by the time at which their row expires. */
  readonly workerExpiries: string;
  /** A hash from the name of a paused queue to the details of the pause. */
  readonly pauses: string;
  /** A sorted set in which release 0.20.0 lists rate limit windows by name, scored by their ends. */
  readonly rateEnds: string;
  /** A sorted set of a queue's timer ids, scored by due time. */
  due(queue: string): string;
  /** A sorted set of a queue's per-minute counts, as `<minute> <handled> <failed>`, by minute. */
  minutes(queue: string): string;
  /** A string key that holds the integer value of the counter with this name. */
  counter(key: string): string;
  /** A hash that holds the sliding window of the shared rate limit with this name. */
  rate(name: string): string;
}

/** Returns the keys under a prefix. A prefix that has no hash tag is itself used as the tag. */
export function companionKeys(prefix: string): CompanionKeys {
  const base = prefix.includes("{") ? `${prefix}:` : `{${prefix}}:`;
  return {
    timers: `${base}timers`,
    claimed: `${base}claimed`,
    queues: `${base}queues`,
    workers: `${base}workers`,
    workerExpiries: `${base}worker_ends`,
    pauses: `${base}pauses`,
    rateEnds: `${base}rate_ends`,
    due: (queue) => `${base}due:${queue}`,
    minutes: (queue) => `${base}minutes:${queue}`,
    counter: (key) => `${base}counter:${key}`,
    rate: (name) => `${base}rate:${name}`,
  };
}

const LINE_FEED = 10;

/** Returns a record's head: `[queue, version]`, or just `[queue]` if the version equals the id. */
export function encodeHead({ id, version, queue }: TimerVersion): string {
  const queueName = queue.toWellFormed();
  return `${JSON.stringify(version === id ? [queueName] : [queueName, version])}\n`;
}

/** Decodes a record. The id and the due time are stored outside it. */
export function decodeRecord(
  id: string,
  dueAtMs: number,
  reply: RedisReply | undefined,
): StoredTimer {
  const record = bytesOf(reply);
  const end = record.indexOf(LINE_FEED);
  const [queue, version = id] = JSON.parse(replyText(record.subarray(0, end))) as [string, string?];
  return { id, version, queue, dueAtMs, data: record.subarray(end + 1) };
}

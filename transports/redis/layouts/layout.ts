/**
 * The interface of a _layout_, which defines how a queue is stored in Redis keys, and the helpers
 * that both layouts (`legacy.ts` and `zset.ts`) share. A layout builds commands but never sends
 * them, and uses only web-standard APIs.
 *
 * A queue's messages wait in its _ready list_. To _reserve_ a message, a Lua script takes its
 * stored _value_ off that list and adds a _member_ for it to a sorted set, scored by the end of its
 * lease. To _settle_ a message is to acknowledge, requeue, retry or dead-letter it.
 *
 * @module
 */

import {
  type Capabilities,
  type Delivery,
  type Outgoing,
  outgoingHeaders,
  type Settlement,
  type SettlementPolicy,
} from "@bq/core/transport";
import {
  bytesOf,
  type Command,
  type PlainCommand,
  type RedisArgument,
  type RedisReply,
  replyText,
  type ScriptCall,
} from "../client.ts";

/**
 * A reserved message. Its member comes from the script's reply, and is never rebuilt from the
 * parsed message. Contract: R18.
 */
export interface Reservation {
  readonly delivery: Delivery;
  /** End of the lease, in Unix milliseconds; Infinity without a lease. */
  readonly endsAtMs: number;
  /** Its member in the sorted set. A string is always ASCII, so `length` is the size in bytes. */
  readonly member: RedisArgument;
  /** Present if an earlier lease on this message expired, which counts as a crash. */
  readonly marks?: CrashMarks;
}

/** A reservation's _marks_: the hashes under which `lua/parts/crashes.lua` counts its crashes. */
export interface CrashMarks {
  /**
   * 0 after the first crash, which any message in that worker may have caused. The second crash
   * makes it 1. After that, only a crash while the worker ran no other message adds 1.
   */
  readonly count: number;
  /** The hash of the stored value, under which `count` is recorded. */
  readonly valueHash: string;
  /** The hash of the member. A count recorded under it replaces `count` if this lease expires. */
  readonly memberHash: string;
}

/** One settlement, encoded for the work script (`lua/legacy_work.lua` or `lua/zset_work.lua`). */
export interface SettlePart {
  readonly reserved: Reservation;
  /** `a` acknowledge, `u` requeue unchanged, `r` requeue with a new value, `h` return to head. */
  readonly kind: "a" | "u" | "r" | "h";
  /** For `h` only: a message with a lower number must end up nearer the head of the ready list. */
  readonly place?: number;
  /** The script arguments that follow the member. */
  readonly rest: readonly RedisArgument[];
}

/** A call of the work script, which settles messages and then reserves more. */
export interface WorkCall extends ScriptCall {
  /** Builds the reservations from the `WorkReply` to this call. */
  reserved(bodies: readonly Uint8Array[], kinds: string): Reservation[];
}

/** `dropsHeaders` is true if a message loses its headers because its body is not UTF-8. */
export type PublishCommand = Command & { readonly dropsHeaders?: boolean };

/** The keys and commands of one queue. */
export interface QueueLayout {
  /** Every key of the queue. The last one is `crashesKey`. */
  readonly keys: readonly string[];
  /** The sorted set that counts crashes. */
  readonly crashesKey: string;
  /** True disables prefetch, because a crash would use each prefetched message's only attempt. */
  readonly fixedWindow?: boolean;
  /** The list of wake-up tokens for idle workers. If absent, they block on the ready list. */
  readonly wakeKey?: string;
  /** Builds a publish command. Either all of the messages must be delayed, or none. */
  publish(messages: readonly Outgoing[], nowMs: number): PublishCommand;
  /** Publishes due timers' messages to a server that is out of memory. None may be delayed. */
  publishDue(messages: readonly Outgoing[]): ScriptCall;
  /** Publishes messages at the head of the queue. None may be delayed. */
  publishToHead(messages: readonly Outgoing[]): ScriptCall;
  /**
   * Builds a call that applies `settles`, _migrates_ due and expired messages to the ready list,
   * and reserves up to `max` messages. A `max` of 0 skips the last step, and -1 the last two.
   *
   * @param extraLeaseMs Covers the wait of a blocking command that is pipelined before this call.
   */
  settleAndReserve(
    max: number,
    settles: readonly SettlePart[],
    nowMs: number,
    extraLeaseMs?: number,
  ): WorkCall;
  /** Encodes a settlement for `settleAndReserve`. */
  settle(
    reserved: Reservation,
    settlement: Extract<Settlement, { kind: "ack" | "retry" | "release" | "return" }>,
    nowMs: number,
  ): SettlePart;
  /**
   * Acknowledges a large member with a plain command, because a Lua script would copy it again.
   * This gains about 7 % on Bun in the benchmark "zset, 50 handlers / BullMQ, 64 KB", where Bun
   * would otherwise trail BullMQ. Contract: R40.
   */
  acknowledge?(reserved: Reservation): PlainCommand;
  /** Writes a dead-letter record and removes the reservation. */
  deadLetter(
    reserved: Reservation,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): ScriptCall;
  /** Renews a lease for its full length, starting at `nowMs`. */
  extend(reserved: Reservation, nowMs: number): ScriptCall;
  /** The keys of ready, delayed and in-flight messages. */
  readonly keysByState: {
    readonly ready: string;
    readonly delayed: string | null;
    readonly inFlight: string;
  };
  /** Builds the command that reads a range of entries from one of `keysByState`. */
  page(key: string, start: number, stop: number): readonly RedisArgument[];
  /** Requeues up to `max` messages whose lease never expires, for an operator. Contract: R79. */
  requeue(max: number): ScriptCall;
  /** Present on the legacy layout, where other SDKs may leave values in flight with no deadline. */
  readonly values?: InFlightValues;
}

/** Access to the values in the legacy layout's processing list. */
export interface InFlightValues {
  /** The sorted set of their deadlines. Each member is `token:value`. */
  readonly deadlines: string;
  /** Moves these values back to the ready list. */
  requeue(values: readonly Uint8Array[]): ScriptCall;
}

/** The publishing half of a layout, kept separate so that edge bundles omit worker scripts. */
export interface PublishLayout {
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  queue(
    name: string,
  ): Pick<QueueLayout, "publish"> & Partial<Pick<QueueLayout, "publishDue" | "publishToHead">>;
}

/** A complete layout, for both publishing and consuming. */
export interface Layout extends PublishLayout {
  /** A `snapshot` (a tool's one-off read) reserves messages unchanged, so a crash alters none. */
  queue(name: string, snapshot?: boolean, maxAttempts?: number): QueueLayout;
  /** Splits a stored element into body and headers. */
  unpack(stored: Uint8Array): {
    readonly body: Uint8Array;
    readonly headers: Readonly<Record<string, string>>;
  };
}

export interface LayoutOptions {
  /** Length of a lease, in whole seconds, or null if leases never expire. */
  readonly retryAfter: number | null;
  /** Maximum number of due or expired members moved per migration or sweep, or -1 for no limit. */
  readonly migrationBatchSize: number;
}

/**
 * Approximate limit on the bytes that one call reserves. The first message is taken at any size.
 */
export const MAX_BATCH_BYTES = 262_144;

export function isDelayed({ delayMs = 0 }: Outgoing): boolean {
  return delayMs > 0;
}

export function hasHeaders(message: Outgoing): boolean {
  return Object.keys(outgoingHeaders(message) ?? {}).length > 0;
}

/** The parsed reply of the work script. Its Lua source lists the letters in `kinds`. */
export interface WorkReply {
  /** One character per settlement: `1` done, `0` the reservation was gone, `e` failed. */
  readonly settles: string;
  /** Why reserving failed, or `""` if it succeeded. */
  readonly problem: string;
  /**
   * One letter per message, then ` index:count:valueHash:memberHash` for each message with
   * `CrashMarks`.
   */
  readonly kinds: string;
  /**
   * The reserved values, in message order. A zset message of kind `c` (re-encoded) also has its
   * member.
   */
  readonly bodies: readonly Uint8Array[];
  /** One error message per failed settlement. */
  readonly errors: readonly string[];
}

/** Parses the work script's reply: `[settles, problem, kinds, ...bodies, ...errors]`. */
export function parseWorkReply(reply: RedisReply): WorkReply {
  const elements = reply as readonly RedisReply[];
  const settles = replyText(elements[0]);
  const kinds = replyText(elements[2]);
  // The reply ends with one error message per failed settlement, so count back to the first.
  let errorsStart = elements.length;
  for (let i = 0; i < settles.length; i++) if (settles[i] === "e") errorsStart--;
  const bodies: Uint8Array[] = [];
  const errors: string[] = [];
  for (let i = 3; i < elements.length; i++) {
    if (i < errorsStart) bodies.push(bytesOf(elements[i]));
    else errors.push(replyText(elements[i]));
  }
  return { settles, problem: replyText(elements[1]), kinds, bodies, errors };
}

/**
 * Builds the reservations of a reply, and attaches their crash marks.
 *
 * @param kinds The `kinds` of a {@linkcode WorkReply}.
 * @param buildMessages Builds the reservations, given one letter per message.
 */
export function withMarks(
  kinds: string,
  buildMessages: (kinds: string) => Reservation[],
): Reservation[] {
  const [letters = "", ...encodedMarks] = kinds.split(" ");
  const messages = buildMessages(letters);
  for (const encodedMark of encodedMarks) {
    const [indexText, countText, ofValue = "", ofMember = ""] = encodedMark.split(":");
    const [index, count] = [Number(indexText), Number(countText)];
    const delivery = { ...messages[index]!.delivery, crashes: count };
    messages[index] = {
      ...messages[index]!,
      delivery,
      marks: { count, valueHash: ofValue, memberHash: ofMember },
    };
  }
  return messages;
}

/** Appends settlements to `args`: one string of their kinds, then each member and its `rest`. */
export function appendSettles(
  args: RedisArgument[],
  settlements: readonly SettlePart[],
): RedisArgument[] {
  args.push(settlements.reduce((kinds, { kind }) => kinds + kind, ""));
  for (const { reserved, rest } of settlements) {
    args.push(reserved.member);
    for (const argument of rest) args.push(argument);
  }
  return args;
}

/**
 * Returns the score of a delayed message: its due time by the local clock.
 *
 * @param nowMs Now, in Unix milliseconds.
 * @param delayMs The delay, in milliseconds.
 * @returns Unix seconds: now rounded down, plus the delay rounded up.
 */
// A delayed publish has this score in the delayed set. Contract: R6.
export function delayedScore(nowMs: number, delayMs: number): number {
  return toWholeSeconds(nowMs) + Math.ceil(delayMs / 1_000);
}

/** Rounds down to whole seconds. A message is due once its score is at most this. Contract: R11. */
export function toWholeSeconds(nowMs: number): number {
  return Math.floor(nowMs / 1_000);
}

/** Formats a sorted-set score for Redis, which writes infinity as `+inf`. */
export function formatScore(score: number): string {
  return score === Infinity ? "+inf" : String(score);
}

/** Parses a score from Redis, including `inf` and `+inf`. */
export function parseScore(text: string): number {
  return /^\+?inf$/i.test(text) ? Infinity : Number(text);
}

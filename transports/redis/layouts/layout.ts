/**
 * The interface of a layout, and the parts that both layouts share: script replies and scores.
 * A layout builds commands and sends none. It is web-standard.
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
 * A reserved message and its member in the sorted set. The member always comes from the script's
 * reply, never from the parsed message. Contract: R18.
 */
export interface Reserved {
  /** The delivery for the worker. */
  readonly delivery: Delivery;
  /** End of the lease, in Unix milliseconds; Infinity without a lease. */
  readonly endsAtMs: number;
  /** The member. A string is ASCII, so its length is that of its bytes. */
  readonly member: RedisArgument;
  /** Present when the lease of an earlier reservation of this message has run out. */
  readonly marks?: CrashMarks;
}

/** The members of the set of crashes that belong to one reservation. */
export interface CrashMarks {
  /** 0 after one shared crash. From the second on it is 1, plus the crashes while it ran alone. */
  readonly count: number;
  /** The mark of the stored value, which has that count. */
  readonly ofValue: string;
  /** The mark of the reservation. Its count replaces the other when the lease runs out. */
  readonly ofMember: string;
}

/** One settle as the script takes it. */
export interface SettlePart {
  /** The reservation. */
  readonly reserved: Reserved;
  /** `a` acknowledges, `u` releases unchanged, `r` releases with a new value, `h` returns to the head. */
  readonly kind: "a" | "u" | "r" | "h";
  /** For `h`: a message with a lower number must end up nearer to the head. */
  readonly place?: number;
  /** The arguments that follow the member. */
  readonly rest: readonly RedisArgument[];
}

/** One call that settles and reserves. */
export interface WorkCall extends ScriptCall {
  /** Makes the reservations from the reply to this call. */
  reserved(bodies: readonly Uint8Array[], kinds: string): Reserved[];
}

/** The command of a publish. `dropsHeaders` is true when a body is not UTF-8, so that no frame can hold it. */
export type PublishCommand = Command & { readonly dropsHeaders?: boolean };

/** The keys and commands of one queue. */
export interface QueueLayout {
  /** Every key of the queue. The last one is `crashesKey`. */
  readonly keys: readonly string[];
  /** The sorted set with the evidence of crashes. */
  readonly crashesKey: string;
  /** True when a crash would use the only attempt of each prefetched message. */
  readonly fixedWindow?: boolean;
  /** The list of wake-up tokens. Without one a consumer blocks on the ready list. */
  readonly wakeKey?: string;
  /** Returns the command that publishes messages of which all are delayed, or none. */
  publish(messages: readonly Outgoing[], nowMs: number): PublishCommand;
  /** Returns the call that publishes the messages of due timers on a full server. None is delayed. */
  publishDue(messages: readonly Outgoing[]): ScriptCall;
  /**
   * Settles, and reserves up to `max` jobs. With -1 it only settles, with 0 it also migrates.
   * `withinMs` is added to the lease of a call that waits behind a blocking command.
   */
  settleAndReserve(
    max: number,
    settles: readonly SettlePart[],
    nowMs: number,
    withinMs?: number,
  ): WorkCall;
  /** A settle for `settleAndReserve`. */
  settle(
    reserved: Reserved,
    settlement: Extract<Settlement, { kind: "ack" | "retry" | "release" | "return" }>,
    nowMs: number,
  ): SettlePart;
  /**
   * Acknowledges with a plain command, because Lua would copy a large member again. Bench: "zset,
   * 50 handlers / BullMQ, 64 KB" gains about 7 % on Bun, which it needs to keep up with BullMQ.
   * Contract: R40.
   */
  acknowledge?(reserved: Reserved): PlainCommand;
  /** Writes a record and ends the reservation. */
  deadLetter(
    reserved: Reserved,
    settlement: Extract<Settlement, { kind: "deadLetter" }>,
  ): ScriptCall;
  /** Extends a lease. */
  extend(reserved: Reserved, nowMs: number): ScriptCall;
  /** The keys of ready, delayed and in-flight messages. */
  readonly places: {
    readonly ready: string;
    readonly delayed: string | null;
    readonly inFlight: string;
  };
  /** Reads a page of members of a place. */
  page(place: string, start: number, stop: number): readonly RedisArgument[];
  /** Requeues up to `max` messages that have no deadline. Contract: R79. */
  requeue(max: number): ScriptCall;
  /** Present when values can be in flight without a reservation. */
  readonly values?: InFlightValues;
}

/** The values of the processing list. */
export interface InFlightValues {
  /** The sorted set of their deadlines. Each member is `token:value`. */
  readonly deadlines: string;
  /** Requeues values. */
  requeue(values: readonly Uint8Array[]): ScriptCall;
}

/** What a publisher needs of a layout. It stands apart, so that an edge bundle has no script of a worker. */
export interface PublishLayout {
  /** Its capabilities. */
  readonly capabilities: Capabilities;
  /** Its settlement policy. */
  readonly policy: SettlementPolicy;
  /** Returns one queue. */
  queue(name: string): Pick<QueueLayout, "publish"> & Partial<Pick<QueueLayout, "publishDue">>;
}

/** One of the two layouts, as configured. */
export interface Layout extends PublishLayout {
  /** Returns one queue. A `snapshot` reserves messages unchanged, so a crash cannot alter them. */
  queue(name: string, snapshot?: boolean, maxAttempts?: number): QueueLayout;
  /** Splits a stored element into body and headers. */
  unpack(stored: Uint8Array): {
    readonly body: Uint8Array;
    readonly headers: Readonly<Record<string, string>>;
  };
}

/** Options of both layouts. */
export interface LayoutOptions {
  /** Length of a lease, in whole seconds; null for no lease. */
  readonly retryAfter: number | null;
  /** Maximum number of members in one migration or sweep; -1 for all. */
  readonly migrationBatchSize: number;
}

/** Approximate limit of the bytes that one call reserves. It always takes the first job. */
export const MAX_BATCH_BYTES = 262_144;

/** Returns true when the message has a delay. */
export function isDelayed({ delayMs = 0 }: Outgoing): boolean {
  return delayMs > 0;
}

/** Returns true when the message has a header. */
export function hasHeaders(message: Outgoing): boolean {
  return Object.keys(outgoingHeaders(message) ?? {}).length > 0;
}

/** The reply of the script that settles and reserves. */
export interface WorkReply {
  /** One character for each settle: `1` done, `0` gone, `e` failed. */
  readonly settles: string;
  /** The error text of the reserve; empty when it worked. */
  readonly problem: string;
  /** One character for each job, and then the marks of crashes. */
  readonly kinds: string;
  /** The bodies, in the order of the jobs. */
  readonly bodies: readonly Uint8Array[];
  /** The texts of the settles that failed. */
  readonly errors: readonly string[];
}

/** Reads the reply of the work script. */
export function readWork(reply: RedisReply): WorkReply {
  const parts = reply as readonly RedisReply[];
  const settles = replyText(parts[0]);
  const kinds = replyText(parts[2]);
  let errorsAt = parts.length;
  for (let at = 0; at < settles.length; at++) if (settles[at] === "e") errorsAt--;
  const bodies: Uint8Array[] = [];
  const errors: string[] = [];
  for (let at = 3; at < parts.length; at++) {
    if (at < errorsAt) bodies.push(bytesOf(parts[at]));
    else errors.push(replyText(parts[at]));
  }
  return { settles, problem: replyText(parts[1]), kinds, bodies, errors };
}

/**
 * Makes the reservations of a reply, with their evidence of crashes.
 *
 * @param kinds As in a {@linkcode WorkReply}.
 * @param make Makes them from one character for each job.
 */
export function withMarks(kinds: string, make: (kinds: string) => Reserved[]): Reserved[] {
  const [letters = "", ...marks] = kinds.split(" ");
  const jobs = make(letters);
  for (const mark of marks) {
    const [index, crashes, ofValue = "", ofMember = ""] = mark.split(":");
    const [at, count] = [Number(index), Number(crashes)];
    const delivery = { ...jobs[at]!.delivery, ...(count > 0 && { crashes: count }) };
    jobs[at] = { ...jobs[at]!, delivery, marks: { count, ofValue, ofMember } };
  }
  return jobs;
}

/** Appends settles to the arguments of a script: their kinds in one string, then the arguments of each. */
export function appendSettles(
  args: RedisArgument[],
  parts: readonly SettlePart[],
): RedisArgument[] {
  args.push(parts.reduce((kinds, { kind }) => kinds + kind, ""));
  for (const { reserved, rest } of parts) {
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
 * @internal Exported for the packages of this library.
 */
// Contract: R6.
export function delayedScore(nowMs: number, delayMs: number): number {
  return secondsOf(nowMs) + Math.ceil(delayMs / 1_000);
}

/** Now in whole seconds. Contract: R11. */
export function secondsOf(nowMs: number): number {
  return Math.floor(nowMs / 1_000);
}

/** Formats a score. */
export function scoreText(score: number): string {
  return score === Infinity ? "+inf" : String(score);
}

/** Parses a score. */
export function scoreOf(text: string): number {
  return /^\+?inf$/i.test(text) ? Infinity : Number(text);
}

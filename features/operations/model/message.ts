/**
 * A message as operations see it. Any bytes can lie on a queue, so nothing here throws.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";
import { MAX_NESTING } from "../../../core/contract.ts";
import type { JsonObject } from "../../../core/envelope.ts";
import { isObject, own, urnOrEmpty } from "../../../core/fold.ts";
import { describeVersion, versionGate } from "../../../core/version_gate.ts";
import { type BodyLimits, excessOf } from "../../../core/limits.ts";
import { mayHoldLongInteger } from "../../../core/numbers.ts";
import { readEnvelope, type Validation } from "../../../core/reading.ts";
import { nestsTooDeep } from "../../../core/scan.ts";
import { decodeWindow, encodeUtf8 } from "../../../core/text.ts";
import type { Peeked } from "../../../transports/kit/transport.ts";
import { DUE_MEMBER } from "../../companion/timers/timer.ts";
import { homeOf, queueNameOf } from "../../redrive/home.ts";
import { foldError, foldErrorAsBefore } from "./fold_error.ts";

/** The `dead_letter` field of a dead letter. Missing values are empty strings. */
export interface FoundDeadLetter {
  /** `failed`, `unknown_urn`, `poison`, or what another SDK wrote. */
  readonly reason: string;
  /** Message of the last error. */
  readonly error: string;
  /** Type name of the last error. */
  readonly exception: string;
  /** Time of the dead-lettering, in Unix milliseconds. */
  readonly failedAtMs: number | null;
  /** The queue on which it failed. */
  readonly originalQueue: string;
  /** Deliveries so far. */
  readonly attempts: number;
}

/** A message on a queue. Missing values are empty strings. */
export interface FoundMessage {
  /** The queue that it is on. */
  readonly queue: string;
  /** Its state. */
  readonly state: "ready" | "delayed" | "inFlight";
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** Foreign headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** Its key, group or session. */
  readonly key: string | Uint8Array | null;
  /** The value of `after` that continues after this message, where the broker has cursors. */
  readonly cursor: string | undefined;
  /**
   * A hash of body, headers and key, as 16 hex digits. The filter `ref:…` finds this message again.
   */
  readonly ref: string;
  /** `meta.id`. */
  readonly id: string;
  /** The URN. */
  readonly urn: string;
  /** `trace_id`. */
  readonly traceId: string;
  /** `attempts` of the `dead_letter` field, else of the envelope, else 0. */
  readonly attempts: number;
  /** `meta.created_at`, in Unix milliseconds. */
  readonly createdAtMs: number | null;
  /** The payload, with integers beyond 2^53 as `bigint`. Encrypted fields are ciphertext. */
  readonly data: JsonObject | null;
  /** The reason why the body is not a valid envelope. */
  readonly problem: string | null;
  /** The `dead_letter` field, else the broker's own data on why it moved the message, else null. */
  readonly deadLetter: FoundDeadLetter | null;
}

/** A message as a peek or a receive gives it. */
export type Stored = Omit<Peeked, "state"> & {
  readonly state?: Peeked["state"];
  readonly undecodable?: boolean;
  /** The native properties of a copy in the companion. */
  readonly properties?: string;
  /** Only a timer has these. */
  readonly dueAtMs?: number;
  readonly cancelable?: boolean;
  readonly parked?: string | undefined;
};

/** The latest time that a `Date` can hold, in Unix milliseconds. */
const MAX_TIME_MS = 8.64e15;

/** A stored message. It is parsed once, and validated only on request: the groups line of bench/operations. */
export class Examined {
  readonly queue: string;
  readonly stored: Stored;
  /** The body as text; empty past a limit. */
  readonly text: string;
  /** The body as JSON; undefined when it is none. */
  readonly parsed: unknown;
  readonly deadLetter: FoundDeadLetter | null;
  readonly #excess: string | null;
  #validation: Validation | undefined;

  constructor(queue: string, stored: Stored, limits: Required<BodyLimits>) {
    this.queue = queue;
    this.stored = stored;
    this.#excess = excessOf(stored.body, limits);
    this.text = this.#excess === null ? decodeWindow(stored.body) : "";
    this.parsed = parse(this.text);
    this.deadLetter = deadLetterOf(own(this.parsed, "dead_letter")) ?? this.#brokerRecord();
  }

  get state(): Peeked["state"] {
    return this.stored.state ?? "ready";
  }

  get urn(): string {
    return urnOrEmpty(this.parsed);
  }

  get id(): string {
    return stringOf(this.#meta("id"));
  }

  get traceId(): string {
    return stringOf(own(this.parsed, "trace_id"));
  }

  get attempts(): number {
    return this.deadLetter?.attempts || countOf(own(this.parsed, "attempts"));
  }

  get createdAtMs(): number | null {
    return timeOf(this.#meta("created_at"));
  }

  /** The time at which its publisher's timer was due. */
  get wasDueAtMs(): number | null {
    return timeOf(this.#meta(DUE_MEMBER));
  }

  /** The time from which its age counts. A rewrite does not change it, so a peek and a receive agree. */
  get atMs(): number | null {
    return this.deadLetter?.failedAtMs ?? this.createdAtMs;
  }

  /** The queue that it was published to. */
  get homeQueue(): string {
    return queueNameOf(this.deadLetter?.originalQueue ?? "") || stringOf(this.#meta("queue"));
  }

  /** The same as `homeQueue`, or the work queue behind it if that is a delay queue or the like. */
  get workQueue(): string {
    return homeOf(this.homeQueue, stringOf(this.#meta("queue")) || null) ?? "";
  }

  get reason(): string {
    return this.deadLetter?.reason ?? "";
  }

  /** The error of its record, the reason why it is parked, or the problem of its body. */
  get error(): string {
    return this.deadLetter?.error ?? this.stored.parked ?? this.problem ?? "";
  }

  get cause(): string {
    return foldError(this.error);
  }

  /** Returns a field as release 0.3.0 read it, which folded a status and knew no record of the broker. */
  former(field: "reason" | "error" | "cause"): string {
    const record = deadLetterOf(own(this.parsed, "dead_letter"));
    if (field === "reason") return record?.reason ?? "";
    const error = record?.error ?? this.stored.parked ?? this.problem ?? "";
    return field === "error" ? error : foldErrorAsBefore(error);
  }

  get keyText(): string | undefined {
    const { key } = this.stored;
    return isBytes(key) ? decodeWindow(key) : key ?? undefined;
  }

  get data(): JsonObject | null {
    const data = own(this.parsed, "data");
    if (!isObject(data)) return null;
    return mayHoldLongInteger(this.text) ? this.#validate().data : data as JsonObject;
  }

  get problem(): string | null {
    if (this.#excess !== null) return this.#excess;
    const { schemaVersion, undecodable } = this.stored;
    if (undecodable) return "the transport cannot decode the message";
    if (versionGate(schemaVersion) === "gated") {
      return `the broker's schema version is ${describeVersion(schemaVersion)}, not 1`;
    }
    const { status, cause, versionSupported } = this.#validate();
    if (status === "no_identity" && typeof own(this.parsed, "raw") === "string") {
      return "the record wraps a body that is no envelope, in its member 'raw'";
    }
    if (status !== "ok") return cause;
    return versionSupported ? null : "meta.schema_version is not 1";
  }

  /** Stands for the body alone, so it is the same in a peek and a delivery of any transport. */
  get bodyDigest(): string {
    return digest([this.stored.body]);
  }

  get ref(): string {
    const { body, headers, key } = this.stored;
    const names = Object.keys(headers).sort();
    const beside = JSON.stringify([body.length, names.map((name) => [name, headers[name]])]);
    const keyBytes = typeof key === "string" ? encodeUtf8(key) : key ?? new Uint8Array();
    return digest([encodeUtf8(beside), body, keyBytes]);
  }

  /** Returns the public form. Its body is a copy, because a transport's bytes can be part of a whole page. */
  found(): FoundMessage {
    const { body, headers, key = null, cursor, dueAtMs, cancelable, parked } = this.stored;
    const { queue, state, ref, id, urn, traceId, attempts, createdAtMs, data, problem } = this;
    const stored = { queue, state, body: new Uint8Array(body), headers, key, cursor, ref };
    const { deadLetter } = this;
    const timer = cancelable !== undefined &&
      { dueAtMs, cancelable, ...(parked !== undefined && { parked }) };
    return {
      ...stored,
      ...timer,
      id,
      urn,
      traceId,
      attempts,
      createdAtMs,
      data,
      problem,
      deadLetter,
    };
  }

  #brokerRecord(): FoundDeadLetter | null {
    const cause = this.stored.original?.cause;
    if (cause === undefined) return null;
    const { reason, error, queue: originalQueue, atMs } = cause;
    const attempts = countOf(own(this.parsed, "attempts"));
    return { reason, error, exception: "", failedAtMs: timeOf(atMs), originalQueue, attempts };
  }

  #meta(name: string): unknown {
    return own(own(this.parsed, "meta"), name);
  }

  #validate(): Validation {
    return this.#validation ??= readEnvelope(this.stored.body, { bigint: true }).validate();
  }
}

function parse(text: string): unknown {
  try {
    return nestsTooDeep(text, MAX_NESTING) ? undefined : JSON.parse(text);
  } catch {
    return undefined;
  }
}

function deadLetterOf(block: unknown): FoundDeadLetter | null {
  if (!isObject(block)) return null;
  return {
    reason: stringOf(block["reason"]),
    error: stringOf(block["error"]),
    exception: stringOf(block["exception"]),
    failedAtMs: timeOf(block["failed_at"]),
    originalQueue: stringOf(block["original_queue"]),
    attempts: countOf(block["attempts"]),
  };
}

function stringOf(value: unknown): string {
  return typeof value === "string" ? value : "";
}

function countOf(value: unknown): number {
  return Number.isInteger(value) ? Math.max(0, value as number) : 0;
}

function timeOf(value: unknown): number | null {
  return typeof value === "number" && Math.abs(value) <= MAX_TIME_MS ? value : null;
}

/** A 64-bit hash in two halves. Web Crypto has no synchronous digest, and a `ref` guards no secret. */
export function digest(parts: readonly Uint8Array[]): string {
  let high = 0x811c9dc5;
  let low = 0x9e3779b9;
  for (const part of parts) {
    for (let at = 0; at < part.length; at++) {
      high = Math.imul(high ^ part[at]!, 0x85ebca6b);
      high ^= high >>> 15;
      low = Math.imul(low ^ part[at]!, 0xc2b2ae35) + high | 0;
      low ^= low >>> 13;
    }
  }
  return [high, low].map((half) => (half >>> 0).toString(16).padStart(8, "0")).join("");
}

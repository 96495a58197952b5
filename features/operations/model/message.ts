/**
 * The view of a queued message that operations share. `ParsedMessage` parses a stored message for
 * filters and plans, and `FoundMessage` is the form that users get. A queue can contain arbitrary
 * bytes, so nothing here throws on an invalid body.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";
import { MAX_NESTING } from "../../../core/contract.ts";
import type { JsonObject } from "../../../core/envelope.ts";
import { isObject, ownProperty, urnOrEmpty } from "../../../core/fold.ts";
import { describeVersion, versionGate } from "../../../core/version_gate.ts";
import type { BodyLimits } from "../../../core/limits.ts";
import { findLimitOfRecord } from "../../../core/stored_limits.ts";
import { mayHoldLongInteger, parseExactly } from "../../../core/numbers.ts";
import { readEnvelope, type Validation } from "../../../core/reading.ts";
import { nestsTooDeep } from "../../../core/scan.ts";
import { decodeUtf8Lossy, encodeUtf8 } from "../../../core/text.ts";
import type { Peeked } from "../../../transports/kit/transport.ts";
import { DUE_MEMBER } from "../../companion/timers/timer.ts";
import { queueNameOf, resolveOriginQueue } from "../../redrive/home.ts";
import { foldError } from "./fold_error.ts";

/** The `dead_letter` field of a dead letter. Missing values are empty strings. */
export interface FoundDeadLetter {
  /**
   * `failed`, `unknown_urn`, `poison`, or a value written by another SDK. If the broker itself
   * dead-lettered the message, the reason and the original queue come from its metadata:
   *
   * - RabbitMQ: `rejected`, `expired`, `maxlen` or `delivery_limit`, from `x-death`.
   * - SQS: `maxReceiveCount`, from `DeadLetterQueueSourceArn`.
   * - Artemis: `expired` or `moved`, from `x-opt-ORIG-QUEUE` or `_AMQ_ORIG_QUEUE`.
   * - Service Bus: its own `DeadLetterReason`, such as `MaxDeliveryCountExceeded`.
   * - Pulsar: `maxRedeliverCount`, from the `REAL_TOPIC` that another client's policy sets.
   */
  readonly reason: string;
  /** Message of the last error. */
  readonly error: string;
  /** Type name of the last error. */
  readonly exception: string;
  /** When the message was dead-lettered, in Unix milliseconds. */
  readonly failedAtMs: number | null;
  /** The queue on which the message failed. */
  readonly originalQueue: string;
  /** Deliveries so far. */
  readonly attempts: number;
}

/** A message on a queue. Missing values are empty strings. */
export interface FoundMessage {
  /** The queue that the message is on. */
  readonly queue: string;
  /** Whether the message is ready, delayed, or held by a consumer. */
  readonly state: "ready" | "delayed" | "inFlight";
  /** The body, byte for byte. */
  readonly body: Uint8Array;
  /** Foreign headers. */
  readonly headers: Readonly<Record<string, string>>;
  /** The message's key, group or session. */
  readonly key: string | Uint8Array | null;
  /** Where the broker has cursors, pass this as `after` to continue after this message. */
  readonly cursor: string | undefined;
  /** A hash of body, headers and key, as 16 hex digits. The filter `ref:…` finds the message. */
  readonly ref: string;
  /** `meta.id`. */
  readonly id: string;
  /** The URN that identifies the message's type. */
  readonly urn: string;
  /** `trace_id`. */
  readonly traceId: string;
  /** `attempts` of the `dead_letter` field, else of the envelope, else 0. */
  readonly attempts: number;
  /** `meta.created_at`, in Unix milliseconds. */
  readonly createdAtMs: number | null;
  /** The payload, with integers beyond 2^53 as `bigint`. Encrypted fields are ciphertext. */
  readonly data: JsonObject | null;
  /** Why the body is not a valid envelope; null if it is valid. */
  readonly problem: string | null;
  /** The `dead_letter` field, else the broker's record of why it moved the message, else null. */
  readonly deadLetter: FoundDeadLetter | null;
}

/** A raw message, as returned by a peek or a receive. */
export type RawMessage = Omit<Peeked, "state"> & {
  readonly state?: Peeked["state"];
  readonly undecodable?: boolean;
  /** The broker's native properties, for a message in the _companion_, a store alongside it. */
  readonly properties?: string;
  /** This and the next two fields are set only on a timer: a delayed message in the companion. */
  readonly dueAtMs?: number;
  readonly cancelable?: boolean;
  /** The reason why workers have stopped trying to send the timer, if they have. */
  readonly parked?: string | undefined;
};

/** The latest time that a `Date` can hold, in Unix milliseconds. */
const MAX_TIME_MS = 8.64e15;

/**
 * A stored message with lenient accessors for its fields. The body is parsed once, but for speed it
 * is validated only on demand. The `groups` benchmark in bench/operations measures that cost.
 */
export class ParsedMessage {
  readonly queue: string;
  readonly stored: RawMessage;
  /** The body as text; empty if the body exceeds a limit. */
  readonly text: string;
  /**
   * The parsed body; undefined if it is not JSON, exceeds a limit or nests too deeply. Integers
   * beyond 2^53 are rounded here, but not in `data` and `meta`.
   */
  readonly parsed: unknown;
  readonly deadLetter: FoundDeadLetter | null;
  /** Describes the limit that the body exceeds, or null if there is none. */
  readonly #limitViolation: string | null;
  #validation: Validation | undefined;
  #exactlyParsed: unknown;

  constructor(queue: string, stored: RawMessage, limits: Required<BodyLimits>) {
    this.queue = queue;
    this.stored = stored;
    this.#limitViolation = findLimitOfRecord(stored.body, limits);
    this.text = this.#limitViolation === null ? decodeUtf8Lossy(stored.body) : "";
    this.parsed = tryParseJson(this.text);
    this.deadLetter = toDeadLetter(ownProperty(this.parsed, "dead_letter")) ??
      this.#deadLetterFromBroker();
  }

  get state(): Peeked["state"] {
    return this.stored.state ?? "ready";
  }

  get urn(): string {
    return urnOrEmpty(this.parsed);
  }

  get id(): string {
    return stringOrEmpty(this.#metaField("id"));
  }

  get traceId(): string {
    return stringOrEmpty(ownProperty(this.parsed, "trace_id"));
  }

  get attempts(): number {
    return this.deadLetter?.attempts || countOrZero(ownProperty(this.parsed, "attempts"));
  }

  get createdAtMs(): number | null {
    return timeOrNull(this.#metaField("created_at"));
  }

  /** When a delayed message was due, if its timer recorded that time in `meta`. */
  get wasDueAtMs(): number | null {
    return timeOrNull(this.#metaField(DUE_MEMBER));
  }

  /** When a filter's `age` counts from. Republishing keeps it, so a peek and a receive agree. */
  get ageStartMs(): number | null {
    return this.deadLetter?.failedAtMs ?? this.createdAtMs;
  }

  /** The queue that the message was published to. */
  get homeQueue(): string {
    return queueNameOf(this.deadLetter?.originalQueue ?? "") ||
      stringOrEmpty(this.#metaField("queue"));
  }

  /** Like `homeQueue`, but resolves a delay queue or similar side queue to its work queue. */
  get workQueue(): string {
    return resolveOriginQueue(this.homeQueue, stringOrEmpty(this.#metaField("queue")) || null) ??
      "";
  }

  get reason(): string {
    return this.deadLetter?.reason ?? "";
  }

  /** The dead letter's error, else why the timer is parked, else why the body is invalid. */
  get error(): string {
    return this.deadLetter?.error ?? this.stored.parked ?? this.problem ?? "";
  }

  /** The error with its ids and numbers masked, so that similar errors are equal. */
  get cause(): string {
    return foldError(this.error);
  }

  get keyText(): string | undefined {
    const { key } = this.stored;
    return isBytes(key) ? decodeUtf8Lossy(key) : key ?? undefined;
  }

  get data(): JsonObject | null {
    const data = ownProperty(this.parsed, "data");
    if (!isObject(data)) return null;
    // `JSON.parse` rounds long integers, whereas the codec's reader returns them as `bigint`.
    return mayHoldLongInteger(this.text) ? this.#validate().data : data as JsonObject;
  }

  /** The body's `meta`, whatever its type, with integers beyond 2^53 as `bigint`. */
  get meta(): unknown {
    if (this.parsed === undefined) return undefined;
    this.#exactlyParsed ??= mayHoldLongInteger(this.text) ? parseExactly(this.text) : this.parsed;
    return ownProperty(this.#exactlyParsed, "meta");
  }

  get problem(): string | null {
    if (this.#limitViolation !== null) return this.#limitViolation;
    const { schemaVersion, undecodable } = this.stored;
    if (undecodable) return "the transport cannot decode the message";
    if (versionGate(schemaVersion) === "gated") {
      return `the broker's schema version is ${describeVersion(schemaVersion)}, not 1`;
    }
    const { status, cause, versionSupported } = this.#validate();
    if (status === "no_identity" && typeof ownProperty(this.parsed, "raw") === "string") {
      return "the record wraps a body that is no envelope, in its member 'raw'";
    }
    if (status !== "ok") return cause;
    return versionSupported ? null : "meta.schema_version is not 1";
  }

  /** A hash of the body alone, so it is the same for a peek and a delivery on any transport. */
  get bodyDigest(): string {
    return digest([this.stored.body]);
  }

  /** A hash of body, headers and key, by which a filter can find this message again. */
  get ref(): string {
    const { body, headers, key } = this.stored;
    const names = Object.keys(headers).sort();
    const metadata = JSON.stringify([body.length, names.map((name) => [name, headers[name]])]);
    const keyBytes = typeof key === "string" ? encodeUtf8(key) : key ?? new Uint8Array();
    return digest([encodeUtf8(metadata), body, keyBytes]);
  }

  /** Returns the public form. It copies the body, which may be a view into a whole result page. */
  toFoundMessage(): FoundMessage {
    const { body, headers, key = null, cursor, dueAtMs, cancelable, parked } = this.stored;
    const { queue, state, ref, id, urn, traceId, attempts, createdAtMs, data, problem } = this;
    const storedFields = { queue, state, body: new Uint8Array(body), headers, key, cursor, ref };
    const { deadLetter } = this;
    const timerFields = cancelable !== undefined &&
      { dueAtMs, cancelable, ...(parked !== undefined && { parked }) };
    return {
      ...storedFields,
      ...timerFields,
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

  /** Returns the broker's own record of the failure, if the broker dead-lettered the message. */
  #deadLetterFromBroker(): FoundDeadLetter | null {
    const cause = this.stored.original?.cause;
    if (cause === undefined) return null;
    const { reason, error, queue: originalQueue, atMs } = cause;
    const attempts = countOrZero(ownProperty(this.parsed, "attempts"));
    return { reason, error, exception: "", failedAtMs: timeOrNull(atMs), originalQueue, attempts };
  }

  #metaField(name: string): unknown {
    return ownProperty(ownProperty(this.parsed, "meta"), name);
  }

  #validate(): Validation {
    return this.#validation ??= readEnvelope(this.stored.body, { bigint: true }).validate();
  }
}

function tryParseJson(text: string): unknown {
  try {
    return nestsTooDeep(text, MAX_NESTING) ? undefined : JSON.parse(text);
  } catch {
    return undefined;
  }
}

function toDeadLetter(field: unknown): FoundDeadLetter | null {
  if (!isObject(field)) return null;
  return {
    reason: stringOrEmpty(field["reason"]),
    error: stringOrEmpty(field["error"]),
    exception: stringOrEmpty(field["exception"]),
    failedAtMs: timeOrNull(field["failed_at"]),
    originalQueue: stringOrEmpty(field["original_queue"]),
    attempts: countOrZero(field["attempts"]),
  };
}

function stringOrEmpty(value: unknown): string {
  return typeof value === "string" ? value : "";
}

function countOrZero(value: unknown): number {
  return Number.isInteger(value) ? Math.max(0, value as number) : 0;
}

function timeOrNull(value: unknown): number | null {
  return typeof value === "number" && Math.abs(value) <= MAX_TIME_MS ? value : null;
}

/**
 * Returns a 64-bit hash as 16 hex digits, computed in two 32-bit halves. It is not cryptographic:
 * Web Crypto has no synchronous digest, and a `ref` protects no secret.
 */
export function digest(parts: readonly Uint8Array[]): string {
  let high = 0x811c9dc5;
  let low = 0x9e3779b9;
  for (const part of parts) {
    for (let index = 0; index < part.length; index++) {
      high = Math.imul(high ^ part[index]!, 0x85ebca6b);
      high ^= high >>> 15;
      low = Math.imul(low ^ part[index]!, 0xc2b2ae35) + high | 0;
      low ^= low >>> 13;
    }
  }
  return [high, low].map((half) => (half >>> 0).toString(16).padStart(8, "0")).join("");
}

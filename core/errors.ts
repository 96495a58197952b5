/**
 * This library's error classes and codes. Callers can branch on `code` or on the class. If an error
 * wraps one that a broker's client or a handler threw, the original is its `cause`.
 *
 * @module
 */

import { looksLikeTimestamp } from "./clock.ts";
import { MAX_NAME_LENGTH, truncateText } from "./shorten.ts";

/** The kind of failure that a {@linkcode BabelQueueError} reports. */
export type ErrorCode =
  | "invalid_option"
  | "invalid_envelope"
  | "invalid_data"
  | "envelope_key"
  | "invalid_payload"
  | "decrypt_failed"
  | "unknown_urn"
  | "duplicate_handler"
  | "unsupported"
  | "publish_failed"
  | "publish_uncertain"
  | "settle_write_failed"
  | "redrive_failed"
  | "non_retriable"
  | "retry_after"
  | "deferred"
  | "dependency"
  | "handler_timeout"
  | "lease_lost"
  | "never_settled"
  | "job_failed"
  | "job_cancelled"
  | "unknown_job"
  | "shutdown"
  | "connection"
  | "closed";

/**
 * The base class of this library's errors. Check `code` for the kind of failure.
 *
 * The error message names the action that failed, its target, and any limit and value involved.
 *
 * @example Branch on the code
 * ```ts
 * import { BabelQueueError } from "@bq/core";
 * import { EnvelopeCodec } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * try {
 *   EnvelopeCodec.make(" ", {});
 * } catch (error) {
 *   assert(error instanceof BabelQueueError);
 *   assert.equal(error.code, "invalid_envelope");
 * }
 * ```
 */
export class BabelQueueError extends Error {
  /**
   * Identifies the class to other copies of this library, even if a bundler renames the class.
   *
   * @internal
   */
  static readonly bqName: string = "BabelQueueError";

  /**
   * Lets `instanceof` recognize errors from another copy of this library, such as a second bundle.
   * A user's subclass has no `bqName` of its own, so it matches only its real instances.
   */
  static override [Symbol.hasInstance](value: unknown): boolean {
    if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
    if (typeof value !== "object" || !Object.hasOwn(this, "bqName")) return false;
    for (let ctor = value?.constructor; ctor; ctor = Object.getPrototypeOf(ctor)) {
      if ((ctor as { bqName?: unknown }).bqName === this.bqName) return true;
    }
    return false;
  }

  /** The kind of failure. */
  readonly code: ErrorCode;

  /**
   * Creates an error with the given code.
   *
   * @param code The kind of failure.
   * @param message The action that failed, its target, the limit and the value.
   * @param options `cause`: the underlying error.
   */
  constructor(code: ErrorCode, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = "BabelQueueError";
    this.code = code;
  }
}

/**
 * An envelope contains a field that must never be written: a forbidden key, the alias `urn`, or an
 * extension named like a core field.
 */
// Contract: C20, C21, C52.
export class EnvelopeKeyError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "EnvelopeKeyError";

  /** RFC 6901 pointer to the offending field, for instance `/meta/ts`. */
  readonly pointer: string;

  /**
   * Reports a field that an envelope must not contain.
   *
   * @param pointer RFC 6901 pointer to the offending field.
   * @param message What could not be written.
   */
  constructor(pointer: string, message: string) {
    super("envelope_key", message);
    this.name = "EnvelopeKeyError";
    this.pointer = pointer;
  }
}

/** A message's `data` does not satisfy the schema of its URN. */
export class InvalidPayloadError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "InvalidPayloadError";

  /** The URN whose schema was violated. */
  readonly urn: string;
  /** The first violation, as `<path>: <reason>`. */
  readonly violation: string;

  /**
   * Reports that a message's `data` does not satisfy the schema of its URN.
   *
   * @param urn The URN whose schema was violated.
   * @param violation The first violation, as `<path>: <reason>`.
   * @param message The full error message. By default, it is built from `urn` and `violation`.
   */
  constructor(urn: string, violation: string, message?: string) {
    super("invalid_payload", message ?? `Cannot accept data of '${urn}': ${violation}`);
    this.name = "InvalidPayloadError";
    this.urn = urn;
    this.violation = violation;
  }
}

/**
 * An encrypted field cannot be decrypted, because the key is wrong or the bytes were changed. The
 * message includes the field's path, never its value.
 */
// Contract: C264.
export class DecryptError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "DecryptError";

  /**
   * Reports that a field cannot be decrypted. Keep the field's value out of the message.
   *
   * @param message What could not be decrypted, and why.
   * @param options `cause`: what the cipher threw.
   */
  constructor(message: string, options?: ErrorOptions) {
    super("decrypt_failed", message, options);
    this.name = "DecryptError";
  }
}

/** A string cannot be a ciphertext, because it is not base64 or is too short. */
// Contract: C273.
export class MalformedCiphertextError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "MalformedCiphertextError";

  /**
   * Reports that a string does not have the form of a ciphertext.
   *
   * @param message What is wrong with the string.
   */
  constructor(message: string) {
    super("decrypt_failed", message);
    this.name = "MalformedCiphertextError";
  }
}

/** A key has a length that its cipher does not accept. */
// Contract: C273.
export class InvalidKeySizeError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "InvalidKeySizeError";

  /**
   * Reports a key whose length the cipher does not accept.
   *
   * @param message The key's name and its length.
   */
  constructor(message: string) {
    super("invalid_option", message);
    this.name = "InvalidKeySizeError";
  }
}

/** No handler is registered for the URN of a message. */
export class UnknownUrnError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "UnknownUrnError";

  /** The URN without a handler. */
  readonly urn: string;

  /**
   * Reports that no handler is registered for a URN.
   *
   * @param urn The URN without a handler.
   * @param queue The queue that the message was received from.
   */
  constructor(urn: string, queue: string) {
    super("unknown_urn", `Cannot handle a message from '${queue}': no handler for '${urn}'`);
    this.name = "UnknownUrnError";
    this.urn = urn;
  }
}

/**
 * Throw it from a handler when a retry cannot succeed. The message is dead-lettered (or dropped)
 * immediately.
 */
export class NonRetriableError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "NonRetriableError";

  /**
   * Throw it from a handler when a retry cannot succeed. The worker skips the remaining attempts
   * and dead-letters the message. Without the client's option `deadLetter`, most brokers drop it.
   *
   * @param message Why another attempt cannot succeed.
   * @param options `cause`: the underlying error.
   */
  constructor(message: string, options?: ErrorOptions) {
    super("non_retriable", message, options);
    this.name = "NonRetriableError";
  }
}

/** Validates the delay of a `RetryAfterError` or `DeferError`. `action` follows "Cannot". */
function checkDelay(action: string, delayMs: unknown): void {
  if (typeof delayMs === "number" && delayMs >= 0 && delayMs < Infinity) {
    if (!looksLikeTimestamp(delayMs)) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot ${action} ${delayMs} ms: that is a timestamp, and would wait for decades; pass ` +
        "Math.max(0, timestamp - Date.now())",
    );
  }
  const problem = typeof delayMs === "number"
    ? `${delayMs} ms: the delay must be a finite number of at least 0`
    : `${describeNonNumber(delayMs)}: the delay must be a number of milliseconds`;
  // A string is often a header's value, and `Number(header)` would wait 1,000 times too briefly.
  const hint = typeof delayMs === "string" ? " (a Retry-After header is in seconds)" : "";
  throw new BabelQueueError("invalid_option", `Cannot ${action} ${problem}${hint}`);
}

function describeNonNumber(value: unknown): string {
  if (typeof value === "string") return `the string '${truncateText(value, MAX_NAME_LENGTH)}'`;
  if (value === undefined || value === null) return String(value);
  if (value instanceof Date) return "a Date";
  return typeof value === "object" ? "an object" : `a ${typeof value}`;
}

/**
 * Throw it from a handler to set the delay before the next attempt. It counts as a failed attempt.
 */
export class RetryAfterError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "RetryAfterError";

  /** The wait before the next attempt, in milliseconds. */
  readonly delayMs: number;

  /**
   * Throw it from a handler to retry this message after `delayMs`, instead of the usual backoff.
   * It uses an attempt, so no retry follows the last one. To wait without failing, throw
   * {@linkcode DeferError}.
   *
   * If the broker cannot delay messages, a wait over `retry.maxLocalDelayMs` (30 s) needs the
   * client's `companion` option. Without it, Kafka ignores `delayMs` and uses its retry tiers.
   *
   * @param delayMs The wait before the next attempt, in milliseconds, 0 or more.
   * @param message Why this attempt failed.
   * @param options `cause`: the underlying error.
   * @throws {BabelQueueError} `invalid_option` when `delayMs` is not a number, negative or not
   *   finite.
   */
  constructor(delayMs: number, message: string = "retry later", options?: ErrorOptions) {
    super("retry_after", message, options);
    this.name = "RetryAfterError";
    checkDelay("retry after", delayMs);
    this.delayMs = delayMs;
  }
}

/**
 * Throw it from a handler or a plugin to postpone a message without failing it. The worker
 * requeues the message, without using an attempt if the broker allows that.
 */
export class DeferError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "DeferError";

  /** The wait before the next delivery, in milliseconds. */
  readonly delayMs: number;

  /**
   * Throw it from a handler or a plugin to postpone this message by `delayMs`. It uses no attempt,
   * except on SQS and Service Bus, which count every delivery. It can repeat forever, so your code
   * must decide when to give up.
   *
   * If the broker cannot delay messages, a wait over `retry.maxLocalDelayMs` (30 s) needs the
   * client's `companion` option. Without it, Kafka ignores `delayMs` and uses its retry tiers.
   *
   * @param delayMs The wait before the next delivery, 0 or more. It is a duration, not a timestamp.
   * @param message Why the message cannot be handled now.
   * @param options `cause`: the underlying error.
   * @throws {BabelQueueError} `invalid_option` when `delayMs` is not a number, negative or not
   *   finite.
   */
  constructor(delayMs: number, message: string = "not now", options?: ErrorOptions) {
    super("deferred", message, options);
    this.name = "DeferError";
    checkDelay("defer for", delayMs);
    this.delayMs = delayMs;
  }
}

/**
 * Throw it from a handler or a plugin when a dependency is down, such as a database or a key
 * service. The worker keeps the message, backs off and runs it again, without using an attempt.
 *
 * Do not throw it for a failure that affects only this message, because the queue waits until the
 * message succeeds.
 */
export class DependencyError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "DependencyError";

  /**
   * Throw it from a handler or a plugin when a service that every message needs is down. The
   * worker keeps the message, backs off and runs it again, without using an attempt.
   *
   * Do not throw it for a fault of one message, which would never be dead-lettered and would keep
   * occupying a handler slot.
   *
   * @param message Which dependency failed, and how.
   * @param options `cause`: the error of the dependency.
   */
  constructor(message: string, options?: ErrorOptions) {
    super("dependency", message, options);
    this.name = "DependencyError";
  }
}

/**
 * The broker may or may not have stored the message. It was sent, but the connection closed or the
 * deadline passed before the broker confirmed it. Publishing it again can create a duplicate.
 */
export class PublishUncertainError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "PublishUncertainError";

  /**
   * Reports a message that was sent but not confirmed, so publishing it again can duplicate it.
   *
   * @param message What was being published, its target, and why no confirmation arrived.
   * @param options `cause`: the underlying error.
   */
  constructor(message: string, options?: ErrorOptions) {
    super("publish_uncertain", message, options);
    this.name = "PublishUncertainError";
  }
}

/** One message's result in a failed `publishMany`. `uncertain` means sent but not confirmed. */
export type PublishResult =
  | { readonly status: "confirmed"; readonly id: string }
  | { readonly status: "failed" | "uncertain"; readonly id: string; readonly error: Error };

/**
 * Some messages of a `publishMany` were not confirmed. `results` has the result of each message.
 * Publishing the whole batch again would duplicate the confirmed ones.
 */
export class PublishManyError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "PublishManyError";

  /** One result for each message, in the order given. */
  readonly results: readonly PublishResult[];

  /**
   * Reports that some messages of a `publishMany` were not confirmed.
   *
   * @param results One result for each message, in the order given.
   */
  constructor(results: readonly PublishResult[]) {
    const unconfirmed = results.filter((result) => result.status !== "confirmed");
    const firstFailure = unconfirmed[0];
    super(
      "publish_failed",
      `Cannot publish ${unconfirmed.length} of ${results.length} messages; first error: ${
        firstFailure && "error" in firstFailure ? firstFailure.error.message : "none"
      }`,
      firstFailure && "error" in firstFailure ? { cause: firstFailure.error } : undefined,
    );
    this.name = "PublishManyError";
    this.results = results;
  }
}

/**
 * Thrown by a transport that cannot write the copy of a message that is to be retried, or its dead
 * letter. The original is acknowledged only after that write, so the delivery is still unsettled.
 */
export class SettleWriteError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "SettleWriteError";

  /** True if the message is too large for the broker or queue, so this write can never succeed. */
  readonly tooLarge: boolean;

  /**
   * Throw it from a transport that cannot write a retry's copy or a dead letter. Leave the delivery
   * unsettled.
   *
   * @param message What could not be written, and to which destination.
   * @param options `tooLarge` (default false) and `cause`.
   */
  constructor(message: string, options?: ErrorOptions & { readonly tooLarge?: boolean }) {
    super("settle_write_failed", message, options);
    this.name = "SettleWriteError";
    this.tooLarge = options?.tooLarge ?? false;
  }
}

/**
 * Thrown by a transport that cannot reach or use its broker. `fatal` means that a retry cannot
 * succeed, for example because the credentials are wrong.
 */
export class ConnectionError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "ConnectionError";

  /** True when a retry cannot succeed. */
  readonly fatal: boolean;

  /**
   * Throw it from a transport that cannot reach or use its broker. Set `fatal` if a retry cannot
   * succeed.
   *
   * @param message What could not be reached or used, and why.
   * @param options `fatal` (default false) and `cause`.
   */
  constructor(message: string, options?: ErrorOptions & { readonly fatal?: boolean }) {
    super("connection", message, options);
    this.name = "ConnectionError";
    this.fatal = options?.fatal ?? false;
  }
}

/**
 * A handler timed out. The delivery counts as failed, unless its job was cancelled. The timeout is
 * a timer, so a handler that blocks the event loop past it and then returns can still succeed.
 */
export class HandlerTimeoutError extends BabelQueueError {
  /** @internal */
  static override readonly bqName: string = "HandlerTimeoutError";

  /**
   * Reports that a handler ran past its timeout.
   *
   * @param urn The URN of the message.
   * @param timeoutMs The timeout that expired, in milliseconds.
   */
  constructor(urn: string, timeoutMs: number) {
    super("handler_timeout", `Cannot finish the handler of '${urn}': it ran past ${timeoutMs} ms`);
    this.name = "HandlerTimeoutError";
  }
}

/**
 * Builds the `dead_letter` block: the envelope field that records why and when a message was
 * dead-lettered. Contract: C101–C108.
 *
 * @module
 */

import { clampAttempts } from "./attempts.ts";
import { systemClock } from "./clock.ts";
import { BabelQueueError } from "./errors.ts";
import { isObject } from "./fold.ts";
import { failureTextOf, typeNameOf } from "./thrown.ts";
import { SOURCE_LANG } from "./contract.ts";
import type { DeadLetter, IncomingEnvelope } from "./envelope.ts";

/**
 * Input of {@linkcode deadLetterBlock}.
 */
export interface DeadLetterOptions {
  /** Why the message is dead-lettered: `failed`, `unknown_urn` or `poison`. */
  readonly reason: string;
  /** The thrown value, or null if nothing was thrown. */
  readonly error: unknown;
  /** The queue that the message came from. */
  readonly originalQueue: string;
  /** The number of deliveries so far. */
  readonly attempts: number;
  /** The current time, in Unix milliseconds. */
  readonly failedAtMs: number;
}

/** Options of {@linkcode annotate}. */
export interface AnnotateOptions {
  /**
   * The number of deliveries so far.
   *
   * @default {the envelope's own `attempts`, else 0}
   */
  readonly attempts?: number;
  /**
   * The last error's message.
   *
   * @default {null}
   */
  readonly error?: string | null;
  /**
   * The name of the last error's type.
   *
   * @default {null}
   */
  readonly exception?: string | null;
  /**
   * When the message was dead-lettered, in Unix milliseconds.
   *
   * @default {now}
   */
  readonly failedAtMs?: number;
}

/**
 * Returns a copy of an envelope with a `dead_letter` block as its last field, replacing any
 * existing block. All other fields stay the same, including the top-level `attempts`.
 *
 * @param envelope The envelope, which is not modified.
 * @param reason Why the message is dead-lettered: `failed`, `unknown_urn` or `poison`.
 * @param originalQueue The queue that the message came from.
 * @param options The remaining fields of the block.
 * @returns A shallow copy of the envelope, with the new block.
 * @throws {BabelQueueError} `invalid_envelope` when the envelope is not an object.
 *
 * @example Annotate an exhausted message
 * ```ts
 * import { annotate, EnvelopeCodec } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const envelope = EnvelopeCodec.make("urn:babel:orders:created", { id: 7 });
 * const record = annotate(envelope, "failed", "orders", { attempts: 3, error: "no stock" });
 * assert.equal(record.dead_letter.attempts, 3);
 * assert.equal(record.dead_letter.original_queue, "orders");
 * ```
 */
// Contract: C105–C107.
export function annotate<E extends IncomingEnvelope>(
  envelope: E,
  reason: string,
  originalQueue: string,
  options: AnnotateOptions = {},
): Omit<E, "dead_letter"> & { readonly dead_letter: DeadLetter } {
  if (!isObject(envelope)) {
    throw new BabelQueueError(
      "invalid_envelope",
      "Cannot annotate an envelope: it is not an object",
    );
  }
  const { dead_letter: _, ...otherFields } = envelope;
  const envelopeAttempts = envelope["attempts"];
  const dead_letter = createDeadLetterBlock({
    reason,
    error: describeOrNull(options.error),
    exception: describeOrNull(options.exception),
    originalQueue,
    attempts: options.attempts ?? (typeof envelopeAttempts === "number" ? envelopeAttempts : 0),
    failedAtMs: options.failedAtMs ?? systemClock.now(),
  });
  return { ...otherFields, dead_letter } as Omit<E, "dead_letter"> & {
    readonly dead_letter: DeadLetter;
  };
}

/**
 * Creates the `dead_letter` block for a failed message. It accepts any thrown value and never
 * throws. Unpaired surrogates become U+FFFD, so that the block can be encoded as UTF-8.
 *
 * @param options What happened to the message.
 * @returns The block. Its `error` and `exception` are null only if `options.error` is null.
 */
// Contract: C101, C102, C108.
export function deadLetterBlock(options: DeadLetterOptions): DeadLetter {
  const { error } = options;
  return createDeadLetterBlock({
    ...options,
    error: error === null ? null : failureTextOf(error),
    exception: error === null ? null : typeNameOf(error),
  });
}

/** Returns a string unchanged, and null if nullish. Describes any other value, such as an error. */
function describeOrNull(value: unknown): string | null {
  return value === undefined || value === null ? null : failureTextOf(value);
}

/** The contents of a block, with the error already converted to text. */
interface BlockFields extends Omit<DeadLetterOptions, "error"> {
  readonly error: string | null;
  readonly exception: string | null;
}

/** Builds a block in the wire's field order. Unpaired surrogates become U+FFFD. Contract: C101. */
export function createDeadLetterBlock(fields: BlockFields): DeadLetter {
  return {
    reason: fields.reason,
    error: fields.error?.toWellFormed() ?? null,
    exception: fields.exception?.toWellFormed() ?? null,
    failed_at: fields.failedAtMs,
    original_queue: fields.originalQueue.toWellFormed(),
    attempts: clampAttempts(fields.attempts),
    lang: SOURCE_LANG,
  };
}

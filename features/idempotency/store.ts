/**
 * The interfaces of an idempotency store, and the rules for turning a message's id into its key.
 *
 * A _mark_ records that a message has been handled. A _claim_ is an expiring lock that one delivery
 * holds on the message while its handler runs.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { toHex } from "../../core/hex.ts";
import { versionIn } from "../../internal/util/message_version.ts";

/** A value, or a promise of it. */
export type MaybePromise<T> = T | Promise<T>;

/** Records which messages have been handled, as the cross-language contract defines it. */
// A store has `seen`, `remember` and `forget`. Contract: C207.
export interface Store {
  /**
   * Returns true if a message has been handled. A claim does not count.
   *
   * @param id The message's `meta.id`.
   */
  seen(id: string): MaybePromise<boolean>;
  /**
   * Marks a message as handled, even while another worker has claimed it.
   *
   * @param id The message's `meta.id`.
   * @param ttlMs How long the mark is kept, in milliseconds; 0 or undefined means forever.
   * @param consumer A nine-digit number that identifies the URN, queue and consumer group that
   *   handled the message. Keep it with the mark, and return it from `claim`. A mark without one
   *   counts for every consumer.
   */
  remember(id: string, ttlMs?: number, consumer?: number): MaybePromise<void>;
  /**
   * Removes the mark and the claim, so that the next delivery is handled. In the built-in stores,
   * this also covers the versions of a cancelable message or a job, but on Redis only the last 100.
   * For an older version, or with your own store, pass `<id>@<meta.bq_version>`.
   *
   * @param id The message's `meta.id`.
   */
  forget(id: string): MaybePromise<void>;
}

/** The result of a {@linkcode ClaimingStore.claim}. */
export type ClaimResult =
  /** The caller holds the claim until its lease expires. */
  | { readonly kind: "claimed" }
  /** The message has already been handled, by `consumer` if its mark names one. */
  | { readonly kind: "done"; readonly consumer?: number }
  /** Another delivery holds the claim, which expires in `forMs` unless it is extended. */
  | { readonly kind: "inProgress"; readonly forMs: number };

/**
 * A store that also ensures that only one delivery of a message is handled at a time. Each method
 * must be atomic. Keep the `consumer` that `remember` receives and return it from `claim`, or
 * another consumer's messages are skipped as duplicates.
 */
// Claim before the handler, release on failure, and wait for another's claim. Contract: C216.
export interface ClaimingStore extends Store {
  /**
   * Claims a message, unless it has been handled or another delivery holds the claim.
   *
   * @param id The message's `meta.id`.
   * @param token A unique value that identifies this claim.
   * @param leaseMs How long the claim lasts, in milliseconds.
   */
  claim(id: string, token: string, leaseMs: number): MaybePromise<ClaimResult>;
  /**
   * Extends a claim. It does nothing if the claim has been lost.
   *
   * @param id The message's `meta.id`.
   * @param token The claim's token.
   * @param leaseMs How long the claim lasts from now, in milliseconds.
   * @returns True if the claim was still valid.
   */
  extend(id: string, token: string, leaseMs: number): MaybePromise<boolean>;
  /**
   * Releases a claim. It does nothing if the claim has been lost.
   *
   * @param id The message's `meta.id`.
   * @param token The claim's token.
   */
  release(id: string, token: string): MaybePromise<void>;
}

/** Returns the result of a claim that found a mark. */
export function doneBy(consumer: number | undefined): ClaimResult {
  return consumer === undefined ? { kind: "done" } : { kind: "done", consumer };
}

/** Only a string that is not blank can identify a message. Contract: C209. */
export function isUsableId(id: unknown): id is string {
  return typeof id === "string" && !isBlank(id);
}

/** Returns a message's key in a store: its id, or `<id>@<version>` if `meta` has a version. */
export function keyOfMessage(id: string, meta: unknown): string {
  const version = versionIn(meta);
  return version === undefined ? id : `${id}@${version}`;
}

/**
 * Returns the id in the form that a store writes. That is a SHA-256 digest if the id exceeds
 * `maxBytes` of UTF-8, or if it contains a NUL or a lone surrogate, which a store may not preserve.
 */
export async function storedId(id: string, maxBytes: number): Promise<string> {
  if (id.isWellFormed() && !id.includes("\0")) {
    // A UTF-16 code unit takes at most three bytes in UTF-8, so most ids need not be encoded.
    if (id.length * 3 <= maxBytes || new TextEncoder().encode(id).length <= maxBytes) return id;
  }
  const codeUnits = Uint16Array.from({ length: id.length }, (_, index) => id.charCodeAt(index));
  const digest = await crypto.subtle.digest("SHA-256", codeUnits);
  return `sha256:${toHex(digest)}`;
}

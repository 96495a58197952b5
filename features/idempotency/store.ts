/**
 * The interface of a store of handled ids.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { toHex } from "../../core/hex.ts";
import { versionIn } from "../../internal/util/message_version.ts";

/** A value, or a promise of it. */
export type MaybePromise<T> = T | Promise<T>;

/** Records which messages have been handled. This is the contract's interface. */
// Contract: C207.
export interface Store {
  /**
   * Returns true if a message has been handled. A claim does not count.
   *
   * @param id `meta.id`.
   */
  seen(id: string): MaybePromise<boolean>;
  /**
   * Marks a message as handled, even while another worker has claimed it.
   *
   * @param id `meta.id`.
   * @param ttlMs How long the mark is kept, in milliseconds; 0 or undefined = forever.
   */
  remember(id: string, ttlMs?: number): MaybePromise<void>;
  /**
   * Removes the mark and the claim, so that the next delivery is handled.
   *
   * @param id `meta.id`.
   */
  forget(id: string): MaybePromise<void>;
}

/** The result of a {@linkcode ClaimingStore.claim}. */
export type ClaimResult =
  /** The message is the caller's until the lease ends. */
  | { readonly kind: "claimed" }
  /** It has been handled. */
  | { readonly kind: "done" }
  /** Another delivery of it is being handled; its claim ends in `forMs` unless it is extended. */
  | { readonly kind: "inProgress"; readonly forMs: number };

/**
 * A store that also ensures that only one delivery of a message is handled at a time. Each method
 * is atomic.
 */
// Contract: C216.
export interface ClaimingStore extends Store {
  /**
   * Claims a message.
   *
   * @param id `meta.id`.
   * @param token A unique id of the claim.
   * @param leaseMs How long the claim lasts, in milliseconds.
   */
  claim(id: string, token: string, leaseMs: number): MaybePromise<ClaimResult>;
  /**
   * Extends a claim. It does nothing if the claim has been lost.
   *
   * @param id `meta.id`.
   * @param token The claim.
   * @param leaseMs How long it lasts from now on, in milliseconds.
   * @returns True if the claim was still valid.
   */
  extend(id: string, token: string, leaseMs: number): MaybePromise<boolean>;
  /**
   * Releases a claim. It does nothing if the claim has been lost.
   *
   * @param id `meta.id`.
   * @param token The claim.
   */
  release(id: string, token: string): MaybePromise<void>;
}

/**
 * Tells if this id can identify a message. Contract: C209.
 *
 * @param id `meta.id`, of whatever type.
 */
export function isUsableId(id: unknown): id is string {
  return typeof id === "string" && !isBlank(id);
}

/** Returns the key of a message in a store. Each version of a cancelable message has its own. */
export function keyOfMessage(id: string, meta: unknown): string {
  const version = versionIn(meta);
  return version === undefined ? id : `${id}@${version}`;
}

/**
 * The id as a store writes it: itself, or a digest where it is too long or no text that a store keeps
 * apart from others, such as half of a surrogate pair.
 *
 * @param id `meta.id`.
 * @param maxBytes Most bytes of UTF-8 that the store takes.
 */
export async function storedId(id: string, maxBytes: number): Promise<string> {
  if (id.isWellFormed() && !id.includes("\0")) {
    // No character has more than three bytes a code unit, so most ids need not be encoded.
    if (id.length * 3 <= maxBytes || new TextEncoder().encode(id).length <= maxBytes) return id;
  }
  const units = Uint16Array.from({ length: id.length }, (_, index) => id.charCodeAt(index));
  const digest = await crypto.subtle.digest("SHA-256", units);
  return `sha256:${toHex(digest)}`;
}

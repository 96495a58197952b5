/**
 * The internal function `book` of the built-in rate limit stores, which decides on several messages
 * under several limits in one atomic step. A _window_ holds the starts and the pause of one name,
 * exactly as `take` and `pause` keep them.
 *
 * A program that wraps or replaces a store's `take` expects every start to pass through its own
 * function. So `book` is a property of `take`, not of the store, and such a store does not have it.
 *
 * @module
 */

import type { PausedGrant, RateLimitStore } from "./rate_limit_store.ts";

/** A window and its limit. `name` is the one that `take` and `pause` are given. */
export interface BookingWindow {
  readonly name: string;
  readonly max: number;
  readonly perMs: number;
  /** Whether `name` contains a message's key. If omitted, a store guesses that from the name. */
  readonly isKeyed?: boolean | undefined;
}

/** What a message needs from one window. */
export interface BookingCharge {
  /** An index into `Booking.windows`. A message names each window at most once. */
  readonly window: number;
  /** The number of starts. With 0, the window is a _guard_: it refuses only while it is paused. */
  readonly cost: number;
}

/** A message, which is counted in all its windows or in none. */
export interface BookingMessage {
  /** The first of these whose window is paused, or has no room for the cost, refuses the message. */
  readonly charges: readonly BookingCharge[];
  /**
   * If true, it only checks for room. Later messages of this booking still cannot use that room.
   */
  readonly onlyLooks: boolean;
  /** Indexes of earlier messages. If any is refused, this one gets the first such refusal. */
  readonly follows: readonly number[];
}

/** The messages are decided in their order. A refusal does not stop the later ones. */
export interface Booking {
  /** At least one window, all with distinct names. It is fine if no message refers to a window. */
  readonly windows: readonly BookingWindow[];
  readonly messages: readonly BookingMessage[];
}

/** Why a message was not counted. */
export interface BookingRefusal {
  /** An index into `Booking.windows`. */
  readonly window: number;
  /**
   * The time until the window's pause is over and the cost fits, given the messages counted so far.
   * It is 0 if only messages with `onlyLooks` are in the way, or after a lost race in SQL. A cost
   * above `max` waits for an empty window.
   */
  readonly waitMs: number;
}

/** What a `take` of no starts would answer. */
export type WindowState = Omit<PausedGrant, "taken">;

export interface BookingResult {
  /** For each message, its refusal, or undefined if it may start. */
  readonly refusals: readonly (BookingRefusal | undefined)[];
  /** For each window, its state after the booking. */
  readonly states: readonly WindowState[];
}

/**
 * Resolves to undefined, with nothing counted, if the store cannot book, for example because its
 * keys are on different servers. The caller then uses `take` from there on.
 */
export type Book = (booking: Booking, signal?: AbortSignal) => Promise<BookingResult | undefined>;

type Take = RateLimitStore["take"];

interface BookingTake extends Take {
  readonly book?: Book;
  /** The function that `book` belongs to. A proxy of that function has both properties too. */
  readonly original?: Take;
}

/** Adds `book` to the function `take`, or replaces it, and returns `take`. */
export function withBook(take: Take, book: Book): Take {
  return Object.assign(take, { book, original: take });
}

/** Returns a store's `book`, or undefined for a custom store. */
export function bookOf({ take }: { readonly take: BookingTake }): Book | undefined {
  return (take.original ?? take) === take ? take.book : undefined;
}

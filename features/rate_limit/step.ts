/**
 * The code that the built-in rate limit stores share. It validates `take` and `pause`, and
 * turns both into a _step_, the one atomic operation that each store implements. A _start_ is
 * permission for one message to begin; `window.ts` explains how starts are counted.
 *
 * @module
 */

import { storedId } from "../idempotency/store.ts";
import type {
  Booking,
  BookingResult,
  BookingStore,
  BookingWindow,
} from "../../runtime/api/booking.ts";
import type { RateLimitGrant, RateLimitStore } from "../../runtime/api/rate_limit_store.ts";
import { integer, refuseOption } from "../../internal/util/option_checks.ts";

/**
 * Maximum size of a limit's name. A longer name is stored as its SHA-256 digest, and so is one that
 * a store may not preserve (see `storedId`).
 */
export const MAX_NAME_BYTES = 255;
/**
 * A limit stores about this many entries at most, each a group of starts that expire together. If
 * `max` is larger, start times are rounded up, so a start counts up to 0.1 % of `perMs` longer.
 */
const MAX_ENTRIES = 1_000;
/** Periods and pauses are capped at this (over 300 years), so that times stay exact integers. */
const MAX_SPAN_MS = 1e13;

/** One atomic update of a limit's window. Every member is an integer. */
export interface Step {
  /** The number of starts requested. */
  readonly count: number;
  /** The limit: at most `max` starts in any period of `perMs`. */
  readonly max: number;
  readonly perMs: number;
  /** Start times are rounded up to a multiple of this. Starts at the same time share an entry. */
  readonly grainMs: number;
  /** How long to grant nothing, from now; 0 for no pause. */
  readonly pauseMs: number;
  /** The fewest starts that are worth granting: `count` for a whole grant, and otherwise 1. */
  readonly minCount: number;
}

/** Applies a step to the window that is stored under `name`. */
export type ApplyStep<Signal = AbortSignal | undefined> = (
  name: string,
  step: Step,
  signal: Signal,
) => Promise<RateLimitGrant>;

/** A booking whose windows have their stored names. */
export interface BookingStep extends Booking {
  readonly windows: readonly (BookingWindow & Pick<Step, "grainMs">)[];
}

/** Applies a booking atomically. Resolves to undefined if the store cannot. */
export type ApplyBooking<Signal = AbortSignal | undefined> = (
  booking: BookingStep,
  signal: Signal,
) => Promise<BookingResult | undefined>;

/** Creates a store from its operations. */
export function createStore(
  applyStep: ApplyStep,
  applyBooking?: ApplyBooking,
): Required<RateLimitStore> {
  const store: Required<BookingStore> = {
    async book({ windows, messages }, signal) {
      // A copy with its own `take` expects every start to pass through that.
      if (this.take !== take) return undefined;
      const stored = await Promise.all(windows.map(async ({ name, max, perMs }) => (
        { name: await toStoreKey(name), ...toStoredLimit(max, perMs) }
      )));
      signal?.throwIfAborted();
      return await applyBooking?.({ windows: stored, messages }, signal);
    },
    async take(name, { count, max, perMs: requestedPerMs, whole, signal }) {
      integer(0)("count", count);
      integer(1)("max", max);
      integer(1)("perMs", requestedPerMs);
      const { perMs, grainMs } = toStoredLimit(max, requestedPerMs);
      const key = await toStoreKey(name);
      signal?.throwIfAborted();
      const minCount = whole ? count : 1;
      return await applyStep(key, { count, max, perMs, grainMs, pauseMs: 0, minCount }, signal);
    },
    async pause(name, forMs) {
      if (typeof forMs !== "number" || !(forMs >= 0)) {
        refuseOption("forMs", forMs, "a number of at least 0");
      }
      const pauseMs = Math.min(Math.ceil(forMs), MAX_SPAN_MS);
      // A pause requests no starts, so `max`, `perMs` and `grainMs` are only placeholders.
      const step = { count: 0, max: 1, perMs: 1, grainMs: 1, pauseMs, minCount: 1 };
      await applyStep(await toStoreKey(name), step, undefined);
    },
  };
  const { take } = store;
  return store;
}

function toStoredLimit(
  max: number,
  requestedPerMs: number,
): Pick<Step, "max" | "perMs" | "grainMs"> {
  const perMs = Math.min(requestedPerMs, MAX_SPAN_MS);
  return { max, perMs, grainMs: max > MAX_ENTRIES ? Math.ceil(perMs / MAX_ENTRIES) : 1 };
}

function toStoreKey(name: string): Promise<string> {
  if (typeof name !== "string") refuseOption("name", name, "a string");
  // Always hash a name that looks like a digest, so that it cannot collide with a real digest.
  return storedId(name, name.startsWith("sha256:") ? 0 : MAX_NAME_BYTES);
}

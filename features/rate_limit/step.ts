/**
 * The code that the built-in rate limit stores share. It turns `book`, `take` and `pause` into a
 * _step_, the one atomic operation that each store implements. A _start_ is permission for one
 * message to begin; `window.ts` explains how starts are counted.
 *
 * @module
 */

import { storedId } from "../idempotency/store.ts";
import {
  type BookingCharge,
  type BookingMessage,
  type BookingResult,
  type BookingWindow,
  withBook,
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

/** A window under its stored name. */
export interface StepWindow extends BookingWindow {
  /** Start times are rounded up to a multiple of this. Starts at the same time share an entry. */
  readonly grainMs: number;
}

interface StepMessage extends BookingMessage {
  /** If `cost` fits, a charge with `upTo` takes as many starts as fit, up to that number. */
  readonly charges: readonly (BookingCharge & { readonly upTo?: number })[];
}

/** One atomic update of some windows: a `Booking`, or a pause. Every number is an integer. */
export interface Step {
  readonly windows: readonly StepWindow[];
  readonly messages: readonly StepMessage[];
  /** How long the windows grant nothing, from now; 0 for no pause. */
  readonly pauseMs: number;
}

/** If the step has one window, its state's `taken` is the number of starts that were added. */
export interface StepResult extends BookingResult {
  readonly states: readonly RateLimitGrant[];
}

export type ApplyStep<Signal = AbortSignal | undefined> = (
  step: Step,
  signal: Signal,
) => Promise<StepResult>;

export function createStore(applyStep: ApplyStep): Required<RateLimitStore> {
  const apply = async (
    limits: readonly BookingWindow[],
    { messages = [], pauseMs = 0 }: Partial<Step>,
    signal?: AbortSignal,
  ): Promise<StepResult> => {
    const windows = await Promise.all(limits.map(toStepWindow));
    signal?.throwIfAborted();
    return await applyStep({ windows, messages, pauseMs }, signal);
  };
  const take: RateLimitStore["take"] = async (name, { count, max, perMs, whole, signal }) => {
    integer(0)("count", count);
    const charges = [{ window: 0, cost: whole ? count : 1, upTo: count }];
    const messages = count > 0 ? [{ charges, onlyLooks: false, follows: [] }] : [];
    return (await apply([{ name, max, perMs }], { messages }, signal)).states[0]!;
  };
  return {
    take: withBook(take, ({ windows, messages }, signal) => apply(windows, { messages }, signal)),
    async pause(name, forMs) {
      if (typeof forMs !== "number" || !(forMs >= 0)) {
        refuseOption("forMs", forMs, "a number of at least 0");
      }
      const pauseMs = Math.min(Math.ceil(forMs), MAX_SPAN_MS);
      // A pause requests no starts, so `max` and `perMs` are only placeholders.
      await apply([{ name, max: 1, perMs: 1 }], { pauseMs });
    },
  };
}

async function toStepWindow(window: BookingWindow): Promise<StepWindow> {
  const { name, max, isKeyed } = window;
  integer(1)("max", max);
  integer(1)("perMs", window.perMs);
  const perMs = Math.min(window.perMs, MAX_SPAN_MS);
  const grainMs = max > MAX_ENTRIES ? Math.ceil(perMs / MAX_ENTRIES) : 1;
  return { name: await toStoreKey(name), max, perMs, grainMs, isKeyed };
}

function toStoreKey(name: string): Promise<string> {
  if (typeof name !== "string") refuseOption("name", name, "a string");
  // Always hash a name that looks like a digest, so that it cannot collide with a real digest.
  return storedId(name, name.startsWith("sha256:") ? 0 : MAX_NAME_BYTES);
}

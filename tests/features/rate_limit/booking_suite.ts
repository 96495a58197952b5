/**
 * The tests of `book` (`runtime/api/booking.ts`) that every built-in rate limit store must pass.
 *
 * A booking counts each message in all its _windows_ or in none. A _charge_ is the cost of one
 * message in one window, and a charge of 0 is a _guard_, which refuses only during a pause.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { RateLimitStore } from "@bq/core/rate-limit";
import {
  type BookingMessage,
  type BookingResult,
  type BookingWindow,
  bookOf,
} from "../../../runtime/api/booking.ts";

export const HOUR_MS = 3_600_000;

/** Returns a window whose period is `hours` long. */
export function windowOf(name: string, max: number, hours: number = 1): BookingWindow {
  return { name, max, perMs: hours * HOUR_MS };
}

/** Returns a message. `costs` maps a window's index to the cost in that window. */
export function messageOf(
  costs: Readonly<Record<number, number>>,
  overrides: Partial<BookingMessage> = {},
): BookingMessage {
  const charges = Object.entries(costs).map(([window, cost]) => ({ window: Number(window), cost }));
  return { charges, onlyLooks: false, follows: [], ...overrides };
}

/** Books the messages, and asserts that the store does not decline. */
export async function book(
  store: RateLimitStore,
  windows: readonly BookingWindow[],
  messages: readonly BookingMessage[],
): Promise<BookingResult> {
  const result = await bookOf(store)!({ windows, messages });
  assert.ok(result, "the store declined the booking");
  return result;
}

/** Returns the starts that are left in each window, as `take` reports them. */
export function startsLeft(
  store: RateLimitStore,
  windows: readonly BookingWindow[],
): Promise<number[]> {
  return Promise.all(
    windows.map(async ({ name, max, perMs }) =>
      (await store.take(name, { count: 0, max, perMs })).left
    ),
  );
}

/** Rounds the waits to hours, because they shrink as real time passes. */
function outcomesOf({ refusals }: BookingResult): unknown[] {
  return refusals.map((refusal) =>
    refusal ? { window: refusal.window, waitHours: Math.round(refusal.waitMs / HOUR_MS) } : "starts"
  );
}

/** Each test gets an empty store. No test needs a period to end. */
export const BOOKING_CASES: Readonly<Record<string, (store: RateLimitStore) => Promise<void>>> = {
  async "book() counts a message in all its windows or in none"(store) {
    const windows = [windowOf("total", 3), windowOf("ann", 1, 2), windowOf("bob", 5, 2)];
    const [ann, bob] = [messageOf({ 0: 1, 1: 1 }), messageOf({ 0: 1, 2: 1 })];

    const result = await book(store, windows, [ann, ann, bob, bob, bob]);

    assert.deepEqual(outcomesOf(result), [
      "starts",
      { window: 1, waitHours: 2 },
      "starts",
      "starts",
      { window: 0, waitHours: 1 },
    ]);
    assert.deepEqual(result.states.map(({ left }) => left), [0, 0, 3]);
    assert.deepEqual(result.states.map(({ waitMs }) => Math.round(waitMs / HOUR_MS)), [1, 2, 0]);
    assert.deepEqual(await startsLeft(store, windows), [0, 0, 3]);
  },

  async "book() waits for as many entries as a cost needs, and lets a cheaper message pass"(store) {
    for (const hours of [1, 2, 3]) {
      await store.take("tokens", { count: 3, max: 10, perMs: hours * HOUR_MS });
    }
    const messages = [4, 5, 11, 1].map((cost) => messageOf({ 0: cost }));

    const result = await book(store, [windowOf("tokens", 10, 4)], messages);

    // One token is free, and three more become free each hour. 11 never fit, and wait for all.
    assert.deepEqual(outcomesOf(result), [
      { window: 0, waitHours: 1 },
      { window: 0, waitHours: 2 },
      { window: 0, waitHours: 3 },
      "starts",
    ]);
  },

  async "book() stores nothing for a look, but keeps its room from later messages"(store) {
    const windows = [windowOf("tokens", 10)];
    const look = messageOf({ 0: 6 }, { onlyLooks: true });
    assert.deepEqual(outcomesOf(await book(store, windows, [look])), ["starts"]);

    const result = await book(store, windows, [look, messageOf({ 0: 5 }), messageOf({ 0: 4 })]);

    assert.deepEqual(result.refusals, [undefined, { window: 0, waitMs: 0 }, undefined]);
    assert.deepEqual(await startsLeft(store, windows), [6]);
  },

  async "book() gives a message the refusal of one that it follows"(store) {
    const windows = [windowOf("full", 1), windowOf("free", 9)];

    const result = await book(store, windows, [
      messageOf({ 0: 1 }),
      messageOf({ 0: 1 }, { follows: [0] }),
      messageOf({ 1: 1 }, { follows: [0, 1] }),
      messageOf({ 1: 1 }, { follows: [0] }),
    ]);

    const refusal = { window: 0, waitHours: 1 };
    assert.deepEqual(outcomesOf(result), ["starts", refusal, refusal, "starts"]);
    assert.deepEqual(await startsLeft(store, windows), [0, 8]);
  },

  async "book() is refused by a paused guard or window, but not by a full guard"(store) {
    const windows = [windowOf("total", 9), windowOf("full", 1, 5), windowOf("paused", 4)];
    await book(store, windows, [messageOf({ 1: 1, 2: 1 })]);
    await store.pause!("paused", 2 * HOUR_MS);

    const result = await book(store, windows, [
      messageOf({ 0: 1, 1: 0 }),
      messageOf({ 0: 1, 2: 0 }),
      messageOf({ 0: 1, 2: 1 }),
    ]);

    const refusal = { window: 2, waitHours: 2 };
    assert.deepEqual(outcomesOf(result), ["starts", refusal, refusal]);
    const { left, unused } = result.states[2]!;
    assert.deepEqual({ left, unused }, { left: 0, unused: 3 });
    assert.deepEqual(await startsLeft(store, windows), [8, 0, 0]);
  },

  async "book() counts exactly under a huge max, and under a name that is hashed"(store) {
    const windows = [windowOf("x".repeat(300), 1e15), windowOf('é"\ud83d', 2)];

    await book(store, windows, [messageOf({ 0: 1e14 + 1, 1: 1 })]);

    assert.deepEqual(await startsLeft(store, windows), [9e14 - 1, 1]);
  },

  async "concurrent bookings exceed no limit, and count only the granted messages"(store) {
    const [total, ...keys] = [windowOf("total", 10), windowOf("ann", 3, 2), windowOf("bob", 20, 2)];

    const results = await Promise.all(
      Array.from(
        { length: 24 },
        (_, index) => book(store, [total, keys[index % 2]!], [messageOf({ 0: 1, 1: 1 })]),
      ),
    );

    const [ann, bob] = [0, 1].map((key) =>
      results.filter(({ refusals }, index) => index % 2 === key && !refusals[0]).length
    ) as [number, number];
    // The total need not fill, because in SQL a start that is about to be subtracted can refuse another.
    assert.ok(ann <= 3 && ann + bob <= 10 && bob > 0, `ann got ${ann} starts, and bob ${bob}`);
    const left = await startsLeft(store, [total, ...keys]);
    assert.deepEqual(left, [10 - ann - bob, 3 - ann, 20 - bob]);
  },

  async "book() counts nothing if its signal has aborted"(store) {
    const booking = { windows: [windowOf("total", 1)], messages: [messageOf({ 0: 1 })] };

    await assert.rejects(bookOf(store)!(booking, AbortSignal.abort(new Error("late"))), /late/);

    assert.deepEqual(await startsLeft(store, booking.windows), [1]);
  },
};

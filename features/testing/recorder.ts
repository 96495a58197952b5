/**
 * Records a client's events, so that a test can assert on them or wait for one to arrive.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { type BabelQueueEvent, describeEvent } from "../../runtime/api/events.ts";

/** The name of an event type. */
export type EventType = BabelQueueEvent["type"];

/** The event with the given type. */
export type EventOf<Type extends EventType> = Extract<BabelQueueEvent, { readonly type: Type }>;

/** Options of {@linkcode Recorder.waitFor}. */
export interface WaitForOptions {
  /**
   * Maximum wait, in milliseconds of real time.
   *
   * @default {30000}
   */
  readonly timeoutMs?: number;
}

/** Records every event. Pass it as `onEvent`. */
export interface Recorder {
  /** Appends the event to `events`, and resolves the `waitFor` calls that it matches. */
  (event: BabelQueueEvent): void;
  /** Every event so far, oldest first. */
  readonly events: readonly BabelQueueEvent[];
  /** The events of one type so far, oldest first. */
  of<Type extends EventType>(type: Type): EventOf<Type>[];
  /**
   * Waits for the first event of a type, or the first event that a predicate accepts. Events that
   * were recorded before the call count too.
   *
   * @throws {Error} on a timeout, with a list of the latest events. If the predicate throws, its
   *   error is rethrown.
   */
  waitFor<Type extends EventType>(type: Type, options?: WaitForOptions): Promise<EventOf<Type>>;
  /** Waits for the first event that a predicate accepts. */
  waitFor(
    accepts: (event: BabelQueueEvent) => boolean,
    options?: WaitForOptions,
  ): Promise<BabelQueueEvent>;
}

/**
 * Creates a recorder that collects a client's events for a test. Use its `of` method to read the
 * events of one type.
 *
 * @returns The recorder. Pass it as the `onEvent` option of a `BabelQueue`.
 *
 * @example Check what happened to a message
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { recorder } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const seen = recorder();
 * const bq = new BabelQueue(memory(), { onEvent: seen, maxAttempts: 2 });
 * bq.handle("urn:babel:orders:created", () => {
 *   throw new Error("no stock");
 * });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.consume({ waitMs: 0 });
 * await bq.close();
 *
 * assert.equal(seen.of("failed").length, 2);
 * const { deadLetterQueue } = await seen.waitFor("deadLettered");
 * assert.equal(deadLetterQueue, "default.dlq");
 * ```
 */
export function recorder(): Recorder {
  const events: BabelQueueEvent[] = [];
  /** One listener for each pending `waitFor` call. */
  const listeners: Set<(event: BabelQueueEvent) => void> = new Set();

  const record = (event: BabelQueueEvent): void => {
    events.push(event);
    for (const listener of listeners) listener(event);
  };
  const waitFor = async (
    typeOrPredicate: EventType | ((event: BabelQueueEvent) => boolean),
    { timeoutMs = 30_000 }: WaitForOptions = {},
  ): Promise<BabelQueueEvent> => {
    const isMatch = typeof typeOrPredicate === "function"
      ? typeOrPredicate
      : (event: BabelQueueEvent): boolean => event.type === typeOrPredicate;
    let match = events.find(isMatch);
    if (match !== undefined) return match;
    const stopWaiting = new AbortController();
    const listener = (event: BabelQueueEvent): void => {
      if (stopWaiting.signal.aborted) return;
      try {
        if (!isMatch(event)) return;
        match = event;
        stopWaiting.abort();
      } catch (error) {
        // The predicate threw. Only this `waitFor` call should fail, not the client that emitted
        // the event or other waiting calls, so pass the error on in the abort reason.
        stopWaiting.abort({ error });
      }
    };
    listeners.add(listener);
    await systemClock.sleep(timeoutMs, stopWaiting.signal);
    listeners.delete(listener);
    if (match !== undefined) return match;
    if (stopWaiting.signal.aborted) throw (stopWaiting.signal.reason as { error: unknown }).error;
    const eventDescription = typeof typeOrPredicate === "function"
      ? "an event that matches the predicate"
      : `an event of type '${typeOrPredicate}'`;
    const latestEvents = events.slice(-20).map((event) => `\n  ${describeEvent(event)}`).join("");
    throw new Error(
      `Cannot find ${eventDescription}: timed out after ${timeoutMs} ms. ` +
        `Latest events (${events.length} recorded in total):${latestEvents}`,
    );
  };
  const ofType = <Type extends EventType>(type: Type): EventOf<Type>[] =>
    events.filter((event): event is EventOf<Type> => event.type === type);
  return Object.assign(record, { events, of: ofType, waitFor: waitFor as Recorder["waitFor"] });
}

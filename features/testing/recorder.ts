/**
 * A recorder of events, which can wait for one.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { type BabelQueueEvent, describeEvent } from "../../runtime/api/events.ts";

/** Names of the events. */
export type EventType = BabelQueueEvent["type"];

/** The events of one type. */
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
  /** Records the event. */
  (event: BabelQueueEvent): void;
  /** Every event so far, oldest first. */
  readonly events: readonly BabelQueueEvent[];
  /** The events of one type so far, oldest first. */
  of<Type extends EventType>(type: Type): EventOf<Type>[];
  /**
   * Waits for the first event of a type, or the first one that a predicate accepts. Events that are
   * already recorded count too.
   *
   * @throws {Error} on a timeout, with a list of the events that arrived instead. An error of a
   *   predicate is rethrown.
   */
  waitFor<Type extends EventType>(type: Type, options?: WaitForOptions): Promise<EventOf<Type>>;
  /** Waits for the first event that a predicate accepts. */
  waitFor(
    accepts: (event: BabelQueueEvent) => boolean,
    options?: WaitForOptions,
  ): Promise<BabelQueueEvent>;
}

/**
 * Creates a recorder that collects a client's events for a test. Pass it as the option `onEvent`,
 * and read the events of one type with `of`.
 *
 * @returns The recorder, for the option `onEvent` of a `BabelQueue`.
 *
 * @example See what became of a message
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { recorder } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const seen = recorder();
 * const bq = new BabelQueue(memory(), { onEvent: seen, maxAttempts: 2, deadLetter: true });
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
  const watchers: Set<(event: BabelQueueEvent) => void> = new Set();

  const record = (event: BabelQueueEvent): void => {
    events.push(event);
    for (const watch of watchers) watch(event);
  };
  const waitFor = async (
    wanted: EventType | ((event: BabelQueueEvent) => boolean),
    { timeoutMs = 30_000 }: WaitForOptions = {},
  ): Promise<BabelQueueEvent> => {
    const accepts = typeof wanted === "function"
      ? wanted
      : (event: BabelQueueEvent): boolean => event.type === wanted;
    let found = events.find(accepts);
    if (found !== undefined) return found;
    const came = new AbortController();
    const watch = (event: BabelQueueEvent): void => {
      if (came.signal.aborted) return;
      try {
        if (!accepts(event)) return;
        found = event;
        came.abort();
      } catch (error) {
        // The error is this caller's own; the client and other callers do not get it.
        came.abort({ error });
      }
    };
    watchers.add(watch);
    await systemClock.sleep(timeoutMs, came.signal);
    watchers.delete(watch);
    if (found !== undefined) return found;
    if (came.signal.aborted) throw (came.signal.reason as { error: unknown }).error;
    const name = typeof wanted === "function" ? "the event waited for" : `an event '${wanted}'`;
    const last = events.slice(-20).map((event) => `\n  ${describeEvent(event)}`).join("");
    throw new Error(
      `Cannot see ${name} within ${timeoutMs} ms; of ${events.length} events the last ones:${last}`,
    );
  };
  const of = <Type extends EventType>(type: Type): EventOf<Type>[] =>
    events.filter((event): event is EventOf<Type> => event.type === type);
  return Object.assign(record, { events, of, waitFor: waitFor as Recorder["waitFor"] });
}

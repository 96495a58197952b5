/**
 * Passes on the messages of a `Shared` consumer that has stopped receiving, while slow handlers keep it open.
 *
 * The broker takes a message back uncounted only when its consumer closes. Until then a copy can take its place. That
 * is harmless when nothing else waits, because the end of the topic is its head then, and no other subscription exists.
 *
 * @module
 */

import type { Clock, PublishOutcome } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";

/** Interval of the looks at the other consumers, in milliseconds. It doubles while they have work, up to a bound. */
const INTERVAL_MS = 250;
const MAX_INTERVAL_MS = 1_000;

/** The consumer, as its hand-over sees it. */
export interface HandOverSetup {
  readonly clock: Clock;
  /** Aborted when the consumer is about to close. */
  readonly closing: AbortSignal;
  /** The messages that may be passed on, the oldest first. */
  spare(): readonly PulsarReceived[];
  /** True when another consumer waits in vain, and nobody else would get a copy. */
  isWanted(): Promise<boolean>;
  copy(messages: readonly PulsarReceived[]): Promise<readonly PublishOutcome[]>;
  /** Acknowledges the originals of confirmed copies. */
  replaced(messages: readonly PulsarReceived[]): void;
}

/** Runs until the consumer closes, or a request fails. It never rejects: the close requeues what is left. */
export async function handOver({ clock, closing, ...consumer }: HandOverSetup): Promise<void> {
  try {
    for (let waitMs = INTERVAL_MS;; waitMs = Math.min(2 * waitMs, MAX_INTERVAL_MS)) {
      await clock.sleep(waitMs, closing);
      if (closing.aborted) return;
      if (consumer.spare().length === 0 || !await consumer.isWanted() || closing.aborted) continue;
      const spare = consumer.spare();
      const outcomes = await consumer.copy(spare);
      const copied = spare.filter((_, at) => outcomes[at]!.status === "confirmed");
      consumer.replaced(copied);
      if (copied.length < spare.length) return;
    }
  } catch {
    return;
  }
}

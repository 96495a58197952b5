/**
 * Detects when Pulsar sends the same message to one consumer twice, so that the worker can warn.
 *
 * When a topic moves to another broker, the client silently reconnects and receives every
 * unacknowledged message again. Pulsar 4.0 also repeats messages occasionally on `Key_Shared`. A
 * duplicate cannot be dropped, because it looks like a replay after an operator resets the cursor.
 * A message that was first sent to another consumer is not detected.
 *
 * @module
 */

import { formatMessageId, type PulsarReceived } from "../message.ts";

/** Each `RecentIds` remembers at least this many ids. */
const MIN_REMEMBERED_IDS = 1_000;
/**
 * A long replay would push the most recent ids out of memory before it reached their messages. So
 * one in this many ids is also kept in a second set, which reaches much further back.
 */
const SAMPLE_EVERY = 100;

/** Remembers which messages one consumer has received. */
export class DuplicateDetector {
  readonly #latestIds: RecentIds = new RecentIds();
  readonly #sampledIds: RecentIds = new RecentIds();
  #recordedCount = 0;

  /** Records an arrival, and returns true if it is a duplicate that the worker did not request. */
  arrived(received: PulsarReceived): boolean {
    const messageId = formatMessageId(received);
    if (messageId === undefined) return false;
    // A redelivery after a negative acknowledgement has a higher count, so it gets a different id.
    const deliveryId = received.redeliveryCount === 0
      ? messageId
      : `${messageId} ${received.redeliveryCount}`;
    if (this.#latestIds.has(deliveryId) || this.#sampledIds.has(deliveryId)) return true;
    this.#latestIds.add(deliveryId);
    if (this.#recordedCount % SAMPLE_EVERY === 0) this.#sampledIds.add(deliveryId);
    this.#recordedCount++;
    return false;
  }

  /** Forgets what a lost consumer has seen. */
  clear(): void {
    this.#latestIds.clear();
    this.#sampledIds.clear();
  }
}

/** A set that forgets its older half when it is full. */
class RecentIds {
  #newer: Set<string> = new Set();
  #older: Set<string> = new Set();

  has(id: string): boolean {
    return this.#newer.has(id) || this.#older.has(id);
  }

  add(id: string): void {
    this.#newer.add(id);
    if (this.#newer.size < MIN_REMEMBERED_IDS) return;
    this.#older = this.#newer;
    this.#newer = new Set();
  }

  clear(): void {
    this.#newer.clear();
    this.#older.clear();
  }
}

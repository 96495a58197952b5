/**
 * Tracks the batches that other publishers send. Pulsar stores a _batch_ of messages as one entry,
 * and redelivers the whole entry unless one consumer acknowledges every message in it.
 *
 * The subscription uses this to skip redelivered messages that it has already acknowledged, and
 * `BatchFinisher` uses it to find the messages that keep a batch from completing.
 *
 * @module
 */

import { BoundedMap } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";

/** Maximum number of unfinished batches remembered per queue. The oldest are forgotten. */
export const MAX_BATCHES = 1_000;

/** For each unfinished batch, the indexes of its acknowledged messages. Outlives a consumer. */
export type AcknowledgedIndexes = Map<string, Set<number>>;

/** A batch as the current consumer has seen it. */
interface OpenBatch {
  /** Number of messages that have not arrived. */
  missingCount: number;
  /** The messages that have arrived but are not acknowledged, by their index in the batch. */
  readonly unacknowledged: Map<number, PulsarReceived>;
}

/** The unfinished batches of one subscription. */
export class Batches {
  readonly #acknowledgedIndexes: AcknowledgedIndexes;
  /** The batches that this consumer has not fully acknowledged, by their entry id. */
  readonly #openBatches: Map<string, OpenBatch> = new BoundedMap(MAX_BATCHES);
  readonly #delivered: WeakSet<PulsarReceived> = new WeakSet();

  constructor(acknowledgedIndexes: AcknowledgedIndexes) {
    this.#acknowledgedIndexes = acknowledgedIndexes;
  }

  /** How many messages of partly acknowledged batches have yet to arrive. */
  get missingCount(): number {
    return this.#partlyAcknowledged.reduce((sum, { missingCount: awaited }) => sum + awaited, 0);
  }

  /** The messages of partly acknowledged batches that have arrived but are not acknowledged. */
  get unacknowledged(): readonly PulsarReceived[] {
    return this.#partlyAcknowledged.flatMap((
      { unacknowledged },
    ) => [...unacknowledged.values()]);
  }

  /** The messages in `unacknowledged` that have not been delivered to the subscriber. */
  get undelivered(): readonly PulsarReceived[] {
    return this.unacknowledged.filter((received) => !this.#delivered.has(received));
  }

  delivered(received: PulsarReceived): void {
    this.#delivered.add(received);
  }

  /** Records an arrival. Returns true if the message was acknowledged before this redelivery. */
  arrived(received: PulsarReceived): boolean {
    if (received.batch === undefined) return false;
    const { entry, index, size } = received.batch;
    const batch = this.#openBatches.get(entry) ?? { missingCount: size, unacknowledged: new Map() };
    this.#openBatches.set(entry, batch);
    // A batch arrives in index order, so only the messages after this one are still to come.
    batch.missingCount = size - index - 1;
    batch.unacknowledged.set(index, received);
    return this.#acknowledgedIndexes.get(entry)?.has(index) ?? false;
  }

  /** Records an acknowledgement, and forgets the batch if it is now complete. */
  acknowledged({ batch: member }: PulsarReceived): void {
    const batch = member && this.#openBatches.get(member.entry);
    if (member === undefined || batch === undefined) return;
    const { entry, index } = member;
    batch.unacknowledged.delete(index);
    if (batch.missingCount === 0 && batch.unacknowledged.size === 0) {
      this.#openBatches.delete(entry);
      this.#acknowledgedIndexes.delete(entry);
      return;
    }
    this.#acknowledgedIndexes.set(
      entry,
      (this.#acknowledgedIndexes.get(entry) ?? new Set<number>()).add(index),
    );
  }

  /**
   * Stops expecting the missing messages. A broker that tracks acknowledgements by batch index
   * leaves acknowledged messages out of a redelivery, so they never arrive.
   */
  expectNoMore(): void {
    for (const batch of this.#partlyAcknowledged) batch.missingCount = 0;
  }

  /** Forgets the arrivals of a lost consumer, but not which messages were acknowledged. */
  clear(): void {
    this.#openBatches.clear();
  }

  get #partlyAcknowledged(): readonly OpenBatch[] {
    return [...this.#openBatches].filter(([entry]) => this.#acknowledgedIndexes.has(entry)).map((
      [, batch],
    ) => batch);
  }
}

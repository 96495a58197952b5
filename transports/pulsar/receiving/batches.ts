/**
 * Follows the batches of other publishers. The broker stores a batch as one entry, and redelivers all of
 * it unless one consumer acknowledges each of its messages.
 *
 * @module
 */

import { BoundedMap } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";

/** Most unfinished batches that are remembered for a queue; the oldest are forgotten. */
export const MAX_BATCHES = 1_000;

/** The indexes of the settled messages of each unfinished batch. It outlives a consumer. */
export type SettledMembers = Map<string, Set<number>>;

/** A batch as the current consumer has seen it. */
interface OpenBatch {
  /** Number of messages that have not arrived. */
  awaited: number;
  readonly unacknowledged: Map<number, PulsarReceived>;
}

/** The unfinished batches of one subscription. */
export class Batches {
  readonly #settled: SettledMembers;
  readonly #open: Map<string, OpenBatch> = new BoundedMap(MAX_BATCHES);
  readonly #delivered: WeakSet<PulsarReceived> = new WeakSet();

  constructor(settled: SettledMembers) {
    this.#settled = settled;
  }

  /** Number of messages that have not arrived, in the batches that are partly settled. */
  get awaited(): number {
    return this.#begun.reduce((sum, { awaited }) => sum + awaited, 0);
  }

  /** The messages that keep a partly settled batch on the broker. */
  get rest(): readonly PulsarReceived[] {
    return this.#begun.flatMap(({ unacknowledged }) => [...unacknowledged.values()]);
  }

  /** The part of the rest that the subscriber has not got. */
  get undelivered(): readonly PulsarReceived[] {
    return this.rest.filter((received) => !this.#delivered.has(received));
  }

  /** Notes that the subscriber has got a message. */
  delivered(received: PulsarReceived): void {
    this.#delivered.add(received);
  }

  /** Notes a message. Returns true when it was settled before, and came again with its batch. */
  arrived(received: PulsarReceived): boolean {
    if (received.batch === undefined) return false;
    const { entry, index, size } = received.batch;
    const batch = this.#open.get(entry) ?? { awaited: size, unacknowledged: new Map() };
    this.#open.set(entry, batch);
    batch.awaited = size - index - 1;
    batch.unacknowledged.set(index, received);
    return this.#settled.get(entry)?.has(index) ?? false;
  }

  /** Notes an acknowledgement. */
  acknowledged({ batch: member }: PulsarReceived): void {
    const batch = member && this.#open.get(member.entry);
    if (member === undefined || batch === undefined) return;
    const { entry, index } = member;
    batch.unacknowledged.delete(index);
    if (batch.awaited === 0 && batch.unacknowledged.size === 0) {
      this.#open.delete(entry);
      this.#settled.delete(entry);
      return;
    }
    this.#settled.set(entry, (this.#settled.get(entry) ?? new Set<number>()).add(index));
  }

  /** Stops waiting for messages. A broker that acknowledges by index leaves the settled ones out. */
  expectNoMore(): void {
    for (const batch of this.#begun) batch.awaited = 0;
  }

  /** Forgets what a lost consumer has seen. */
  clear(): void {
    this.#open.clear();
  }

  get #begun(): readonly OpenBatch[] {
    return [...this.#open].filter(([entry]) => this.#settled.has(entry)).map(([, batch]) => batch);
  }
}

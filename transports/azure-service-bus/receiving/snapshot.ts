/**
 * Limits a subscription to the messages that its entity had at the start.
 *
 * @module
 */

import type { TransportContext } from "@bq/core/transport";
import type { ReceivedMessage } from "../client.ts";
import { isReady, partitionOf, sequenceOf } from "../message.ts";
import type { LockedMessage } from "./message_feed.ts";

/** Time for the peek at all messages. A redrive gives up when a subscribe takes twice as long. */
const PEEK_TIMEOUT_MS = 45_000;

/** The messages that an entity had at one moment. */
export class Snapshot {
  /** The highest sequence number of each partition. */
  readonly #last: Map<bigint, bigint> = new Map();
  readonly #kept: Map<bigint, LockedMessage> = new Map();
  #remaining = 0;
  /** Number of arrivals of kept messages whose lock had expired. */
  keptRedeliveries: number = 0;

  /** Makes the snapshot of the peeked messages. */
  static async of(
    queue: string,
    messages: AsyncIterable<ReceivedMessage>,
    context: TransportContext,
  ): Promise<Snapshot> {
    const snapshot = new Snapshot();
    const { clock } = context;
    const endMs = clock.elapsed() + PEEK_TIMEOUT_MS;
    for await (const message of messages) {
      if (clock.elapsed() > endMs) {
        context.emit({
          type: "warning",
          code: "transport",
          message: `this run reads only the first ${snapshot.#remaining} messages of '${queue}', ` +
            `because browsing all of them takes more than ${PEEK_TIMEOUT_MS} ms; run it again ` +
            "for the rest",
        });
        break;
      }
      if (!isReady(message, clock.now())) continue;
      const sequence = sequenceOf(message);
      snapshot.#last.set(partitionOf(sequence), sequence);
      snapshot.#remaining++;
    }
    return snapshot;
  }

  /** Number of messages that have not arrived yet. */
  get remaining(): number {
    return this.#remaining;
  }

  /** Returns true for a message to deliver. It keeps a newer message, and a kept one that arrives again. */
  admit(locked: LockedMessage): boolean {
    const sequence = sequenceOf(locked.message);
    const last = this.#last.get(partitionOf(sequence)) ?? -1n;
    const admitted = this.#remaining > 0 && sequence <= last && !this.#kept.has(sequence);
    if (this.#kept.has(sequence)) this.keptRedeliveries++;
    if (admitted) this.#remaining--;
    else this.keep(locked);
    return admitted;
  }

  /** Keeps a message locked until the end. An abandoned message would be the next one again. */
  keep(locked: LockedMessage): void {
    const sequence = sequenceOf(locked.message);
    this.#kept.get(sequence)?.forget();
    this.#kept.set(sequence, locked);
  }

  /** The messages to requeue at the end. */
  get kept(): Iterable<LockedMessage> {
    return this.#kept.values();
  }
}

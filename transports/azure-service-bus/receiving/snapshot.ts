/**
 * Limits a consumer to the messages that its Service Bus queue had when the consumer started, for
 * tools such as a redrive, which moves dead letters back to their queue.
 *
 * A snapshot first peeks at the queue's messages, and records the highest sequence number of each
 * partition. A message with a higher number is not delivered but _kept_: it stays unsettled until
 * the consumer closes, because the service would redeliver it immediately if it were requeued.
 * Its lock is not renewed, so a kept message may arrive again.
 *
 * @module
 */

import type { TransportContext } from "@bq/core/transport";
import type { ReceivedMessage } from "../client.ts";
import { isReady, partitionOf, sequenceOf } from "../message.ts";
import type { LockedMessage } from "./message_feed.ts";

/** Time limit for peeking at all messages. A redrive gives up if subscribing takes twice that. */
const PEEK_TIMEOUT_MS = 45_000;

/** Decides which arriving messages belong to the snapshot, and keeps the others. */
export class Snapshot {
  readonly #maxSequenceByPartition: Map<bigint, bigint> = new Map();
  readonly #keptBySequence: Map<bigint, LockedMessage> = new Map();
  #remaining = 0;
  /** How often a kept message has arrived again because its lock expired. */
  keptRedeliveries: number = 0;

  /** Creates a snapshot of the peeked `messages`, ignoring those that are not due for delivery. */
  static async of(
    queue: string,
    messages: AsyncIterable<ReceivedMessage>,
    context: TransportContext,
  ): Promise<Snapshot> {
    const snapshot = new Snapshot();
    const { clock } = context;
    const deadlineMs = clock.elapsed() + PEEK_TIMEOUT_MS;
    for await (const message of messages) {
      if (clock.elapsed() > deadlineMs) {
        context.emit({
          type: "warning",
          code: "transport",
          message: `this run reads only the first ${snapshot.#remaining} messages in '${queue}', ` +
            `because browsing the queue timed out after ${PEEK_TIMEOUT_MS} ms; run again to ` +
            "read the rest",
        });
        break;
      }
      if (!isReady(message, clock.now())) continue;
      const sequence = sequenceOf(message);
      snapshot.#maxSequenceByPartition.set(partitionOf(sequence), sequence);
      snapshot.#remaining++;
    }
    return snapshot;
  }

  /** The number of the snapshot's messages that have not arrived yet. */
  get remaining(): number {
    return this.#remaining;
  }

  /** Records an arrival. Returns true if the message should be delivered; otherwise keeps it. */
  admit(locked: LockedMessage): boolean {
    const sequence = sequenceOf(locked.message);
    // -1 admits nothing from a partition in which the peek found no message.
    const maxSequence = this.#maxSequenceByPartition.get(partitionOf(sequence)) ?? -1n;
    const isAdmitted = this.#remaining > 0 && sequence <= maxSequence &&
      !this.#keptBySequence.has(sequence);
    if (this.#keptBySequence.has(sequence)) this.keptRedeliveries++;
    if (isAdmitted) this.#remaining--;
    else this.keep(locked);
    return isAdmitted;
  }

  /** Keeps a message until the consumer closes, replacing any earlier delivery of that message. */
  keep(locked: LockedMessage): void {
    const sequence = sequenceOf(locked.message);
    this.#keptBySequence.get(sequence)?.forget();
    this.#keptBySequence.set(sequence, locked);
  }

  /** The messages to requeue when the consumer closes. */
  get kept(): Iterable<LockedMessage> {
    return this.#keptBySequence.values();
  }
}

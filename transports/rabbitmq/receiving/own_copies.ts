/**
 * Recognizes and holds the _copies_ that a tool has written back to the queue that its snapshot is
 * reading.
 *
 * A snapshot ends after the queue's initial length, so it relies on copies going to the end of the
 * queue. Priorities break that in two ways. An urgent copy overtakes the ordinary originals. And a
 * quorum queue on RabbitMQ 4.0 to 4.2 gives ordinary messages every third turn, so an ordinary copy
 * can overtake urgent originals.
 *
 * The only way to reach those originals is to _hold_ each returning copy unacknowledged. The
 * snapshot republishes the held copies when it closes. It never requeues them, because the broker
 * would flag them as redelivered, or delete them if the queue's delivery limit is 0.
 *
 * Copies are recognized by a hash, so identical messages cannot be told apart.
 *
 * @module
 */

import { createHash } from "node:crypto";
import { BabelQueueError, type TransportContext } from "@bq/core/transport";
import type { RabbitProperties } from "../client.ts";
import { remainingCountOf } from "../message.ts";
import type { Draft } from "../publishing/publication.ts";
import type { Arrival } from "./consumer_channel.ts";

/**
 * Bounds the memory for a queue that has shown no priority so far. Its first copies still matter,
 * because a quorum queue delivers requeued messages ahead of urgent ones.
 */
const MAX_COPIES_BEFORE_PRIORITY = 10_000;

/** The snapshot stops reading once the bodies of the held copies exceed this size. */
const MAX_HELD_MIB = 256;

/** Identical copies that have been published, and have not returned yet. */
interface AwaitedCopies {
  count: number;
  /** The value of `#publishedCount` after the latest of these copies. */
  readonly serial: number;
}

/** Tracks the copies of one snapshot, and decides when they make it stop reading. */
export class OwnCopies {
  /** The copies that have returned, oldest first. The snapshot removes them when it closes. */
  readonly held: Arrival[] = [];
  readonly #queue: string;
  readonly #deliveryLimit: number;
  readonly #context: TransportContext;
  readonly #awaitedByKey: Map<string, AwaitedCopies> = new Map();
  #publishedCount = 0;
  #heldBytes = 0;
  #hasSeenPriority = false;
  #mustStopReading = false;

  /** @param deliveryLimit The queue's delivery limit, as far as it is known. */
  constructor(queue: string, deliveryLimit: number, context: TransportContext) {
    this.#queue = queue;
    this.#deliveryLimit = deliveryLimit;
    this.#context = context;
  }

  /** True once no original is left, or no further copy may be held. */
  get mustStopReading(): boolean {
    return this.#mustStopReading;
  }

  /** Records a publish that derives from one of the snapshot's messages, whatever its target. */
  recordPublish({ place, body, properties }: Draft): void {
    if (place.queue !== this.#queue) return;
    this.#publishedCount++;
    if (!this.#hasSeenPriority && this.#awaitedByKey.size >= MAX_COPIES_BEFORE_PRIORITY) return;
    const key = keyOf(body, properties);
    const count = (this.#awaitedByKey.get(key)?.count ?? 0) + 1;
    this.#awaitedByKey.set(key, { count, serial: this.#publishedCount });
  }

  /** Holds the message and returns true if it is a copy. Each copy matches only one arrival. */
  holdIfCopy(arrived: Arrival): boolean {
    const { content, properties } = arrived.message;
    if ((properties.priority ?? 0) > 0) this.#hasSeenPriority = true;
    if (!this.#hasSeenPriority) return false;
    const key = keyOf(content, properties);
    const awaited = this.#awaitedByKey.get(key);
    if (awaited === undefined) return false;
    awaited.count--;
    if (awaited.count === 0) this.#awaitedByKey.delete(key);
    this.held.push(arrived);
    this.#heldBytes += content.length;

    // If a worker has taken some originals, the snapshot reaches its copies before its initial
    // length. Only the first copy can show that, because later copies may be held after it.
    const laterCopyCount = this.#publishedCount - awaited.serial;
    if (this.held.length === 1 && remainingCountOf(arrived.message) <= laterCopyCount) {
      this.#mustStopReading = true;
    } else if (this.#deliveryLimit === 0) {
      this.#stopWithWarning(
        "its delivery limit of 0 would delete them if the connection were lost",
        "raise the delivery limit",
      );
    } else if (this.#heldBytes > MAX_HELD_MIB * 2 ** 20) {
      this.#stopWithWarning(
        `they exceed ${MAX_HELD_MIB} MiB`,
        "consume or move the messages with the highest priority first",
      );
    }
    return true;
  }

  /** Throws if the broker has requeued the held copies, which would now look like originals. */
  assertStillHeld(): void {
    if (!this.held[0]?.consumerChannel.dead.aborted) return;
    throw new BabelQueueError(
      "lease_lost",
      `Cannot read the rest of '${this.#queue}': the channel was lost while it held messages ` +
        "that had already been read; run the operation again",
    );
  }

  #stopWithWarning(obstacle: string, remedy: string): void {
    this.#mustStopReading = true;
    const message = `stopped reading '${this.#queue}', possibly before its end. Its messages ` +
      "have priorities, so those that were already read must be held to reach the others, but " +
      `${obstacle}. To read the whole queue, ${remedy}`;
    this.#context.emit({ type: "warning", code: "transport", message });
  }
}

/** The ids tell equal bodies apart. Headers are left out, because brokers and tracers add some. */
function keyOf(body: Uint8Array, properties: RabbitProperties): string {
  const { priority = 0, messageId = "", correlationId = "" } = properties;
  const prefix = JSON.stringify([priority, messageId, correlationId]);
  return createHash("sha256").update(prefix).update(body).digest("base64");
}

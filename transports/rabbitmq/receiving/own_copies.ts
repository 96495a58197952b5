/**
 * Recognizes the _copies_ that a tool has written back to the queue that its snapshot is reading.
 *
 * A snapshot ends after the queue's initial length, so it relies on copies going to the end of the
 * queue. Priorities break that in two ways. An urgent copy overtakes the ordinary originals. And a
 * quorum queue on RabbitMQ 4.0 to 4.2 gives ordinary messages every third turn, so an ordinary copy
 * can overtake urgent originals.
 *
 * Copies are recognized by a hash, so identical messages cannot be told apart.
 *
 * @module
 */

import { createHash } from "node:crypto";
import type { RabbitMessage, RabbitProperties } from "../client.ts";
import type { Draft } from "../publishing/publication.ts";

/**
 * Bounds the memory for a queue that has shown no priority so far. Its first copies still matter,
 * because a quorum queue delivers requeued messages ahead of urgent ones.
 */
const MAX_COPIES_BEFORE_PRIORITY = 10_000;

/** Counts the copies that one snapshot has written and not yet met again. */
export class OwnCopies {
  readonly #queue: string;
  readonly #countsByKey: Map<string, number> = new Map();
  #hasSeenPriority = false;

  constructor(queue: string) {
    this.#queue = queue;
  }

  /** Records a publish that derives from one of the snapshot's messages, whatever its target. */
  recordPublish({ place, body, properties }: Draft): void {
    if (place.queue !== this.#queue) return;
    if (!this.#hasSeenPriority && this.#countsByKey.size >= MAX_COPIES_BEFORE_PRIORITY) return;
    const key = keyOf(body, properties);
    const count = this.#countsByKey.get(key) ?? 0;
    this.#countsByKey.set(key, count + 1);
  }

  /** Records an arrival, and returns what it is. Each published copy matches only one arrival. */
  recordArrival({ content, fields, properties }: RabbitMessage): "copy" | "original" {
    if ((properties.priority ?? 0) > 0) this.#hasSeenPriority = true;
    // A redelivered message never counts as a copy, because it may not survive another requeue.
    if (!this.#hasSeenPriority || fields.redelivered) return "original";
    const key = keyOf(content, properties);
    const count = this.#countsByKey.get(key);
    if (count === undefined) return "original";
    if (count > 1) this.#countsByKey.set(key, count - 1);
    else this.#countsByKey.delete(key);
    return "copy";
  }
}

/** The ids tell equal bodies apart. Headers are left out, because brokers and tracers add some. */
function keyOf(body: Uint8Array, properties: RabbitProperties): string {
  const { priority = 0, messageId = "", correlationId = "" } = properties;
  const prefix = JSON.stringify([priority, messageId, correlationId]);
  return createHash("sha256").update(prefix).update(body).digest("base64");
}

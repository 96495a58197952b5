/**
 * Failed deliveries that the broker does not count. Artemis counts none of a large message: each of its
 * deliveries says 0. Contract: X12.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { Received } from "./wire/decode.ts";

/**
 * Size of a whole message from which the broker's count is not relied on, in bytes. Artemis' own limit,
 * `amqpMinLargeMessageSize`, is 102,400 by default, and it may add to a message before it looks.
 */
const LARGE_BYTES = 100_000;
/** Failed deliveries that are remembered; the oldest are forgotten. */
const MAX_REMEMBERED = 10_000;
/** The end of a body holds the ids of the message, in bytes. */
const TAIL_BYTES = 512;

/** A message that was given back as failed. */
interface Failed {
  readonly digest: string;
  /** The delivery count of its next delivery. */
  readonly count: number;
  /** The link on which it was settled. */
  readonly link: object;
}

/**
 * Remembers what was given back as failed, and sees whether the broker counted it. One for all
 * subscriptions of a transport.
 */
export class Uncounted {
  readonly #failed: Map<string, Failed> = new Map();
  #countedBelow = LARGE_BYTES;

  /** Returns true when the broker counts failed deliveries of this message. */
  counts({ size }: Received): boolean {
    return size < this.#countedBelow;
  }

  /**
   * Remembers a delivery that is given back as failed.
   *
   * @param queue Its queue.
   * @param received The message.
   * @param count The delivery count of its next delivery.
   * @param link The link that it came on.
   */
  failed(queue: string, received: Received, count: number, link: object): void {
    const key = keyOf(queue, received);
    this.#failed.delete(key);
    if (this.#failed.size >= MAX_REMEMBERED) {
      for (const oldest of this.#failed.keys()) {
        this.#failed.delete(oldest);
        break;
      }
    }
    this.#failed.set(key, { digest: digestOf(received), count, link });
  }

  /**
   * Corrects the broker's count of a delivery that comes again without having been counted.
   *
   * @param queue The queue.
   * @param received The message.
   * @param count The broker's count.
   * @param link The link that it came on.
   * @returns The larger one of the broker's count and what is known here.
   */
  count(queue: string, received: Received, count: number, link: object): number {
    if (this.#failed.size === 0) return count;
    const key = keyOf(queue, received);
    const failed = this.#failed.get(key);
    if (failed === undefined || failed.digest !== digestOf(received)) return count;
    this.#failed.delete(key);
    if (count >= failed.count) return count;
    // On another link the broker may not have heard of the failure; on the same one it did not count.
    if (failed.link === link) this.#countedBelow = Math.min(this.#countedBelow, received.size);
    return failed.count;
  }
}

/** A part of the body that is cheap to look up; the digest tells the rest. */
function keyOf(queue: string, { body: { body } }: Received): string {
  const length = Math.min(body.length, TAIL_BYTES);
  const tail = Buffer.from(body.buffer, body.byteOffset + body.length - length, length);
  return `${body.length} ${queue} ${tail.toString("latin1")}`;
}

function digestOf({ body: { body } }: Received): string {
  return createHash("sha256").update(body).digest("base64");
}

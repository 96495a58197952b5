/**
 * The messages that stay on their queue in a pass that receives. A pass that needs only the first few holds them and
 * puts them back in place; any other restores them, as copies at the end.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import { MAX_BATCH_BYTES, type Source } from "./source.ts";

/** A pass holds so many messages at most. A queue of this length is also cheap to go through. */
export const MAX_HELD = 1_000;
const MAX_HELD_BYTES = 8 * MAX_BATCH_BYTES;
/** A broker takes back what is held for long, so a slow pass restores it after so many milliseconds. */
const MAX_HELD_MS = 60_000;

/** What a pass may do that will likely end near the head of a dead-letter queue. */
export interface Few {
  /** The number of messages after which it expects to end. */
  readonly expected: number;
  /** True lets it end in the middle of a long queue, also after it has restored messages. */
  readonly mayReorder: boolean;
  /** True when any messages will do. It then passes over those that cannot be put back. */
  readonly takesAny?: boolean | undefined;
}

/** The part of a pass that concerns the messages that stay. */
export interface Staying {
  /** Maximum number of messages to examine. */
  readonly max: number;
  /** The number of messages on the queue at the start. */
  readonly length?: number | undefined;
  readonly few?: Few | undefined;
  /** Called once, before the pass sets out to go through the whole queue. */
  readonly onWholeQueue?: ((count: number, queue: string) => unknown) | undefined;
}

/** The head of the queue in one pass. */
export class Head {
  /** The number of messages that were given out to be restored. */
  #restored = 0;
  /** The number of messages of the last batch that the pass does not examine. */
  passed = 0;
  /** The number of messages that the pass has received. */
  #received = 0;
  readonly #source: Source;
  readonly #pass: Staying;
  readonly #startMs: number;
  readonly #held: Delivery[] = [];
  #bytes = 0;
  #isHolding: boolean;
  #hasTold = false;

  constructor(source: Source, pass: Staying) {
    this.#source = source;
    this.#pass = pass;
    this.#startMs = source.clock.elapsed();
    this.#isHolding = pass.few !== undefined;
  }

  /** True when the pass must restore the rest of the queue too, to keep its order. */
  get needsRest(): boolean {
    return this.#restored > 0 && this.#source.isOrdered && !this.#mayReorder;
  }

  get #mayReorder(): boolean {
    const { few, length = 0 } = this.#pass;
    return few !== undefined && length > MAX_HELD &&
      (few.mayReorder || (few.takesAny === true && this.#isHolding));
  }

  /** Notes a batch, and returns those of its messages that the pass does not examine. */
  came(deliveries: readonly Delivery[]): Delivery[] {
    this.#received += deliveries.length;
    const passes = this.#pass.few?.takesAny && this.#mayReorder && this.#received <= MAX_HELD;
    const passed = passes ? deliveries.filter(isWorn) : [];
    this.passed = passed.length;
    return passed;
  }

  /** Returns true for a message that `end` will put back. */
  holds(delivery: Delivery): boolean {
    return this.#held.includes(delivery);
  }

  /**
   * Takes the messages of a batch that stay.
   *
   * @returns Those to restore now, in the order of the queue. It holds the others.
   */
  async keep(staying: readonly Delivery[], passed: readonly Delivery[]): Promise<Delivery[]> {
    this.#held.push(...staying);
    for (const { body } of staying) this.#bytes += body.length;
    this.#isHolding &&= this.#held.length <= MAX_HELD && this.#bytes <= MAX_HELD_BYTES &&
      this.#source.clock.elapsed() - this.#startMs < MAX_HELD_MS && !staying.some(isWorn);
    const count = passed.length + (this.#isHolding ? 0 : this.#held.length);
    this.#restored += count;
    if (count > 0) await this.#tell();
    const going = this.#isHolding ? [] : this.#held.splice(0);
    return [...passed, ...going].filter((one) => !this.#source.lost.has(one));
  }

  /** Puts back what it holds, and reports a changed order. */
  async end(): Promise<void> {
    const source = this.#source;
    // If this fails, the end of the subscription has the same effect.
    await source.settle(this.#held.splice(0), "return");
    if (this.#restored === 0 || !this.#mayReorder) return;
    if (this.#received >= this.#pass.length!) return;
    const taker = this.#pass.few?.takesAny ? "this redrive takes" : "the next command meets";
    source.warn(
      `the order of '${source.queue}' has changed: ${this.#restored} of its first messages could not be ` +
        `put back in place, and are now at its end. So ${taker} other messages than the last look showed; ` +
        "to reach a certain one, name its id",
    );
  }

  async #tell(): Promise<void> {
    const { max, length, onWholeQueue } = this.#pass;
    const goesFar = max === Infinity && (!this.#mayReorder || this.#received > MAX_HELD);
    if (this.#hasTold || length === undefined || !(this.needsRest || goesFar)) return;
    this.#hasTold = true;
    await onWholeQueue?.(length, this.#source.queue);
  }
}

/** Returns true when one more return could reach the broker's delivery limit. */
function isWorn({ deliveriesLeft }: Delivery): boolean {
  return deliveriesLeft === 0;
}

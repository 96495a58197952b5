/**
 * Limits how many messages of one `publishMany` are encrypted at a time, because each of them holds
 * several kilobytes until its cipher calls finish. Separate calls never wait for each other.
 *
 * @module
 */

/** High enough that a key service's latency adds little to a large call. */
const MAX_MESSAGES = 1_000;

export class CallSlots {
  static readonly #bySignal: WeakMap<AbortSignal, CallSlots> = new WeakMap();
  #freeCount = MAX_MESSAGES;
  /** Wakes the waiting messages, from `#nextWaiter` on. `shift` is slow on a long array. */
  readonly #waiters: ((() => void) | undefined)[] = [];
  #nextWaiter = 0;

  /** Returns the slots of a call, whose messages share a signal. The command-line tool has none. */
  static of(signal: AbortSignal | undefined): CallSlots {
    if (signal === undefined) return new CallSlots();
    let slots = this.#bySignal.get(signal);
    if (slots === undefined) this.#bySignal.set(signal, slots = new CallSlots());
    return slots;
  }

  /** Takes a slot. Returns a promise only if the message has to wait for one. */
  take(): Promise<void> | undefined {
    if (this.#freeCount === 0) return new Promise((resolve) => this.#waiters.push(resolve));
    this.#freeCount--;
    return undefined;
  }

  /** Passes a slot on to the message that has waited longest. */
  release(): void {
    const wake = this.#waiters[this.#nextWaiter];
    if (wake === undefined) this.#freeCount++;
    else {
      this.#waiters[this.#nextWaiter++] = undefined;
      wake();
    }
  }
}

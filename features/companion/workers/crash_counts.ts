/**
 * Counts the crashes of messages for a broker that only says that a message was delivered before.
 *
 * A message has two counters. The shared one rises when it comes into a worker again, and the other when it runs alone.
 * Both fall when the worker requeues it, so only a worker that dies leaves them raised. The second is the one that
 * version 0.4.0 reads: 1 for a suspect, plus its crashes alone. A first delivery costs no call.
 *
 * @module
 */

import { toHex } from "../../../core/hex.ts";
import type { Clock } from "../../../core/clock.ts";
import type { Delivery, Settlement } from "../../../transports/kit/transport.ts";
import type { CounterChange } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** The shared crashes that make a suspect. The redelivery itself is none, because a requeue causes one too. */
const SUSPECT_CRASHES = 2;

/** The counters of one delivery. */
interface Counted {
  /** The key of the counter of crashes alone. With `+` in front it is that of the shared one. */
  readonly key: string;
  /** The value of that counter at the arrival. */
  readonly found: number;
  /** The number that was added to it for a run alone. */
  added: number;
}

/** Counts for the deliveries of one subscription. While the store is down, it counts no new delivery. */
export class CrashCounts {
  readonly #calls: StoreCalls;
  readonly #clock: Clock;
  readonly #queue: string;
  readonly #counted: Map<Delivery, Counted> = new Map();
  #unsent: { readonly changes: CounterChange[]; readonly sent: Promise<unknown> } | undefined;

  /** @param queue The full name of the queue. */
  constructor(calls: StoreCalls, clock: Clock, queue: string) {
    this.#calls = calls;
    this.#clock = clock;
    this.#queue = queue;
  }

  /** Raises the counters of the redelivered ones, and sets their `crashes`. It never rejects. */
  async arrived(deliveries: readonly Delivery[]): Promise<void> {
    if (this.#calls.isDown) return;
    const counted = deliveries.filter(({ redelivered }) => redelivered);
    const keys = await Promise.all(counted.map(({ body }) => this.#keyOf(body)));
    const values = await this.#change(
      keys.flatMap((key) => [{ key: `+${key}`, by: 1 }, { key, by: 0 }]),
    );
    // A call without an answer may still raise the counters, so these deliveries lower them too.
    for (let at = 0; at < counted.length; at++) {
      const [delivery, key, found] = [counted[at]!, keys[at]!, values[2 * at + 1] ?? 0];
      // Messages with the same bytes share their counters.
      const twins = [...this.#counted.values()].filter((other) => other.key === key);
      const shared = (values[2 * at] ?? 0) - 1 - twins.length;
      const crashes = Math.max(found, shared >= SUSPECT_CRASHES ? 1 : 0);
      this.#counted.set(delivery, { key, found, added: 0 });
      if (crashes > (delivery.crashes ?? 0)) Object.assign(delivery, { crashes });
    }
  }

  /** Makes a crash from now on count against this message, or ends that. It never rejects. */
  async runsAlone(delivery: Delivery, isAlone: boolean): Promise<void> {
    const counted = this.#counted.get(delivery);
    if (counted === undefined || this.isAlone(delivery) === isAlone) return;
    const before = counted.added;
    counted.added = !isAlone ? 0 : counted.found === 0 ? 2 : 1;
    await this.#change([{ key: counted.key, by: counted.added - before }]);
  }

  /** Returns true from `runsAlone` until the end of the delivery. */
  isAlone(delivery: Delivery): boolean {
    return (this.#counted.get(delivery)?.added ?? 0) > 0;
  }

  /**
   * Notes the end of a delivery.
   *
   * @param settlement Undefined for one that was lost.
   * @returns Resolves when the store knows it; undefined for a delivery without a counter.
   */
  ended(delivery: Delivery, settlement: Settlement | undefined): Promise<unknown> | undefined {
    const counted = this.#counted.get(delivery);
    if (counted === undefined) return undefined;
    const { key, added } = counted;
    this.#counted.delete(delivery);
    const isOver = settlement?.kind === "ack" || settlement?.kind === "deadLetter" ||
      settlement?.kind === "retry";
    this.#unsent ??= { changes: [], sent: Promise.resolve().then(() => this.#send()) };
    this.#unsent.changes.push({ key: `+${key}`, by: isOver ? null : -1 });
    if (isOver || added > 0) this.#unsent.changes.push({ key, by: isOver ? null : -added });
    return this.#unsent.sent;
  }

  /** Notes the end of the deliveries that were never settled. */
  async close(): Promise<void> {
    await Promise.all([...this.#counted.keys()].map((delivery) => this.ended(delivery, undefined)));
  }

  #send(): Promise<unknown> {
    const { changes } = this.#unsent!;
    this.#unsent = undefined;
    return this.#change(changes);
  }

  async #change(changes: readonly CounterChange[]): Promise<readonly number[]> {
    const { isDown } = this.#calls;
    const nowMs = Math.floor(this.#clock.now());
    const values = this.#calls.call(
      "count crashes",
      (store, signal) => store.change(changes, nowMs, signal),
    ).catch(() => []);
    // A store that is down may only be slow, and a counter that stays raised is a crash. So it is told, but not waited for.
    return isDown ? [] : await values;
  }

  async #keyOf(body: Uint8Array): Promise<string> {
    const name = new TextEncoder().encode(`${this.#queue}\n`);
    const bytes = new Uint8Array(name.length + body.length);
    bytes.set(name);
    bytes.set(body, name.length);
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes), 0, 16);
    return toHex(hash);
  }
}

/**
 * Moves the held messages that a worker does not need soon into the line. It stores before it acknowledges.
 *
 * @module
 */

import { promiseOf, sleep } from "../../../internal/util/time_outs.ts";
import type { Settlement, Subscription } from "../../../transports/kit/transport.ts";
import type { StoredTimer } from "../store/store.ts";
import type { Demand } from "./demand.ts";
import { fits, type Held, type HeldMessage } from "./held.ts";
import { type Added, BATCH, BATCH_BYTES, type Line, type LineParts } from "./line.ts";

/** A message is held so long for a free slot, in milliseconds. Then other workers must be able to get it. */
const HOLD_MS = 2_000;

/** Nothing is moved for so long after a failure of the store, or at the bound of the line, in milliseconds. */
const BACK_OFF_MS = 1_000;

/** The subscription, as its mover sees it. */
export interface MoverSetup {
  readonly source: Subscription;
  readonly line: Line;
  readonly held: Held;
  readonly demand: Demand;
  readonly receiving: AbortSignal;
  /** False while the worker must have no message beyond its own: it stops, or runs a suspect. */
  mayHold(): boolean;
  /** Called with the messages that the line has taken. */
  joined(messages: readonly HeldMessage[]): void;
  /** Called when a move has ended. */
  moved(): void;
}

/** Makes one move at a time for a subscription. */
export class Mover {
  /** The number of messages that went back to the broker, less those that have come since. */
  returned = 0;
  readonly #parts: LineParts;
  readonly #setup: MoverSetup;
  #moving: Promise<void> | undefined;
  #restsUntilMs = -Infinity;

  constructor(parts: LineParts, setup: MoverSetup) {
    this.#parts = parts;
    this.#setup = setup;
  }

  /** False while the store is down, or has just had no room. */
  get mayMove(): boolean {
    return !this.#parts.calls.isDown && this.#parts.host.clock.elapsed() >= this.#restsUntilMs;
  }

  get isMoving(): boolean {
    return this.#moving !== undefined;
  }

  /** The number of messages that are held for the worker. */
  get kept(): number {
    const { wanted, ahead } = this.#setup.demand;
    return Math.max(1, wanted + ahead);
  }

  /** Returns false when the line has no room, or its store fails. */
  async hasRoom(): Promise<boolean> {
    const hasRoom = await this.#setup.line.hasRoom().catch(() => false);
    if (!hasRoom) this.#rest();
    return hasRoom;
  }

  /** Begins a move, if any message is in excess. What cannot be moved may go back to the broker. */
  move(): void {
    if (this.#moving || this.#setup.held.size === 0) return;
    if (!this.mayMove || this.#excess().length === 0) return this.#returnStuck();
    this.#moving = this.#move().catch(() => this.#rest()).then(() => {
      this.#moving = undefined;
      this.#setup.moved();
    });
  }

  /** Resolves when no move is under way. It never rejects. */
  async idle(): Promise<void> {
    while (this.#moving) await this.#moving;
  }

  #excess(): HeldMessage[] {
    const { held, demand, mayHold } = this.#setup;
    const [room, sinceMs] = [demand.keyRoom(), this.#parts.host.clock.elapsed() - HOLD_MS];
    let left = mayHold() ? this.kept : 0;
    let bytes = 0;
    return held.waiting
      .filter((one) => (one.sinceMs <= sinceMs || !fits(one, room) || left-- <= 0) && one.isMovable)
      .slice(0, BATCH)
      .filter(({ delivery: { body } }) => (bytes += body.length) - body.length < BATCH_BYTES);
  }

  async #move(): Promise<void> {
    const { held, line } = this.#setup;
    if (!await this.hasRoom()) return;
    const messages = this.#excess();
    if (messages.length === 0) return;
    held.reserve(messages);
    let entries: Added["entries"] = [];
    try {
      const added = await line.add(messages);
      entries = added.isUncertain ? await this.#verify(added.entries) : added.entries;
    } finally {
      held.unreserve(messages.filter((_, at) => entries[at] === undefined));
    }
    // The broker delivers a lost message again.
    line.withdraw(entries.filter((entry, at) => entry && messages[at]!.isLost) as StoredTimer[]);
    const moved = messages.filter(({ isLost }, at) => entries[at] && !isLost);
    line.confirm(entries.filter((entry, at) => entry && !messages[at]!.isLost) as StoredTimer[]);
    this.#setup.joined(moved);
    await this.#settle(moved, { kind: "ack" });
  }

  /** The messages wait until the store can tell whether it has them. Otherwise they might run twice. */
  async #verify(entries: Added["entries"]): Promise<Added["entries"]> {
    const { line, receiving } = this.#setup;
    const written = entries as readonly StoredTimer[];
    for (;;) {
      const verified = await line.verify(written).catch(() => undefined);
      if (verified?.entries.includes(undefined)) this.#rest();
      if (verified) return verified.entries;
      if (receiving.aborted) break;
      await sleep(this.#parts.host.clock, BACK_OFF_MS, receiving);
    }
    line.withdraw(written);
    return [];
  }

  /**
   * A message that cannot be moved stays while the line has work for other workers: a requeue would only bring it
   * back with the next sweep, and some brokers count that.
   */
  #returnStuck(): void {
    const { held, line, mayHold } = this.#setup;
    const { calls, host: { clock, consuming: { policy } } } = this.#parts;
    const othersMayIdle = !line.hasWaiting || calls.isDown;
    const isHarmless = policy.returnsInPlace && policy.shutdown === "return";
    const holdMs = othersMayIdle && isHarmless ? HOLD_MS : policy.maxHoldMs || Infinity;
    const sinceMs = mayHold() ? clock.elapsed() - holdMs : isHarmless ? Infinity : -Infinity;
    const stuck = held.waiting.filter((one) => one.sinceMs <= sinceMs);
    if (stuck.length === 0) return;
    this.returned += stuck.length;
    stuck.sort((a, b) => a.sinceMs - b.sinceMs);
    void this.#settle(stuck, { kind: "return", unstarted: true });
  }

  /** It never rejects. After a failure the broker delivers the message again. */
  async #settle(messages: readonly HeldMessage[], settlement: Settlement): Promise<void> {
    const { held, source } = this.#setup;
    held.remove(messages);
    if (messages.length === 0) return;
    const batch = messages.map(({ delivery }) => ({ delivery, settlement }));
    await promiseOf(() => Promise.allSettled(source.settle(batch))).catch(() => {});
  }

  #rest(): void {
    this.#restsUntilMs = this.#parts.host.clock.elapsed() + BACK_OFF_MS;
  }
}

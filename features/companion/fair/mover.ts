/**
 * _Moves_ messages that a fair worker does not need soon from its buffer (`HeldBuffer`) to the _line_,
 * the queue's stored backlog in which keys take turns. `Intake` calls `move` periodically, after it
 * has buffered messages, and after each move.
 *
 * A move stores copies before it acknowledges the originals, so a crash can duplicate messages but
 * cannot lose them. Messages that cannot be moved may be requeued instead.
 *
 * On SQS, each moved message costs one extra send, receive and delete.
 *
 * @module
 */

import { callAsPromise, sleep } from "../../../internal/util/timeouts.ts";
import type { Settlement, Subscription } from "../../../transports/kit/transport.ts";
import type { StoredTimer } from "../store/store.ts";
import type { Demand } from "./demand.ts";
import { type HeldBuffer, type HeldMessage, tryAdmit } from "./held.ts";
import {
  type AddResult,
  type Line,
  type LineParts,
  MAX_BATCH_BYTES,
  MAX_BATCH_SIZE,
} from "./line.ts";

/** How long a message may wait for a free slot before other workers must be able to get it. */
const MAX_HOLD_MS = 2_000;

/** How long moves are suspended after the store has failed or the line was found full. */
const BACKOFF_MS = 1_000;

export interface MoverSetup {
  readonly source: Subscription;
  readonly line: Line;
  readonly held: HeldBuffer;
  readonly demand: Demand;
  readonly receiving: AbortSignal;
  /** False while the buffer must be empty: the worker is stopping, or isolating a crash suspect. */
  mayHold(): boolean;
  /** Called with the messages that were stored in the line. */
  joined(messages: readonly HeldMessage[]): void;
  /** Called when a move has finished, even if it failed. */
  moved(): void;
}

/** Moves messages for one subscription, with at most one move in progress. */
export class Mover {
  readonly #parts: LineParts;
  readonly #setup: MoverSetup;
  /** The number of messages that were requeued, less one for each later arrival. */
  #requeuedCount = 0;
  #moving: Promise<void> | undefined;
  #backoffUntilMs = -Infinity;
  /** True from a failed move until the store's replicas have confirmed an empty write. */
  #isAwaitingReplicas = false;

  constructor(parts: LineParts, setup: MoverSetup) {
    this.#parts = parts;
    this.#setup = setup;
  }

  /** False while the store or its replicas are down, and after a failure or a full line. */
  get mayMove(): boolean {
    return !this.#parts.calls.isDown && !this.#isAwaitingReplicas &&
      this.#parts.host.clock.elapsed() >= this.#backoffUntilMs;
  }

  get isMoving(): boolean {
    return this.#moving !== undefined;
  }

  /** True while messages that were requeued may still be on the broker. */
  get hasRequeued(): boolean {
    return this.#requeuedCount > 0;
  }

  recordArrivals(count: number): void {
    this.#requeuedCount = Math.max(0, this.#requeuedCount - count);
  }

  /** Called when the broker is empty. */
  forgetRequeued(): void {
    this.#requeuedCount = 0;
  }

  /** Returns false, and starts a backoff, if the line is full or the store fails. */
  async hasRoom(): Promise<boolean> {
    const hasRoom = await this.#setup.line.hasRoom().catch(() => false);
    if (!hasRoom) this.#backOff();
    return hasRoom;
  }

  /** Starts a move if the buffer has excess messages. Otherwise it may requeue stuck messages. */
  move(): void {
    if (this.#moving || this.#setup.held.size === 0) return;
    if (!this.mayMove || this.#selectExcess().length === 0) return this.#requeueStuck();
    this.#moving = this.#moveBatch().catch(() => this.#backOff()).then(() => {
      this.#moving = undefined;
      this.#setup.moved();
    });
  }

  /** Resolves when no move is in progress. It never rejects. */
  async idle(): Promise<void> {
    while (this.#moving) await this.#moving;
  }

  /**
   * Returns one batch of movable messages that have waited too long, whose key has no room in the
   * worker, or that exceed the number to keep. The last message may cross the byte limit.
   */
  #selectExcess(): HeldMessage[] {
    const { held, demand, mayHold } = this.#setup;
    const room = demand.keyRoom();
    const cutoffMs = this.#parts.host.clock.elapsed() - MAX_HOLD_MS;
    let toKeep = mayHold() ? demand.keepCount : 0;
    let bytes = 0;
    // The order matters: `tryAdmit` counts the message against its key, and only a message that fits
    // uses up one of the places to keep.
    return held.waiting
      .filter((message) => {
        if (message.sinceMs <= cutoffMs) return message.isMovable;
        const isAdmitted = tryAdmit(message, room);
        if (!isAdmitted || toKeep <= 0) return message.isMovable;
        toKeep--;
        return false;
      })
      .slice(0, MAX_BATCH_SIZE)
      .filter(({ delivery: { body } }) => {
        const hasRoom = bytes < MAX_BATCH_BYTES;
        bytes += body.length;
        return hasRoom;
      });
  }

  async #moveBatch(): Promise<void> {
    const { held, line } = this.#setup;
    if (!await this.hasRoom()) return;
    const messages = this.#selectExcess();
    if (messages.length === 0) return;
    held.removeFromWaiting(messages);
    let entries: AddResult["entries"] = [];
    try {
      const added = await line.add(messages);
      entries = added.isUncertain ? await this.#verifyWrite(added.entries) : added.entries;
    } finally {
      const unmoved = messages.filter((_, i) => entries[i] === undefined);
      held.addToWaiting(unmoved);
      const hasFailed = unmoved.some(({ isIdTaken }) => !isIdTaken);
      if (hasFailed && this.#parts.calls.waitsForReplicas) void this.#awaitReplicas();
    }
    // The broker will redeliver any message that it took back during the write, so drop its entry.
    line.withdraw(entries.filter((entry, i) => entry && messages[i]!.isLost) as StoredTimer[]);
    const moved = messages.filter(({ isLost }, i) => entries[i] && !isLost);
    line.confirm(entries.filter((entry, i) => entry && !messages[i]!.isLost) as StoredTimer[]);
    this.#setup.joined(moved);
    await this.#settle(moved, { kind: "ack" });
  }

  /**
   * Suspends moves until an empty write succeeds. A move without the replicas takes seconds to fail,
   * and no handler can have its messages meanwhile. It never rejects.
   */
  async #awaitReplicas(): Promise<void> {
    const { line, receiving } = this.#setup;
    this.#isAwaitingReplicas = true;
    while (!receiving.aborted && !await line.areReplicasUp()) {
      await sleep(this.#parts.host.clock, BACKOFF_MS, receiving);
    }
    this.#isAwaitingReplicas = false;
  }

  /**
   * Finds out which entries an unanswered write has stored. It retries until the store answers or
   * the worker stops. The messages stay hidden meanwhile, because they might otherwise run twice.
   */
  async #verifyWrite(entries: AddResult["entries"]): Promise<AddResult["entries"]> {
    const { line, receiving } = this.#setup;
    const uncertainEntries = entries as readonly StoredTimer[];
    for (;;) {
      const result = await line.verify(uncertainEntries).catch(() => undefined);
      if (result?.entries.includes(undefined)) this.#backOff();
      if (result) return result.entries;
      if (receiving.aborted) break;
      await sleep(this.#parts.host.clock, BACKOFF_MS, receiving);
    }
    line.withdraw(uncertainEntries);
    return [];
  }

  /**
   * Requeues messages that have waited too long and were not moved. While the line has work for
   * other workers, the messages stay buffered as long as the broker allows. After a requeue,
   * `Intake` would only fetch them again, and some brokers count that as another delivery.
   */
  #requeueStuck(): void {
    const { held, line, mayHold } = this.#setup;
    const { calls, host: { clock, transport: { policy } } } = this.#parts;
    const peersMayIdle = !line.hasWaiting || calls.isDown;
    const isRequeueFree = policy.returnsInPlace && policy.shutdown === "return";
    const holdMs = peersMayIdle && isRequeueFree ? MAX_HOLD_MS : policy.maxHoldMs || Infinity;
    // A _free_ requeue keeps the message's position and uses no attempt. If the buffer must be
    // emptied, requeue everything if that is free, and otherwise nothing.
    const cutoffMs = mayHold() ? clock.elapsed() - holdMs : isRequeueFree ? Infinity : -Infinity;
    const stuck = held.waiting.filter((message) => message.sinceMs <= cutoffMs);
    if (stuck.length === 0) return;
    this.#requeuedCount += stuck.length;
    stuck.sort((a, b) => a.sinceMs - b.sinceMs);
    void this.#settle(stuck, { kind: "return", unstarted: true });
  }

  /** Never rejects, because the broker redelivers a message whose settlement fails. */
  async #settle(messages: readonly HeldMessage[], settlement: Settlement): Promise<void> {
    const { held, source } = this.#setup;
    held.remove(messages);
    if (messages.length === 0) return;
    const batch = messages.map(({ delivery }) => ({ delivery, settlement }));
    await callAsPromise(() => Promise.allSettled(source.settle(batch))).catch(() => {});
  }

  #backOff(): void {
    this.#backoffUntilMs = this.#parts.host.clock.elapsed() + BACKOFF_MS;
  }
}

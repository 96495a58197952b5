/**
 * Hands buffered messages over to other workers while slow handlers keep a `Shared` consumer open.
 *
 * Pulsar takes a message back without counting a redelivery only when its consumer closes. Until
 * then, the worker can publish a copy to the end of the topic and acknowledge the original. It does
 * so in three cases:
 *
 * - The consumer has stopped receiving, and another consumer is idle. The topic must have no other
 *   subscription and no ready messages, so that the copy is next in line, and no other subscription
 *   receives it.
 * - Delayed messages that arrived early (see `early_messages.ts`) have become due, and more of them
 *   wait than the worker would have prefetched. The same conditions apply.
 * - A _fair_ worker, which shares its handlers among tenants, has a _surplus_: more than `maxKept`
 *   buffered messages, because earlier requests for messages cannot be withdrawn. A fair queue has
 *   its topic to itself, and if the backlog is short, the workers soon reach the copies.
 *
 * @module
 */

import { type Clock, type PublishOutcome, raceAbort } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/** The delay before the first check. It doubles after each check, up to the maximum. */
const INITIAL_INTERVAL_MS = 250;
const MAX_INTERVAL_MS = 1_000;
/**
 * While the broker has more ready messages than this, a surplus stays in the buffer. The fair
 * worker then gets the surplus first when it next receives the backlog in bulk.
 */
const MAX_SHORT_BACKLOG = 1_000;

export interface HandOverSetup {
  readonly clock: Clock;
  readonly buffer: ReceiveBuffer;
  /** `current` is the open consumer. It is only compared, to detect that the consumer was lost. */
  readonly connection: { readonly current: unknown };
  /** How many buffered messages are tolerated. `Infinity` unless the worker is fair. */
  readonly maxKept: number;
  /** How many buffered messages are tolerated after early messages have become due. */
  readonly prefetch: number;
  /** False if a copy would lose a redelivery or crash count, or the message is in a batch. */
  mayCopy(received: PulsarReceived): boolean;
  /** True if another consumer is idle, no message is ready, and no other subscription exists. */
  hasIdleConsumer(signal: AbortSignal): Promise<boolean>;
  countReady(): Promise<number>;
  copy(messages: readonly PulsarReceived[]): Promise<readonly PublishOutcome[]>;
  acknowledge(received: PulsarReceived): void;
}

/** Replaces the buffered messages of one subscription with copies. */
export class HandOver {
  readonly #setup: HandOverSetup;
  readonly #closing: AbortController = new AbortController();
  #hasStoppedReceiving = false;
  /** True from when an early message overfills the buffer, until the checks end. */
  #hasOverfilled = false;
  #checkLoop: Promise<void> | undefined;

  constructor(setup: HandOverSetup) {
    this.#setup = setup;
  }

  /** Starts the periodic checks if there is a surplus. They continue while the surplus lasts. */
  start(): void {
    if (this.#hasSurplus) this.#checkLoop ??= this.#runChecks();
  }

  /** Called after an early message has entered the buffer. Starts the checks if it is overfull. */
  earlyMessageBecameDue(): void {
    if (this.#setup.buffer.length <= this.#setup.prefetch) return;
    this.#hasOverfilled = true;
    this.#checkLoop ??= this.#runChecks();
  }

  /** Records that the consumer has stopped receiving, and checks periodically until it closes. */
  stopped(): void {
    this.#hasStoppedReceiving = true;
    this.#checkLoop ??= this.#runChecks();
  }

  /** Stops the checks, and waits for the copies that are being published. Never rejects. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#checkLoop;
  }

  get #hasSurplus(): boolean {
    return this.#setup.buffer.length > this.#setup.maxKept;
  }

  get #isOverfull(): boolean {
    return this.#hasOverfilled && this.#setup.buffer.length > this.#setup.prefetch;
  }

  async #runChecks(): Promise<void> {
    const { clock, buffer } = this.#setup;
    const { signal } = this.#closing;
    let waitMs = INITIAL_INTERVAL_MS;
    try {
      do {
        const bufferedBefore = new Set(buffer.messages);
        await clock.sleep(waitMs, signal);
        if (signal.aborted) return;
        waitMs = Math.min(2 * waitMs, MAX_INTERVAL_MS);
        // Give up if a copy was not confirmed.
        if (
          await this.#shouldHandOver(bufferedBefore) && !signal.aborted &&
          !await this.#replaceWithCopies()
        ) return;
      } while (this.#hasStoppedReceiving || this.#hasSurplus || this.#isOverfull);
    } catch {
      // The worker can still receive the remaining messages, or the close requeues them.
    } finally {
      this.#hasOverfilled = false;
      this.#checkLoop = undefined;
    }
  }

  /** @param bufferedBefore The messages that were already buffered one interval ago. */
  async #shouldHandOver(bufferedBefore: ReadonlySet<PulsarReceived>): Promise<boolean> {
    const { buffer, maxKept, prefetch, mayCopy, countReady, hasIdleConsumer } = this.#setup;
    const { signal } = this.#closing;
    if (!buffer.messages.some(mayCopy)) return false;
    const countStuck = (): number =>
      buffer.messages.filter((message) => bufferedBefore.has(message)).length;
    const isSurplusStuck = (): boolean => countStuck() > maxKept;
    if (!isSurplusStuck()) {
      const mayShare = this.#hasStoppedReceiving || (this.#isOverfull && countStuck() > prefetch);
      return mayShare && await hasIdleConsumer(signal);
    }
    // If counting fails, hand over anyway. It is better for the messages to move to the end of the
    // topic than to wait here for the slowest handler.
    const readyCount = await raceAbort(countReady(), signal).catch(() => 0);
    return readyCount <= MAX_SHORT_BACKLOG && isSurplusStuck();
  }

  /** Returns false if a copy was not confirmed. Its original is then back in the buffer. */
  async #replaceWithCopies(): Promise<boolean> {
    const { buffer, connection, mayCopy, copy, acknowledge } = this.#setup;
    const consumer = connection.current;
    // Remove the originals first, so that no receive takes one while its copy is being published.
    const originals = buffer.drop(buffer.messages.filter(mayCopy));
    const outcomes = await copy(originals).catch((): readonly PublishOutcome[] => []);
    // The broker redelivers the messages of a lost consumer.
    if (consumer !== connection.current) return true;
    const notCopied: PulsarReceived[] = [];
    for (const [index, received] of originals.entries()) {
      if (outcomes[index]?.status === "confirmed") acknowledge(received);
      else notCopied.push(received);
    }
    buffer.prepend(notCopied);
    return notCopied.length === 0;
  }
}

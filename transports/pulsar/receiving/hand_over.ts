/**
 * Passes on the messages that wait in a `Shared` consumer while slow handlers keep it open: those of a consumer that
 * has stopped receiving, and the surplus that the remaining permits of a fair worker have brought.
 *
 * The broker takes a message back uncounted only when its consumer closes. Until then a copy can take its place. That
 * is harmless when nothing else waits, because the end of the topic is its head then, and no other subscription exists.
 * A fair queue has its topic to itself, and its workers soon reach the end of a short backlog.
 *
 * @module
 */

import { type Clock, firstOf, type PublishOutcome } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/** Interval of the looks, in milliseconds. It doubles up to a bound. */
const INTERVAL_MS = 250;
const MAX_INTERVAL_MS = 1_000;
/** A surplus keeps its place while more messages than this are ready. The worker's next sweep begins with it. */
const SHORT_BACKLOG = 1_000;

/** The consumer, as its hand-over sees it. */
export interface HandOverSetup {
  readonly clock: Clock;
  readonly buffer: ReceiveBuffer;
  readonly connection: { readonly current: unknown };
  /** More waiting messages than this are a surplus. */
  readonly maxKept: number;
  mayCopy(received: PulsarReceived): boolean;
  /** True when another consumer waits in vain, and nobody else would get a copy. */
  hasIdleConsumer(signal: AbortSignal): Promise<boolean>;
  countReady(): Promise<number>;
  copy(messages: readonly PulsarReceived[]): Promise<readonly PublishOutcome[]>;
  acknowledge(received: PulsarReceived): void;
}

/** Replaces the waiting messages of one subscription with copies. */
export class HandOver {
  readonly #setup: HandOverSetup;
  readonly #closing: AbortController = new AbortController();
  #isStopped = false;
  #running: Promise<void> | undefined;

  constructor(setup: HandOverSetup) {
    this.#setup = setup;
  }

  /** Begins to look, if there is a surplus. */
  start(): void {
    if (this.#hasSurplus) this.#running ??= this.#run();
  }

  /** Notes that the consumer has stopped receiving, and looks until it closes. */
  stopped(): void {
    this.#isStopped = true;
    this.#running ??= this.#run();
  }

  /** Waits for the copies that are on their way. It never rejects. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#running;
  }

  get #hasSurplus(): boolean {
    return this.#setup.buffer.length > this.#setup.maxKept;
  }

  async #run(): Promise<void> {
    const { clock, buffer } = this.#setup;
    const { signal } = this.#closing;
    let waitMs = INTERVAL_MS;
    try {
      do {
        const earlier = new Set(buffer.messages);
        await clock.sleep(waitMs, signal);
        if (signal.aborted) return;
        waitMs = Math.min(2 * waitMs, MAX_INTERVAL_MS);
        if (await this.#isWanted(earlier) && !signal.aborted && !await this.#replace()) return;
      } while (this.#isStopped || this.#hasSurplus);
    } catch {
      // The worker receives what is left, or the close requeues it.
    } finally {
      this.#running = undefined;
    }
  }

  /** @param earlier The messages that waited at the last look. */
  async #isWanted(earlier: ReadonlySet<PulsarReceived>): Promise<boolean> {
    const { buffer, maxKept, mayCopy, countReady, hasIdleConsumer } = this.#setup;
    const { signal } = this.#closing;
    if (!buffer.messages.some(mayCopy)) return false;
    const isStuck = (): boolean =>
      buffer.messages.filter((one) => earlier.has(one)).length > maxKept;
    if (!isStuck()) return this.#isStopped && await hasIdleConsumer(signal);
    // Without a count, a later place is better than a wait for the longest job.
    const ready = await firstOf(countReady(), signal).catch(() => 0);
    return ready <= SHORT_BACKLOG && isStuck();
  }

  /** Returns false when a copy was not confirmed. */
  async #replace(): Promise<boolean> {
    const { buffer, connection, mayCopy, copy, acknowledge } = this.#setup;
    const consumer = connection.current;
    // A receive must not get an original while its copy is written.
    const spare = buffer.drop(buffer.messages.filter(mayCopy));
    const outcomes = await copy(spare).catch((): readonly PublishOutcome[] => []);
    // The broker redelivers the messages of a lost consumer.
    if (consumer !== connection.current) return true;
    const kept: PulsarReceived[] = [];
    for (const [at, received] of spare.entries()) {
      if (outcomes[at]?.status === "confirmed") acknowledge(received);
      else kept.push(received);
    }
    buffer.putBack(kept);
    return kept.length === 0;
  }
}

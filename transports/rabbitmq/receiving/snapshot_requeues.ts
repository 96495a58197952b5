/**
 * Waits, when a tool's snapshot closes, until the messages that it requeued are back on the queue.
 *
 * A quorum queue puts them back a moment later, and until then the next snapshot would count too
 * few. With a delivery limit of 0, it deletes them instead. AMQP does not reveal that limit, so
 * the count is the only sure sign of the loss. A length limit lowers the count too, so there is no
 * warning if the management API shows that the queue is not a quorum queue.
 *
 * A tool learns of a limit of 0 from that API, or from `x-delivery-limit` in `arguments`. If it
 * does not, a redrive or drop with a filter can delete the messages that it skips, Ctrl-C deletes
 * the batch in progress, and browsing the first few dead letters deletes those.
 *
 * @module
 */

import { type Book, sleep, type TransportContext } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import type { Consumer } from "./consumer.ts";
import type { Arrival } from "./consumer_channel.ts";

/** How many times a closing snapshot checks whether its messages are back on the queue. */
const MAX_POLLS = 50;
const POLL_MS = 20;

type QueueState = Awaited<ReturnType<Queues["describe"]>>;

/** Tracks the requeues that one snapshot has made since its latest `basic.get`. */
export class SnapshotRequeues {
  readonly #book: Book<Arrival>;
  readonly #queues: Queues;
  readonly #context: TransportContext;
  readonly #mayHaveZeroLimit: boolean;
  /** The ready messages after the latest `basic.get`, plus the copies put back since then. */
  #readyWithoutRequeues = 0;
  #nacksSinceLastFetch = 0;

  /** @param mayHaveZeroLimit False if the management API has ruled out a delivery limit of 0. */
  constructor(
    book: Book<Arrival>,
    queues: Queues,
    context: TransportContext,
    mayHaveZeroLimit: boolean,
  ) {
    this.#book = book;
    this.#queues = queues;
    this.#context = context;
    this.#mayHaveZeroLimit = mayHaveZeroLimit;
  }

  /** Records a `basic.get` that left `readyCount` messages on the queue. */
  recordFetch(readyCount: number): void {
    this.#readyWithoutRequeues = readyCount;
    this.#nacksSinceLastFetch = 0;
  }

  recordNack(): void {
    this.#nacksSinceLastFetch++;
  }

  /** Records a message that went back as a copy, which must not be mistaken for a requeue. */
  recordCopy(): void {
    this.#readyWithoutRequeues++;
  }

  /** Closes the channel, which requeues its unsettled messages, and waits for the requeues. */
  async closeChannel(consumer: Consumer): Promise<void> {
    const heldCount = consumer.inFlight;
    const readyBefore = heldCount > 0
      ? (await this.#describe())?.ready
      : this.#readyWithoutRequeues;
    await consumer.current?.close();
    const requeuedCount = heldCount > 0 ? heldCount : this.#nacksSinceLastFetch;
    if (requeuedCount === 0 || readyBefore === undefined) return;
    const missingCount = await this.#countMissing(readyBefore, requeuedCount);
    if (missingCount > 0 && this.#mayHaveZeroLimit) this.#warnOfLoss(missingCount);
  }

  /** Polls until the requeued messages are back. Returns 0 if they are, or if it cannot tell. */
  async #countMissing(readyBefore: number, requeuedCount: number): Promise<number> {
    const { ended } = this.#book;
    let previousReady = readyBefore;
    for (let pollsLeft = MAX_POLLS;; pollsLeft--) {
      const state = await this.#describe();
      // A falling count means that another client is taking messages, perhaps the requeued ones.
      if (state === undefined || state.ready < previousReady) return 0;
      previousReady = state.ready;
      const missingCount = readyBefore + requeuedCount - state.ready;
      if (missingCount <= 0 || ended.aborted) return 0;
      // A consumer may have received them. A quorum queue also counts each `basic.get` as a
      // consumer until it has processed the requeue, so a slow broker causes no warning.
      if (pollsLeft === 1) return state.consumers === 0 ? missingCount : 0;
      await sleep(this.#context.clock, POLL_MS, ended);
    }
  }

  /** Returns undefined if the queue or the connection is gone. */
  #describe(): Promise<QueueState> {
    return this.#queues.describe(this.#book.queue).catch(() => undefined);
  }

  #warnOfLoss(count: number): void {
    const subject = count === 1 ? "1 message that was" : `${count} messages that were`;
    const message = `${subject} put back on '${this.#book.queue}' did not reappear. A quorum ` +
      "queue with a delivery limit of 0 deletes such messages, or sends them to its dead-letter " +
      "exchange. If this queue has that limit, set 'managementUrl', or 'x-delivery-limit' in " +
      "'arguments', before you read it again. If it has no such limit, its length limit has " +
      "dropped messages, they have expired, or a polling worker has taken them";
    this.#context.emit({ type: "warning", code: "deliveryLimit", message });
  }
}

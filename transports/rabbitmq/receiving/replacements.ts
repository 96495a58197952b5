/**
 * RabbitMQ cannot change, delay or move a delivered message. So a subscription publishes a
 * _replacement_, and acknowledges the original once the broker has confirmed it. The replacement is
 * a _copy_ on the same queue, or a _record_ on the dead-letter queue. A _companion_ is an optional
 * store alongside the broker. `Contract:` cites the BabelQueue wire contract.
 *
 * @module
 */

import {
  backOffMs,
  type Book,
  type BookEntry,
  combineSignals,
  isTooLargeError,
  Once,
  type PublishOutcome,
  raceAbort,
  type Settlement,
  type SettleResult,
  sleep,
  type TransportContext,
} from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import type { RabbitProperties } from "../client.ts";
import type { Arrival } from "./consumer_channel.ts";
import { NoDelayError } from "../publishing/delay_queues.ts";
import { LengthLimit } from "../publishing/length_limit.ts";
import type { Management } from "../connecting/management.ts";
import type { ResolvedOptions } from "../options.ts";
import type { OwnCopies } from "./own_copies.ts";
import { type Draft, Publication } from "../publishing/publication.ts";
import type { Publisher } from "../publisher.ts";
import { routedToOf, withRoutedTo } from "./routed_to.ts";

const MAX_COPY_BACKOFF_MS = 5_000;

/** A replacement (copy or record) that awaits its confirm. Aborting `abortController` gives up on it. */
interface PendingReplacement {
  readonly copy: Publication;
  readonly abortController: AbortController;
  readonly outcome: Promise<PublishOutcome>;
}

export interface ReplacementSetup {
  readonly context: TransportContext;
  readonly options: ResolvedOptions;
  readonly receiving: { readonly queues: Queues };
  readonly replacementPublisher: Publisher;
  readonly management: Management | undefined;
  /** Set once any queue of this transport is known to reject publishes at `max-length-bytes`. */
  readonly byteLimit: { isKnown: boolean };
}

export class Replacements {
  readonly #book: Book<Arrival>;
  readonly #setup: ReplacementSetup;
  readonly #ownCopies: OwnCopies | undefined;
  readonly #pendingReplacements: WeakMap<Arrival, PendingReplacement> = new WeakMap();
  /** Detects that the queue may be too full to take a delayed copy when it is due. */
  readonly #lengthLimit: LengthLimit;
  readonly #emittedWarnings: Once = new Once();

  constructor(book: Book<Arrival>, setup: ReplacementSetup, ownCopies: OwnCopies | undefined) {
    const { context, options, receiving } = setup;
    this.#book = book;
    this.#setup = setup;
    this.#ownCopies = ownCopies;
    this.#lengthLimit = new LengthLimit(book.queue, {
      options,
      queues: receiving.queues,
      management: setup.management,
      clock: context.clock,
      onByteLimit: ({ message, cure }) => {
        setup.byteLimit.isKnown = true;
        // If there is a companion (`countsCrashes`), it holds the delayed retries from now on, so
        // the user needs no warning.
        if (book.options.countsCrashes || !this.#emittedWarnings.first("byteLimit")) return;
        context.emit({ type: "warning", code: "delayFallback", message: `${message}; ${cure}` });
      },
    });
  }

  /** Gives up on the message's pending replacement, if it has one. */
  abort(arrived: Arrival): void {
    this.#pendingReplacements.get(arrived)?.abortController.abort();
  }

  /**
   * Publishes a replacement, and acknowledges the original only after the broker has confirmed it.
   * Contract: Q8, Q9, G36.
   */
  async replaceAndAck(
    entry: BookEntry<Arrival>,
    settlement: Settlement,
    draft: Draft,
  ): Promise<SettleResult> {
    const { handle: arrived, handle: { consumerChannel, message } } = entry;
    const publishReplacement = (deadline: AbortSignal) =>
      this.#publishReplacement(settlement, draft, arrived, deadline);
    const isStillUnsettled = await this.#book.write(entry, draft.place.queue, publishReplacement);
    const { queue, deadLetters } = draft.place;
    if (deadLetters) this.#setup.receiving.queues.renewals.recordDeadLetter(queue);
    return isStillUnsettled && consumerChannel.ack(message) ? "settled" : "expired";
  }

  /**
   * Publishes a replacement, or joins its pending publish. During a memory or disk alarm, the
   * broker blocks a publish without losing it. So the publish stays pending after `deadline`, and
   * the worker's next try waits for it instead of creating a duplicate.
   */
  async #startOrJoinPublish(
    draft: Draft,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    let pending = this.#pendingReplacements.get(arrived);
    if (pending === undefined) {
      const abortController = new AbortController();
      const copy = this.#buildPublication(draft, arrived);
      pending = {
        copy,
        abortController,
        outcome: this.#publishOnce(copy, arrived, abortController.signal),
      };
      this.#pendingReplacements.set(arrived, pending);
    }
    const { copy, abortController } = pending;
    const outcome = await raceAbort(pending.outcome, deadline, () => {
      // If an unresponsive delay queue is to blame, the next try starts over with another one.
      if (this.#setup.replacementPublisher.avoidDelayQueueOf(copy)) {
        this.#pendingReplacements.delete(arrived);
        abortController.abort();
      }
      throw new Error("timed out waiting for the broker's confirmation");
    });
    this.#pendingReplacements.delete(arrived);
    return outcome;
  }

  /**
   * Publishes a replacement. A delayed copy normally waits in a _delay queue_, from which it
   * expires into its work queue. If the broker cannot delay the copy, the outcome is a failure
   * caused by a `NoDelayError`. The worker then waits, and asks for a copy without a delay.
   */
  async #publishReplacement(
    settlement: Settlement,
    draft: Draft,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    const { delayMs = 0 } = draft.place;
    // A nearly full queue may have no room when the copy is due. Throwing makes the worker keep the
    // message instead. That is not possible after a stop, or while an earlier copy is in flight.
    if (delayMs > 0 && !this.#book.stopped.aborted && !this.#pendingReplacements.has(arrived)) {
      const refusal = await this.#lengthLimit.tryHold(arrived, settlement);
      if (refusal !== undefined && !this.#book.stopped.aborted) throw refusal;
    }
    const outcome = await this.#startOrJoinPublish(draft, arrived, deadline);
    const cause = "error" in outcome ? outcome.error.cause : undefined;
    if (cause instanceof NoDelayError) this.#warnOfLocalDelay(cause);
    return [outcome];
  }

  /**
   * Publishes a copy, retrying until it is confirmed or `deadline` aborts, and acknowledges the
   * original after a confirm. Returns false if the channel closed or `deadline` aborted first.
   */
  async requeueAsCopy(
    arrived: Arrival,
    properties: RabbitProperties,
    deadline: AbortSignal,
  ): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    const { clock, random } = this.#setup.context;
    const draft = { place: { queue: this.#book.queue }, body: message.content, properties };
    for (let failures = 1; !deadline.aborted; failures++) {
      const outcome = await this.#publishOnce(
        this.#buildPublication(draft, arrived),
        arrived,
        deadline,
      );
      if (outcome.status === "confirmed") return consumerChannel.ack(message);
      if (deadline.aborted) break;
      // The broker's size limit was lowered after it accepted the original, so no copy can succeed.
      if (isTooLargeError(outcome.error)) return consumerChannel.nack(message);
      this.#warnOfRefusedCopy(outcome.error);
      await sleep(clock, backOffMs(failures, random(), MAX_COPY_BACKOFF_MS), deadline);
    }
    return false;
  }

  #buildPublication(draft: Draft, { message }: Arrival): Publication {
    const properties = withRoutedTo(draft.properties, routedToOf(this.#book.queue, message));
    const inheritsHeaders = true;
    const { delayExchange } = this.#setup.options;
    return new Publication({ ...draft, properties }, inheritsHeaders, delayExchange);
  }

  /** Gives up if the original's channel closes, because the broker then requeues the original. */
  async #publishOnce(
    copy: Publication,
    arrived: Arrival,
    deadline: AbortSignal,
  ): Promise<PublishOutcome> {
    const { window } = this.#setup.replacementPublisher;
    const { signal, end } = combineSignals([deadline, arrived.consumerChannel.dead]);
    this.#ownCopies?.recordPublish(copy);
    const [outcome] = await window.publish(copy.place.queue, [copy], signal).finally(end);
    return outcome!;
  }

  #warnOfLocalDelay(error: NoDelayError): void {
    if (!this.#emittedWarnings.first("delayFallback")) return;
    const message =
      `the broker cannot delay retries for '${this.#book.queue}', so they wait in the ` +
      `worker instead, for at most retry.maxLocalDelayMs. ${error.message}`;
    this.#setup.context.emit({ type: "warning", code: "delayFallback", message });
  }

  #warnOfRefusedCopy(error: Error): void {
    if (!this.#emittedWarnings.first("returnRefused")) return;
    const message =
      `the worker could not requeue a message on '${this.#book.queue}' by republishing it: ` +
      `${error.message}. The worker will try again. It republishes because an ordinary requeue ` +
      "marks the message as redelivered and can count towards a delivery limit";
    this.#setup.context.emit({ type: "warning", code: "returnRefused", message });
  }
}

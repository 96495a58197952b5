/**
 * Reads the dead letters that `planRetryJobs` chooses from. A queue may hold millions of them, so
 * each is reduced to a summary without its body.
 *
 * @module
 */

import { ownProperty } from "../../../core/fold.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { JobRecord } from "../../jobs/record_format.ts";
import { seedOf } from "../../jobs/split_messages.ts";
import { resolveOptions } from "../../redrive/options.ts";
import { plan } from "../../redrive/plan.ts";
import { createTargetCheck } from "../../redrive/targets.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { type Look, scanBroker } from "../reading/look.ts";
import { resolveQueues } from "../reading/queues.ts";

/** Maximum number of messages kept in full, as candidates for the plan's sample. */
const MAX_SAMPLE_CANDIDATES = 50;

/** The summary of a dead letter (_letter_ for short). */
export interface Letter
  extends Pick<ParsedMessage, "id" | "urn" | "bodyDigest" | "homeQueue" | "createdAtMs"> {
  /** The dead-letter queue that holds the letter. */
  readonly source: string;
  /** The letter's position in `source`, counted from 1. */
  readonly position: number;
  /** The work queue on which the message failed. */
  readonly queue: string;
  readonly failedAtMs: number;
  /**
   * True if it has `dead_letter.failed_at`. The broker's own dead-lettering does not add that, so
   * another failure would then look the same.
   */
  readonly hasFailureTime: boolean;
  /** For the message of a job that waits for other jobs: the prefix of those jobs' ids. */
  readonly seed: string | undefined;
  /** True if it matches the user's id, URN and filter. */
  readonly isWanted: boolean;
  /** Why the letter cannot be sent again, even by a redrive. Undefined if it can. */
  readonly unsendableReason: string | undefined;
  /** The tag of the consumer group that failed (Kafka, Pulsar), and the broker's message id. */
  readonly stored: { readonly copyFor?: string | undefined; readonly id?: string | undefined };
  /** The full message. Set only for the first few wanted letters. */
  readonly fullMessage: FoundMessage | undefined;
}

/** Collects the dead letters of several queues. Each dead-letter queue is read at most once. */
export class Letters {
  /** Every letter read so far, in queue order. */
  readonly all: Letter[] = [];
  readonly byId: Map<string, Letter[]> = new Map();
  /** The dead-letter queues that were read. */
  readonly sources: Set<string> = new Set();
  /** The number of dead letters that were missed because other consumers held them. */
  unseen = 0;
  readonly #bq: BabelQueue;
  readonly #browseOptions: Omit<Look, "where">;
  readonly #isWanted: (message: ParsedMessage) => boolean;
  /** True if the option `deadLetter.queue` makes all queues share one dead-letter queue. */
  readonly #hasSharedDlq: boolean;
  #wantedCount = 0;

  constructor(
    bq: BabelQueue,
    look: Omit<Look, "where">,
    isWanted: (message: ParsedMessage) => boolean,
  ) {
    this.#bq = bq;
    this.#browseOptions = look;
    this.#isWanted = isWanted;
    this.#hasSharedDlq =
      bq.internals.deadLetterQueueOf("a") === bq.internals.deadLetterQueueOf("b");
  }

  /** Reads the dead letters of these work queues, or by default of every queue the broker lists. */
  async read(queues: readonly string[] | undefined): Promise<void> {
    const { pairs, mayExist } = await resolveQueues(this.#bq, queues, this.#browseOptions.signal);
    for (const { queue, deadLetterQueue } of pairs) {
      if (this.sources.has(deadLetterQueue)) continue;
      this.sources.add(deadLetterQueue);
      if (await mayExist(deadLetterQueue)) await this.#readQueue(deadLetterQueue, queue);
    }
  }

  /**
   * Returns true if the letter has the job's queue and URN. The id alone is not enough, because an
   * event has the same id on several queues, and an id can be reused for another URN.
   */
  belongsTo({ source, queue, urn }: Letter, record: JobRecord): boolean {
    if (record.queue === undefined || (record.urn ?? urn) !== urn) return false;
    return this.#hasSharedDlq
      ? queue === record.queue
      : source === this.#bq.internals.deadLetterQueueOf(record.queue);
  }

  /**
   * Returns the full messages of a few letters. If the first read did not keep one, this browses
   * its queue again, as far as necessary. A letter that has left its queue since is omitted.
   */
  async fullMessagesOf(letters: readonly Letter[]): Promise<FoundMessage[]> {
    const messages = new Map(letters.map((letter) => [letter, letter.fullMessage]));
    const lacking = letters.filter(({ fullMessage }) => fullMessage === undefined);
    // The first read has already reported the messages that it could not see.
    const { onUnseen: _onUnseen, ...browseOptions } = this.#browseOptions;
    for (const [source, wanted] of Map.groupBy(lacking, ({ source }) => source)) {
      for await (const batch of scanBroker(this.#bq, source, browseOptions)) {
        for (const stored of batch) {
          const message = new ParsedMessage(source, stored, this.#bq.internals.limits);
          const letter = wanted.find(({ bodyDigest }) => bodyDigest === message.bodyDigest);
          if (letter !== undefined) messages.set(letter, message.toFoundMessage());
        }
        if (wanted.every((letter) => messages.get(letter) !== undefined)) break;
      }
    }
    return [...messages.values()].filter((message) => message !== undefined);
  }

  async #readQueue(source: string, workQueue: string): Promise<void> {
    const { transport, internals: { limits, deadLetterQueueOf } } = this.#bq;
    // A message may name the exchange that it was published to, instead of the queue where it
    // failed. Unless the dead-letter queue is shared, its name is the more reliable source.
    const targetOverride = this.#hasSharedDlq ? {} : { toQueue: workQueue };
    const rules = resolveOptions(source, { ...targetOverride, select: () => true }, limits);
    const checkTarget = createTargetCheck(transport, source, deadLetterQueueOf);
    const onUnseen = (count: number): unknown => {
      this.unseen += count;
      return this.#browseOptions.onUnseen?.(count);
    };
    let position = 0;
    for await (const batch of scanBroker(this.#bq, source, { ...this.#browseOptions, onUnseen })) {
      for (const stored of batch) {
        const message = new ParsedMessage(source, stored, limits);
        const { id, urn, bodyDigest, homeQueue, createdAtMs, state } = message;
        // Ask the redrive planner where it would send the message, or why it would skip it.
        const { to, skipped: skipReason } = await plan(stored, source, rules, checkTarget);
        const isWanted = this.#isWanted(message);
        const isSampleCandidate = isWanted && this.#wantedCount < MAX_SAMPLE_CANDIDATES;
        if (isWanted) this.#wantedCount++;
        position++;
        const letter: Letter = {
          id,
          urn,
          bodyDigest,
          homeQueue,
          createdAtMs,
          source,
          position,
          queue: targetOverride.toQueue ?? (to || homeQueue),
          failedAtMs: message.ageStartMs ?? 0,
          hasFailureTime:
            ownProperty(ownProperty(message.parsed, "dead_letter"), "failed_at") !== undefined,
          seed: seedOf(stored.body),
          isWanted,
          unsendableReason: state === "ready" ? skipReason : state,
          stored: { copyFor: stored.copyFor, id: stored.id },
          fullMessage: isSampleCandidate ? message.toFoundMessage() : undefined,
        };
        this.all.push(letter);
        if (!this.byId.has(id)) this.byId.set(id, []);
        this.byId.get(id)!.push(letter);
      }
    }
  }
}

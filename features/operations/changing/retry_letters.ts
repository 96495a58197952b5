/**
 * Reads the dead letters among which a retry of jobs chooses. It keeps no bodies, because a queue may hold millions.
 *
 * @module
 */

import { own } from "../../../core/fold.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { JobRecord } from "../../jobs/record.ts";
import { resolveOptions } from "../../redrive/options.ts";
import { plan } from "../../redrive/plan.ts";
import { targetCheckOf } from "../../redrive/targets.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import { type Look, scanBroker } from "../reading/look.ts";
import { queuesOf } from "../reading/queues.ts";

/** So many letters are kept whole, as candidates for the sample of the plan. */
const MAX_WHOLE = 50;

/** A dead letter without its body. */
export interface Letter
  extends Pick<Examined, "id" | "urn" | "bodyDigest" | "homeQueue" | "createdAtMs"> {
  /** Its dead-letter queue, and its position there, from 1. */
  readonly source: string;
  readonly position: number;
  /** The queue on which it failed. */
  readonly queue: string;
  readonly failedAtMs: number;
  /** False when the broker has moved it unchanged, so that the next failure looks the same. */
  readonly isDated: boolean;
  /** True when it has the id and the URN that the user has given, and passes their filter. */
  readonly isWanted: boolean;
  /** Why no redrive could send it. */
  readonly flaw: string | undefined;
  readonly stored: { readonly copyFor?: string | undefined; readonly id?: string | undefined };
  readonly whole: FoundMessage | undefined;
}

/** The dead letters of some queues. */
export class Letters {
  /** In the order of their queues. */
  readonly all: Letter[] = [];
  readonly byId: Map<string, Letter[]> = new Map();
  /** The dead-letter queues that were read. */
  readonly sources: Set<string> = new Set();
  /** The number of dead letters that others held meanwhile. */
  unseen = 0;
  readonly #bq: BabelQueue;
  readonly #look: Omit<Look, "where">;
  readonly #isWanted: (message: Examined) => boolean;
  /** True where the option `deadLetterQueue` gives all queues the same one. */
  readonly #isShared: boolean;
  #whole = 0;

  constructor(bq: BabelQueue, look: Omit<Look, "where">, isWanted: (message: Examined) => boolean) {
    this.#bq = bq;
    this.#look = look;
    this.#isWanted = isWanted;
    this.#isShared = bq.internals.deadLetterQueueOf("a") === bq.internals.deadLetterQueueOf("b");
  }

  /** Adds the dead letters of these work queues, or of all that the broker lists. */
  async read(queues: readonly string[] | undefined): Promise<void> {
    const { pairs, mayExist } = await queuesOf(this.#bq, queues, this.#look.signal);
    for (const { queue, deadLetterQueue } of pairs) {
      if (this.sources.has(deadLetterQueue)) continue;
      this.sources.add(deadLetterQueue);
      if (await mayExist(deadLetterQueue)) await this.#readOne(deadLetterQueue, queue);
    }
  }

  /** An event has one id on several queues, and an id can be used for another URN. */
  belongsTo({ source, queue, urn }: Letter, record: JobRecord): boolean {
    if (record.queue === undefined || (record.urn ?? urn) !== urn) return false;
    return this.#isShared
      ? queue === record.queue
      : source === this.#bq.internals.deadLetterQueueOf(record.queue);
  }

  async #readOne(source: string, owner: string): Promise<void> {
    const { transport, internals: { limits } } = this.#bq;
    // A message may name the exchange to which it was published, so the name of its dead-letter queue says more.
    const target = this.#isShared ? {} : { toQueue: owner };
    const rules = resolveOptions(source, { ...target, select: () => true }, limits);
    const checkTarget = targetCheckOf(transport, source);
    const onUnseen = (count: number): unknown => {
      this.unseen += count;
      return this.#look.onUnseen?.(count);
    };
    let position = 0;
    for await (const batch of scanBroker(this.#bq, source, { ...this.#look, onUnseen })) {
      for (const stored of batch) {
        const message = new Examined(source, stored, limits);
        const { id, urn, bodyDigest, homeQueue, createdAtMs, state } = message;
        const { to, skipped } = await plan(stored, source, rules, checkTarget);
        const isWanted = this.#isWanted(message);
        const isKept = isWanted && this.#whole++ < MAX_WHOLE;
        const letter: Letter = {
          id,
          urn,
          bodyDigest,
          homeQueue,
          createdAtMs,
          source,
          position: ++position,
          queue: target.toQueue ?? (to || homeQueue),
          failedAtMs: message.atMs ?? 0,
          isDated: own(own(message.parsed, "dead_letter"), "failed_at") !== undefined,
          isWanted,
          flaw: state === "ready" ? skipped : state,
          stored: { copyFor: stored.copyFor, id: stored.id },
          whole: isKept ? message.found() : undefined,
        };
        this.all.push(letter);
        if (!this.byId.has(id)) this.byId.set(id, []);
        this.byId.get(id)!.push(letter);
      }
    }
  }
}

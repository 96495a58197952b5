/**
 * Applies a retry of jobs. For each batch it stores the messages with their records, sends them, and only then removes
 * their dead letters. So after a kill, a dead letter shows what is left to do.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { HEADER_REPLAY_BYPASS } from "../../../core/headers.ts";
import { resetForRedrive } from "../../../core/splice.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import type { StoredTimer } from "../../companion/store/store.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { publishDue } from "../../companion/timers/publish_due.ts";
import { copyOfDelivery, decodeTimer, type Timer } from "../../companion/timers/timer.ts";
import { Groups } from "../../jobs/groups.ts";
import type { Records } from "../../jobs/records.ts";
import { isSameFailure, retryJob, SEND_WITHIN_MS } from "../../jobs/retrying.ts";
import { isScattered, type Step } from "../../redrive/batch.ts";
import { InPlace, removesInPlace, Source } from "../../redrive/source.ts";
import { digest } from "../model/message.ts";
import type { Advance } from "../model/plan.ts";
import type { Look } from "../reading/look.ts";
import { readRecords } from "./jobs.ts";
import { passesOver } from "./passes.ts";
import type { Retry } from "./retry_choice.ts";

/** What becomes of a retry's message that the command has not sent. */
export const TIMER_STAYS = "a worker sends it within 30 s, and without one, 'bq timers run' does";

/** The result of one batch, before its dead letters are removed. */
interface Started {
  readonly removable: Set<Delivery>;
  /** One for each letter that stays because a write has failed. */
  readonly errors: unknown[];
}

/** The writes of one plan. */
export class RetryWriter {
  readonly #bq: BabelQueue;
  readonly #records: Records;
  readonly #groups: Groups;
  readonly #retries: readonly Retry[];
  readonly #onWholeQueue: Look["onWholeQueue"];

  constructor(bq: BabelQueue, records: Records, retries: readonly Retry[], { onWholeQueue }: Look) {
    this.#bq = bq;
    this.#records = records;
    this.#groups = new Groups(records);
    this.#retries = retries;
    this.#onWholeQueue = onWholeQueue;
  }

  /** Parts go first, so that their parent finds them open and waits. */
  async *write(rate: number, stop: AbortSignal): AsyncGenerator<Advance> {
    const { parents = [], others = [] } = Object.groupBy(
      this.#retries,
      ({ record, isSpent }) => record?.group && !isSpent ? "parents" : "others",
    );
    yield* this.#writeAll(others, rate, stop);
    if (parents.length === 0) return;
    const unready = await this.#parentsOfUnretried(others);
    yield* this.#writeAll(parents.filter(({ letter }) => !unready.has(letter.id)), rate, stop);
  }

  /** Another operator may have held the letter of a part. Its parent would fail again at once. */
  async #parentsOfUnretried(retries: readonly Retry[]): Promise<Set<string>> {
    const parts = retries.filter(({ record, isSpent }) =>
      record?.parentId !== undefined && !isSpent
    );
    const seen = new Map(parts.map(({ letter, record }) => [letter.id, record]));
    const parents = new Set<string>();
    for await (const [id, record] of readRecords(this.#records, [...seen.keys()])) {
      if (isSameFailure(record, seen.get(id))) parents.add(record.parentId!);
    }
    return parents;
  }

  async *#writeAll(
    retries: readonly Retry[],
    rate: number,
    stop: AbortSignal,
  ): AsyncGenerator<Advance> {
    for (const [queue, own] of Map.groupBy(retries, ({ letter }) => letter.source)) {
      if (stop.aborted) return;
      const source = new Source(this.#bq, queue, stop);
      try {
        yield* this.#writeFrom(source, own, rate, stop);
      } finally {
        await source.close();
      }
    }
  }

  async *#writeFrom(
    source: Source,
    retries: readonly Retry[],
    rate: number,
    stop: AbortSignal,
  ): AsyncGenerator<Advance> {
    const open = Map.groupBy(retries, ({ letter }) => letter.bodyDigest);
    let left = retries.length;
    let started: Started = { removable: new Set(), errors: [] };
    const decide = async (deliveries: readonly Delivery[]): Promise<Step[]> => {
      const met = new Map<Delivery, Retry>();
      for (const delivery of deliveries) {
        const retry = open.get(digest([delivery.body]))?.pop();
        if (retry !== undefined) met.set(delivery, retry);
      }
      left -= met.size;
      started = await this.#start(met);
      return deliveries.map((delivery) =>
        started.removable.has(delivery) ? { delivery, action: "drop" } : { delivery }
      );
    };
    const waiting = retries.reduce((last, { letter }) => Math.max(last, letter.position), 0);
    const batches = passesOver(this.#bq, source, {
      decide,
      decideWrites: true,
      rate,
      stop,
      waiting,
      inPlace: removesInPlace(source.transport) && !isScattered(left, waiting - left),
      knowsBodies: true,
      left: () => left,
      onWholeQueue: this.#onWholeQueue,
    });
    for await (const batch of batches) {
      const { removable, errors } = started;
      yield { done: removable.size, failed: errors.length, errors: [...errors, ...batch.errors] };
    }
  }

  /** It never rejects. */
  async #start(met: ReadonlyMap<Delivery, Retry>): Promise<Started> {
    const started: Started = { removable: new Set(), errors: [] };
    const untilMs = this.#records.clock.elapsed() + SEND_WITHIN_MS;
    const due: { delivery: Delivery; queue: string; timer: StoredTimer }[] = [];
    const store = async (delivery: Delivery, retry: Retry): Promise<void> => {
      const { letter: { id, urn, bodyDigest, failedAtMs }, record, queue, isSpent } = retry;
      const stored = isSpent
        ? await this.#dropSentTimer(retry)
        : await retryJob(this.#records, this.#groups, {
          id,
          urn,
          queue,
          seen: record,
          message: this.#copyOf(delivery, retry),
          retried: { digest: bodyDigest, failedAtMs },
        }, met);
      if (typeof stored === "object") due.push({ delivery, queue, timer: stored });
      else if (stored !== "changed") started.removable.add(delivery);
    };
    await Promise.all(
      [...met].map((one) => store(...one).catch((error) => started.errors.push(error))),
    );
    for (const [queue, own] of Map.groupBy(due, ({ queue }) => queue)) {
      const errors = await this.#send(queue, own.map(({ timer }) => timer), untilMs);
      for (const [at, { delivery }] of own.entries()) {
        if (errors[at] === undefined) started.removable.add(delivery);
        else started.errors.push(errors[at]);
      }
    }
    return started;
  }

  /** Publishes timers and removes them. Returns the error of each, if it has one. */
  async #send(queue: string, timers: readonly StoredTimer[], untilMs: number): Promise<unknown[]> {
    const { link } = this.#records;
    const messages = timers.map(({ data }) => decodeTimer(data).message);
    const { outcomes } = await publishDue(link.host, queue, messages, untilMs);
    const sent = timers.filter((_, at) => outcomes[at]!.status === "confirmed");
    const unremoved: unknown = sent.length > 0
      ? await dropTimers(link, sent).catch((error) => error)
      : undefined;
    return outcomes.map((outcome) => {
      if (outcome.status === "confirmed") return unremoved;
      const text = `${outcome.error.message}. The job waits in the companion: ${TIMER_STAYS}`;
      return new BabelQueueError("publish_failed", text, { cause: outcome.error });
    });
  }

  /** A kill between a publish and the removal of its timer would run the job twice. */
  async #dropSentTimer({ record }: Retry): Promise<undefined> {
    const timer = record!.attempt > 0 && await this.#records.readTimer(record!.timerId!);
    if (timer) await dropTimers(this.#records.link, [{ ...timer, dueAtMs: 0 }]);
  }

  #copyOf(delivery: Delivery, { queue, letter: { stored: { copyFor } } }: Retry): Timer["message"] {
    const copy = copyOfDelivery(delivery, queue, this.#bq.transport.forCompanion);
    const { key, timer } = copy;
    const { [HEADER_REPLAY_BYPASS]: _marker, ...headers } = copy.headers ?? {};
    const hasKey = key !== undefined && !(delivery instanceof InPlace && key === null);
    return {
      body: resetForRedrive(delivery.body),
      headers,
      ...(hasKey && { key }),
      timer: {
        ...(copyFor && { copyFor }),
        ...(timer?.properties && { properties: timer.properties }),
        // A broker that detects duplicates may still know `meta.id`.
        writeId: this.#records.link.writer.nextId(),
      },
    };
  }
}

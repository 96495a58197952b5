/**
 * Applies the plan of `planRetryJobs`. For each batch of dead letters, it:
 *
 * 1. Sets each job's status record to `waiting`, and stores its message as a _timer_: a scheduled
 *    message, which a worker will send if this process does not.
 * 2. Publishes the messages, and removes their timers. The message of a job that must first wait
 *    for other jobs normally stays a timer.
 * 3. Removes the dead letters. This comes last, so that after a crash they show what is left to do.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { HEADER_REPLAY_BYPASS } from "../../../core/headers.ts";
import { resetForRedrive } from "../../../core/splice.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import type { Link } from "../../companion/link.ts";
import type { StoredTimer } from "../../companion/store/store.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { publishDue } from "../../companion/timers/publish_due.ts";
import { copyOfDelivery, decodeTimer, type Timer } from "../../companion/timers/timer.ts";
import { Groups } from "../../jobs/groups.ts";
import type { Records } from "../../jobs/record_store.ts";
import { isSameFailure, retryJob, SEND_WITHIN_MS } from "../../jobs/retrying.ts";
import { isInPlaceTooCostly, type Move, type Step } from "../../redrive/batch.ts";
import { PeekedDelivery, removesInPlace, Source } from "../../redrive/source.ts";
import { digest } from "../model/message.ts";
import type { Advance } from "../model/plan.ts";
import type { Look } from "../reading/look.ts";
import { readRecords } from "../reading/job_reads.ts";
import { passesOver } from "./passes.ts";
import { inStages, type Retry } from "./retry_choice.ts";

/** Tells the operator what happens to a message that was stored as a timer but not sent. */
export const UNSENT_TIMER_HINT =
  "A worker will send the message within 30 s; if no worker is running, use 'bq timers run'";

/** The result of one batch, before its dead letters are removed. */
interface BatchOutcome {
  readonly removable: Set<Delivery>;
  /** One error for each dead letter that stays because a write failed. */
  readonly errors: unknown[];
}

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

  /**
   * Yields the progress of each batch. A _parent_ job waits for other jobs, its _parts_. Parts are
   * retried first, so that the parent finds them unfinished and waits for them.
   */
  async *write(rate: number, stop: AbortSignal): AsyncGenerator<Advance> {
    const blockedIds = new Set<string>();
    let previousStage: readonly Retry[] = [];
    for (const stage of inStages(this.#retries)) {
      if (stop.aborted) return;
      for (const id of await this.#findBlockedParents(previousStage)) blockedIds.add(id);
      yield* this.#retryAll(stage.filter(({ letter }) => !blockedIds.has(letter.id)), rate, stop);
      previousStage = stage;
    }
  }

  /**
   * Returns the ids of parents with a planned part that was not retried, perhaps because another
   * operator held its dead letter. Such a parent would fail again immediately.
   */
  async #findBlockedParents(retries: readonly Retry[]): Promise<Set<string>> {
    const parts = retries.filter(({ record, isLeftover }) =>
      record?.parentId !== undefined && !isLeftover
    );
    const plannedRecords = new Map(parts.map(({ letter, record }) => [letter.id, record]));
    const parentIds = new Set<string>();
    for await (const [id, record] of readRecords(this.#records, [...plannedRecords.keys()])) {
      if (isSameFailure(record, plannedRecords.get(id))) parentIds.add(record.parentId!);
    }
    return parentIds;
  }

  async *#retryAll(
    retries: readonly Retry[],
    rate: number,
    stop: AbortSignal,
  ): AsyncGenerator<Advance> {
    for (const [queue, queueRetries] of Map.groupBy(retries, ({ letter }) => letter.source)) {
      if (stop.aborted) return;
      const source = new Source(this.#bq, queue, stop);
      try {
        yield* this.#retryFromQueue(source, queueRetries, rate, stop);
      } finally {
        await source.close();
      }
    }
  }

  async *#retryFromQueue(
    source: Source,
    retries: readonly Retry[],
    rate: number,
    stop: AbortSignal,
  ): AsyncGenerator<Advance> {
    const pendingByDigest = Map.groupBy(retries, ({ letter }) => letter.bodyDigest);
    let remaining = retries.length;
    let latestOutcome: BatchOutcome = { removable: new Set(), errors: [] };
    // `passesOver` calls this for each batch, and then removes the deliveries marked "drop". Its own
    // result omits dead letters whose lease was lost, although their jobs were retried. So the loop
    // below reports `latestOutcome` instead.
    const retryAndMark = async (deliveries: readonly Delivery[]): Promise<Step[]> => {
      const matches = takeMatches(pendingByDigest, deliveries);
      remaining -= matches.size;
      latestOutcome = await this.#retryBatch(matches);
      return deliveries.map((delivery) =>
        latestOutcome.removable.has(delivery) ? { delivery, action: "drop" } : { delivery }
      );
    };
    const lastPosition = retries.reduce((last, { letter }) => Math.max(last, letter.position), 0);
    const batches = passesOver(this.#bq, source, {
      decide: retryAndMark,
      decideWrites: true,
      rate,
      stop,
      lastPosition,
      // Removing many messages in place, among many that stay, costs more than receiving them all.
      inPlace: removesInPlace(source.transport) &&
        !isInPlaceTooCostly(remaining, lastPosition - remaining),
      knowsBodies: true,
      countRemaining: () => remaining,
      onWholeQueue: this.#onWholeQueue,
    });
    for await (const batch of batches) {
      const { removable, errors } = latestOutcome;
      yield { done: removable.size, failed: errors.length, errors: [...errors, ...batch.errors] };
    }
  }

  /** Stores and sends the retries of one batch. Errors are collected, so it never rejects. */
  async #retryBatch(matches: ReadonlyMap<Delivery, Retry>): Promise<BatchOutcome> {
    const outcome: BatchOutcome = { removable: new Set(), errors: [] };
    const deadlineMs = this.#records.clock.elapsed() + SEND_WITHIN_MS;
    const toSend: { delivery: Delivery; queue: string; timer: StoredTimer }[] = [];
    const storeRetry = async (delivery: Delivery, retry: Retry): Promise<void> => {
      const { letter: { id, urn, bodyDigest, failedAtMs }, record, queue, isLeftover } = retry;
      const { copyFor } = retry.letter.stored;
      const move = { to: queue, body: delivery.body, marker: "", copyFor };
      const result = isLeftover
        ? await this.#dropLeftoverTimer(retry)
        : await retryJob(this.#records, this.#groups, {
          id,
          urn,
          queue,
          seenFailure: record,
          message: toResentMessage(this.#records.link, delivery, move),
          retried: { digest: bodyDigest, failedAtMs },
        }, matches);
      // If the result is a timer, its message must be sent before the dead letter is removed. If
      // the job has changed since planning, the dead letter stays. Otherwise it can be removed now.
      if (typeof result === "object") toSend.push({ delivery, queue, timer: result });
      else if (result !== "changed") outcome.removable.add(delivery);
    };
    await Promise.all(
      [...matches].map((entry) =>
        storeRetry(...entry).catch((error) => outcome.errors.push(error))
      ),
    );
    for (const [queue, entries] of Map.groupBy(toSend, ({ queue }) => queue)) {
      const errors = await this.#sendTimers(queue, entries.map(({ timer }) => timer), deadlineMs);
      for (const [index, { delivery }] of entries.entries()) {
        if (errors[index] === undefined) outcome.removable.add(delivery);
        else outcome.errors.push(errors[index]);
      }
    }
    return outcome;
  }

  /** Publishes timers and removes the confirmed ones. Returns an error or undefined per timer. */
  async #sendTimers(
    queue: string,
    timers: readonly StoredTimer[],
    deadlineMs: number,
  ): Promise<unknown[]> {
    const { link } = this.#records;
    const messages = timers.map(({ data }) => decodeTimer(data).message);
    const { outcomes } = await publishDue(link.host, queue, messages, deadlineMs);
    const sentTimers = timers.filter((_, index) => outcomes[index]!.status === "confirmed");
    const removalError: unknown = sentTimers.length > 0
      ? await dropTimers(link, sentTimers).catch((error) => error)
      : undefined;
    return outcomes.map((outcome) => {
      if (outcome.status === "confirmed") return removalError;
      const text = `${outcome.error.message}. The job's message is waiting in the companion. ` +
        UNSENT_TIMER_HINT;
      return new BabelQueueError("publish_failed", text, { cause: outcome.error });
    });
  }

  /**
   * Removes the timer of an earlier retry if the job has started since. A crash between the publish
   * and the timer's removal leaves the timer behind, and it would run the job a second time.
   */
  async #dropLeftoverTimer({ record }: Retry): Promise<undefined> {
    const timer = record!.attempt > 0 && await this.#records.readTimer(record!.timerId!);
    if (timer) await dropTimers(this.#records.link, [{ ...timer, dueAtMs: 0 }]);
  }
}

/** Returns a dead letter's message as a timer stores it, to be sent to the queue `to`. */
export function toResentMessage(
  { host, writer }: Link,
  delivery: Delivery,
  { to, body, marker, copyFor }: Move & { readonly copyFor: string | undefined },
): Timer["message"] {
  const copy = copyOfDelivery(delivery, to, host.transport.forCompanion);
  const { key, timer } = copy;
  const { [HEADER_REPLAY_BYPASS]: _oldMarker, ...headers } = copy.headers ?? {};
  // A peeked message (`PeekedDelivery`) reports a missing key as null, which must not be copied.
  const hasKey = key !== undefined && !(delivery instanceof PeekedDelivery && key === null);
  return {
    body: resetForRedrive(body),
    headers: { ...headers, ...(marker !== "" && { [HEADER_REPLAY_BYPASS]: marker }) },
    ...(hasKey && { key }),
    timer: {
      ...(copyFor && { copyFor }),
      ...(timer?.properties && { properties: timer.properties }),
      // Use a new write id, because a broker that detects duplicates may remember `meta.id`.
      writeId: writer.nextId(),
    },
  };
}

/** Pairs deliveries with their planned retries, and removes those from `pendingByDigest`. */
function takeMatches(
  pendingByDigest: ReadonlyMap<string, Retry[]>,
  deliveries: readonly Delivery[],
): Map<Delivery, Retry> {
  const matches = new Map<Delivery, Retry>();
  for (const delivery of deliveries) {
    const retry = pendingByDigest.get(digest([delivery.body]))?.pop();
    if (retry !== undefined) matches.set(delivery, retry);
  }
  return matches;
}

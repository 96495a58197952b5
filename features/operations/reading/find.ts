/**
 * Finds messages by id or trace id, for `bq trace` and the inspector.
 *
 * A message may be in a queue, a running handler, a dead-letter queue, or a _timer_: a delayed
 * message in the _companion_, the store that a client can have alongside its broker. Some of these
 * places may be unreadable, so the result also lists the _gaps_ in the search.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { catchRejection } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  flag,
  type OptionCheck,
  text,
} from "../../../internal/util/option_checks.ts";
import { companionAdmin, type RunningMessage } from "../../companion/mod.ts";
import { readLineEntries, warn } from "./backlog.ts";
import { isAccessible } from "../filter/access.ts";
import { requireClient } from "../model/client_of.ts";
import { findJobsById, type FoundJob, isInQueues } from "../model/job_records.ts";
import {
  assertMayBrowse,
  countHiddenDelayed,
  describeHiddenMessages,
  type Look,
  LOOK_CHECKS,
  lookCost,
  scanBroker,
} from "./look.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { queueList, type Queues, resolveQueues } from "./queues.ts";
import { type FoundTimer, hasCompanion, scanTimers, untilAborted } from "./timers.ts";
import { workersIn } from "./workers.ts";

/** The kinds of places where a message can be. */
export type PlaceKind = "timers" | "queue" | "handlers" | "deadLetters";

/** A place that a search has read. */
export interface SearchedPlace {
  /** Whether the place is a work queue, a dead-letter queue, the timers or the running handlers. */
  readonly kind: PlaceKind;
  /** The queue's name. Null for timers and handlers, where one entry covers all searched queues. */
  readonly queue: string | null;
  /** The number of messages that were read there. */
  readonly examined: number;
}

/** A place that a search skipped, or could read only in part. */
export interface SearchGap extends Omit<SearchedPlace, "examined"> {
  /**
   * Why messages may have been missed. `needsReceive`: browsing requires the `receive` option.
   * `held`: a consumer has the messages. `hidden`: the broker or the worker does not show them.
   */
  readonly reason: "needsReceive" | "noCompanion" | "companionDown" | "held" | "hidden";
  /** The same reason as a sentence fragment, for display. */
  readonly text: string;
}

/** A message whose handler was running when its worker last reported. */
export interface FoundHandler extends RunningMessage {
  /** The queue that the message came from. */
  readonly queue: string;
  /** The `name` option of the worker's companion. The default is the host name and process id. */
  readonly worker: string;
}

/** The result of {@linkcode findMessages}. */
export interface FindResult {
  /** The matching messages in queues, timers and dead-letter queues, oldest first. */
  readonly messages: readonly (FoundMessage | FoundTimer)[];
  /** The matching messages whose handlers are running. */
  readonly running: readonly FoundHandler[];
  /** The `@bq/core/jobs` jobs that have one of the ids. Absent if there are none. */
  readonly jobs?: readonly FoundJob[];
  /** The places that were searched. */
  readonly searched: readonly SearchedPlace[];
  /** The places that were skipped or searched only in part. */
  readonly gaps: readonly SearchGap[];
}

/** Options of {@linkcode trace}. */
export interface TraceOptions extends Omit<Look, "where"> {
  /**
   * The queues to search, each with its dead-letter queue.
   *
   * @default {all that the broker lists}
   */
  readonly queues?: readonly string[] | undefined;
}

/** Options of {@linkcode findMessages}. */
export interface FindOptions extends Pick<TraceOptions, "queues" | "signal" | "onWholeQueue"> {
  /**
   * Which queues to search on a broker that can only browse by receiving: all of them (`true`),
   * only dead-letter queues (`"deadLetters"`), or none (`false`).
   *
   * @default {false}
   */
  readonly receive?: boolean | "deadLetters" | undefined;
  /**
   * Called with the number of messages read so far and the queue being read. If it throws, the
   * search stops.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((examined: number, queue: string) => void) | undefined;
}

const checkReceiveScope: OptionCheck = (name, value) => {
  if (value !== "deadLetters") flag(name, value);
};

const FIND_CHECKS = {
  queues: queueList,
  signal: abortSignal,
  receive: checkReceiveScope,
  onProgress: callable,
  onWholeQueue: callable,
};

/**
 * Finds messages by id or trace id in timers, queues, running handlers and dead-letter queues.
 *
 * A message that has been handled is gone, although a job's record outlives its message. A message
 * that moves during the search can be missed.
 *
 * @param bq The client. It needs a companion to search timers and handlers.
 * @param ids One or more values of `meta.id` or `trace_id`.
 * @param options The queues to search, and whether the search may receive messages.
 * @returns The matches, the places that were searched, and the places that were not.
 * @throws {BabelQueueError} `unsupported` if `queues` is omitted and the broker cannot list queues.
 */
export async function findMessages(
  bq: BabelQueue,
  ids: string | readonly string[],
  options: FindOptions = {},
): Promise<FindResult> {
  const checkedOptions = checkOptions(options, FIND_CHECKS);
  const wantedIds = new Set([ids].flat());
  for (const id of wantedIds) text("id", id);
  const isMatch: Matcher = ({ id, traceId }) => wantedIds.has(id) || wantedIds.has(traceId);
  const queues = await resolveQueues(
    requireClient(bq),
    checkedOptions.queues,
    checkedOptions.signal,
  );
  const search = new Search(bq, queues, isMatch, checkedOptions);
  // Follow the order in which a message normally moves, so that it does not slip past the search.
  await search.timers();
  await search.queues("queue");
  await search.handlers();
  await search.queues("deadLetters");
  await search.jobs([...wantedIds]);
  return search.result();
}

/**
 * Finds the messages of one trace in queues and dead-letter queues. To search timers and running
 * handlers too, use {@linkcode findMessages}.
 *
 * @param bq The client.
 * @param traceId The `trace_id`.
 * @param options The queues to search.
 * @returns The messages, oldest first.
 * @throws {BabelQueueError} `unsupported` if `queues` is omitted and the broker cannot list queues.
 */
export async function trace(
  bq: BabelQueue,
  traceId: string,
  options: TraceOptions = {},
): Promise<readonly FoundMessage[]> {
  const { where: _, ...checks } = LOOK_CHECKS;
  const checkedOptions = checkOptions(options, { ...checks, queues: queueList });
  text("traceId", traceId);
  assertMayBrowse(bq, "a trace", checkedOptions.receive);
  const queues = await resolveQueues(bq, checkedOptions.queues, checkedOptions.signal);
  const search = new Search(bq, queues, (message) => message.traceId === traceId, checkedOptions);
  await search.queues("queue");
  await search.queues("deadLetters");
  return search.result().messages;
}

type Matcher = (message: { readonly id: string; readonly traceId: string }) => boolean;

interface SearchSettings extends FindOptions, Pick<Look, "onUnseen" | "onUnsure"> {
  /** Called with every message that is read, whether it matches or not. */
  readonly onMessage?: (message: ParsedMessage) => void;
}

/** Accumulates the results of one search, reading one kind of place at a time. */
export class Search {
  readonly #bq: BabelQueue;
  readonly #queues: Queues;
  readonly #isMatch: Matcher;
  readonly #options: SearchSettings;
  readonly #messages: FoundMessage[] = [];
  readonly #runningHandlers: FoundHandler[] = [];
  readonly #searched: SearchedPlace[] = [];
  readonly #gaps: SearchGap[] = [];
  /** Prevents a second scan of a queue, such as a dead-letter queue that several queues share. */
  readonly #visitedQueues: Set<string> = new Set();
  #jobs: readonly FoundJob[] = [];
  #examinedCount = 0;
  #isCompanionDown = false;

  constructor(bq: BabelQueue, queues: Queues, isMatch: Matcher, options: SearchSettings) {
    this.#bq = bq;
    this.#queues = queues;
    this.#isMatch = isMatch;
    this.#options = options;
  }

  async queues(kind: "queue" | "deadLetters"): Promise<void> {
    const { queues: requestedQueues, receive } = this.#options;
    const mayBrowse = lookCost(this.#bq) === undefined || receive === true || receive === kind;
    for (const pair of this.#queues.pairs) {
      const queue = kind === "queue" ? pair.queue : pair.deadLetterQueue;
      if (this.#visitedQueues.has(queue)) continue;
      this.#visitedQueues.add(queue);
      const countBefore = this.#examinedCount;
      // A dead-letter queue may not exist: a broker creates it on the first dead letter, or never.
      if ((requestedQueues && kind === "queue") || await this.#queues.mayExist(queue)) {
        if (!mayBrowse) {
          this.#gaps.push({
            kind,
            queue,
            reason: "needsReceive",
            text: "browsing would require receiving the messages",
          });
          await this.#scanFairBacklog(queue);
          continue;
        }
        await this.#scanBrokerQueue(kind, queue);
        await this.#scanFairBacklog(queue);
      }
      this.#searched.push({ kind, queue, examined: this.#examinedCount - countBefore });
    }
  }

  async timers(): Promise<void> {
    const { queues: requestedQueues, signal } = this.#options;
    await this.#searchCompanion("timers", async () => {
      const countBefore = this.#examinedCount;
      const admin = await companionAdmin(this.#bq);
      // Take the names from the companion, since the broker may not list a queue with only timers.
      for (const queue of new Set(requestedQueues ?? await admin.queues())) {
        for await (const timer of scanTimers(this.#bq, queue, { signal })) this.#examine(timer);
      }
      return this.#examinedCount - countBefore;
    });
  }

  async handlers(): Promise<void> {
    await this.#searchCompanion("handlers", async () => {
      const admin = await companionAdmin(this.#bq);
      const fullNames = this.#options.queues?.map((queue) => admin.fullNameOf(queue));
      const workers = workersIn(await admin.workers())
        .filter(({ fullName }) => fullNames?.includes(fullName) ?? true);
      const reportedHandlers = workers.flatMap(({ queue, name, running }) =>
        running.map((message) => ({ ...message, queue, worker: name }))
      );
      for (const handler of reportedHandlers) {
        if (this.#isMatch({ id: handler.messageId, traceId: handler.traceId })) {
          this.#runningHandlers.push(handler);
        }
      }
      const totalRunning = workers.reduce((sum, { runningCount }) => sum + runningCount, 0);
      const hiddenCount = totalRunning - reportedHandlers.length;
      if (hiddenCount > 0) {
        const text = `${hiddenCount} of them ${hiddenCount === 1 ? "is" : "are"} not reported, ` +
          "because a worker lists only its oldest handlers";
        this.#gaps.push({ kind: "handlers", queue: null, reason: "hidden", text });
      }
      return reportedHandlers.length;
    });
  }

  /** Finds jobs by id. Their records are stored as timers, so a gap for timers covers jobs too. */
  async jobs(ids: readonly string[]): Promise<void> {
    const { queues: requestedQueues, signal } = this.#options;
    if (!this.#searched.some(({ kind }) => kind === "timers")) return;
    const jobs = await tryOptionalQuery(this.#bq, signal, () => findJobsById(this.#bq, ids));
    if (jobs === undefined) {
      const text = "the companion did not return the records of jobs";
      this.#gaps.push({ kind: "timers", queue: null, reason: "companionDown", text });
      return;
    }
    this.#jobs = jobs.filter((job) => isInQueues(requestedQueues, job));
  }

  result(): FindResult {
    const sortTimeMs = ({ createdAtMs }: FoundMessage): number => createdAtMs ?? Number.MAX_VALUE;
    return {
      messages: this.#messages.sort((a, b) => sortTimeMs(a) - sortTimeMs(b)),
      running: this.#runningHandlers,
      ...(this.#jobs.length > 0 && { jobs: this.#jobs }),
      searched: this.#searched,
      gaps: this.#gaps,
    };
  }

  async #scanBrokerQueue(kind: PlaceKind, queue: string): Promise<void> {
    const { signal, onUnseen, onUnsure, onProgress, onWholeQueue } = this.#options;
    const addGap = (reason: SearchGap["reason"], text: string): void =>
      void this.#gaps.push({ kind, queue, reason, text });
    catchRejection("findMessages onProgress", onProgress?.(this.#examinedCount, queue));
    const batches = scanBroker(this.#bq, queue, {
      signal,
      receive: true,
      onWholeQueue,
      onUnseen(count): unknown {
        addGap("held", `a worker or another operator is holding about ${count} of the messages`);
        return onUnseen?.(count);
      },
      onUnsure(workerCount): unknown {
        addGap("hidden", describeHiddenMessages(queue, workerCount));
        return onUnsure?.(workerCount);
      },
    });
    const { limits } = this.#bq.internals;
    for await (const batch of batches) {
      for (const storedMessage of batch) {
        this.#examine(new ParsedMessage(queue, storedMessage, limits));
      }
    }
    const delayedCount = kind === "queue" ? await countHiddenDelayed(this.#bq, queue, signal) : 0;
    if (delayedCount > 0) {
      addGap("hidden", `the broker does not show delayed messages (currently ${delayedCount})`);
    }
  }

  /** Searches a fair queue's backlog, which is in the companion and needs no `receive` option. */
  async #scanFairBacklog(queue: string): Promise<void> {
    if (this.#isCompanionDown) return;
    const onUnread = (text: string): void => {
      this.#isCompanionDown = true;
      this.#gaps.push({ kind: "queue", queue, reason: "companionDown", text });
      // `trace` returns no gaps, so warn instead. It is recognized by not having searched timers.
      if (this.#searched.every(({ kind }) => kind !== "timers")) warn(this.#bq, text);
    };
    const { limits } = this.#bq.internals;
    const pages = readLineEntries(this.#bq, queue, { signal: this.#options.signal, onUnread });
    for await (const page of pages) {
      for (const { message } of page) this.#examine(new ParsedMessage(queue, message, limits));
    }
  }

  #examine(message: ParsedMessage): void {
    this.#options.signal?.throwIfAborted();
    this.#options.onMessage?.(message);
    if (this.#isMatch(message) && isAccessible(this.#bq, message)) {
      this.#messages.push(message.toFoundMessage());
    }
    this.#examinedCount++;
    catchRejection(
      "findMessages onProgress",
      this.#options.onProgress?.(this.#examinedCount, message.queue),
    );
  }

  /**
   * Runs `read`, which returns how many messages it examined. If the companion is missing or down,
   * records a gap instead of failing the search.
   */
  async #searchCompanion(kind: PlaceKind, read: () => Promise<number>): Promise<void> {
    const place = { kind, queue: null };
    if (!hasCompanion(this.#bq)) {
      this.#gaps.push({ ...place, reason: "noCompanion", text: "no companion is configured" });
      return;
    }
    try {
      this.#searched.push({ ...place, examined: await untilAborted(read(), this.#options.signal) });
    } catch (error) {
      this.#options.signal?.throwIfAborted();
      if (!(error instanceof BabelQueueError)) throw error;
      this.#isCompanionDown = true;
      this.#gaps.push({ ...place, reason: "companionDown", text: error.message });
    }
  }
}

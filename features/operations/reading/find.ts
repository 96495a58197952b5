/**
 * Finds a message by its id or trace id, wherever it is: in a timer, a queue, a handler or a dead-letter queue.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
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
import { entriesOf, warn } from "./backlog.ts";
import { clientOf } from "../model/client_of.ts";
import { type FoundJob, isAmong, jobsWith } from "../model/job_records.ts";
import {
  assertMayLook,
  hiddenDelayedOf,
  hiddenText,
  type Look,
  LOOK_CHECKS,
  lookCost,
  scanBroker,
} from "./look.ts";
import { aside } from "../model/location.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import { queueList, type Queues, queuesOf } from "./queues.ts";
import { examinedTimers, type FoundTimer, hasCompanion, untilAborted } from "./timers.ts";
import { workersIn } from "./workers.ts";

/** A kind of place in which a message can be. */
export type PlaceKind = "timers" | "queue" | "handlers" | "deadLetters";

/** A place that a search has read. */
export interface SearchedPlace {
  /** Its kind. */
  readonly kind: PlaceKind;
  /** The queue; null for the timers or handlers of all searched queues. */
  readonly queue: string | null;
  /** The number of messages that were read there. */
  readonly examined: number;
}

/** A place, or a part of one, that a search has not read. */
export interface SearchGap extends Omit<SearchedPlace, "examined"> {
  /** The cause: `held` messages are with a consumer; `hidden` ones are not shown by the broker or the worker. */
  readonly reason: "needsReceive" | "noCompanion" | "companionDown" | "held" | "hidden";
  /** The cause, as a sentence fragment. */
  readonly text: string;
}

/** A message whose handler was running when its worker last reported. */
export interface FoundHandler extends RunningMessage {
  /** Its queue. */
  readonly queue: string;
  /** The name of the worker. */
  readonly worker: string;
}

/** The result of {@linkcode findMessages}. */
export interface FindResult {
  /** The messages in queues, timers and dead-letter queues, the oldest first. */
  readonly messages: readonly (FoundMessage | FoundTimer)[];
  /** The messages in running handlers. */
  readonly running: readonly FoundHandler[];
  /** The jobs of `@bq/core/jobs` that have one of the ids, if there are any. */
  readonly jobs?: readonly FoundJob[];
  /** The places that it has read. */
  readonly searched: readonly SearchedPlace[];
  /** The places that it has not read, or not completely. */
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
   * On brokers that browse by receiving: true searches all queues, `deadLetters` only the
   * dead-letter queues, and false none.
   *
   * @default {false}
   */
  readonly receive?: boolean | "deadLetters" | undefined;
  /**
   * Called with the number of messages read so far, and the queue that is being read. If it throws,
   * the search ends.
   *
   * @default {undefined}
   */
  readonly onProgress?: ((examined: number, queue: string) => void) | undefined;
}

const receiveScope: OptionCheck = (name, value) => {
  if (value !== "deadLetters") flag(name, value);
};

const CHECKS = {
  queues: queueList,
  signal: abortSignal,
  receive: receiveScope,
  onProgress: callable,
  onWholeQueue: callable,
};

/**
 * Finds messages by their id or trace id in timers, queues, running handlers and dead-letter queues. A handled
 * message is gone, and one that moves during the search can be missed. The record of a job outlasts its message.
 *
 * @param bq The client. Timers and handlers need its companion.
 * @param ids A `meta.id` or a `trace_id`, or several.
 * @param options The queues, and whether it may receive.
 * @returns The messages, the places that it has read, and those that it has not.
 * @throws {BabelQueueError} `unsupported` without `queues`, where the broker cannot list them.
 */
export async function findMessages(
  bq: BabelQueue,
  ids: string | readonly string[],
  options: FindOptions = {},
): Promise<FindResult> {
  const checked = checkOptions(options, CHECKS);
  const wanted = new Set([ids].flat());
  for (const id of wanted) text("id", id);
  const matches: Match = ({ id, traceId }) => wanted.has(id) || wanted.has(traceId);
  const queues = await queuesOf(clientOf(bq), checked.queues, checked.signal);
  const search = new Search(bq, queues, matches, checked);
  // This is the order in which a message moves, so that it does not slip behind the search.
  await search.timers();
  await search.queues("queue");
  await search.handlers();
  await search.queues("deadLetters");
  await search.jobs([...wanted]);
  return search.result();
}

/**
 * Finds the messages of one trace that are in queues. {@linkcode findMessages} also searches timers and handlers.
 *
 * @param bq The client.
 * @param traceId The `trace_id`.
 * @param options The queues.
 * @returns The messages, the oldest first.
 * @throws {BabelQueueError} `unsupported` without `queues`, where the broker cannot list them.
 */
export async function trace(
  bq: BabelQueue,
  traceId: string,
  options: TraceOptions = {},
): Promise<readonly FoundMessage[]> {
  const { where: _, ...checks } = LOOK_CHECKS;
  const checked = checkOptions(options, { ...checks, queues: queueList });
  text("traceId", traceId);
  assertMayLook(bq, "a trace", checked.receive);
  const queues = await queuesOf(bq, checked.queues, checked.signal);
  const search = new Search(bq, queues, (message) => message.traceId === traceId, checked);
  await search.queues("queue");
  await search.queues("deadLetters");
  return search.result().messages;
}

type Match = (message: { readonly id: string; readonly traceId: string }) => boolean;
type Settings = FindOptions & Pick<Look, "onUnseen" | "onUnsure">;

/** One search, which collects what it finds place by place. */
class Search {
  readonly #bq: BabelQueue;
  readonly #queues: Queues;
  readonly #matches: Match;
  readonly #options: Settings;
  readonly #messages: FoundMessage[] = [];
  readonly #running: FoundHandler[] = [];
  readonly #searched: SearchedPlace[] = [];
  readonly #gaps: SearchGap[] = [];
  readonly #visited: Set<string> = new Set();
  #jobs: readonly FoundJob[] = [];
  #examined = 0;
  #isCompanionDown = false;

  constructor(bq: BabelQueue, queues: Queues, matches: Match, options: Settings) {
    this.#bq = bq;
    this.#queues = queues;
    this.#matches = matches;
    this.#options = options;
  }

  async queues(kind: "queue" | "deadLetters"): Promise<void> {
    const { queues: named, receive } = this.#options;
    const mayLook = lookCost(this.#bq) === undefined || receive === true || receive === kind;
    for (const pair of this.#queues.pairs) {
      const queue = kind === "queue" ? pair.queue : pair.deadLetterQueue;
      if (this.#visited.has(queue)) continue;
      this.#visited.add(queue);
      const before = this.#examined;
      // A broker creates a dead-letter queue with its first record, or not at all.
      if ((named && kind === "queue") || await this.#queues.mayExist(queue)) {
        if (!mayLook) {
          this.#gaps.push({
            kind,
            queue,
            reason: "needsReceive",
            text: "browsing would receive the messages",
          });
          await this.#scanLine(queue);
          continue;
        }
        await this.#scan(kind, queue);
        await this.#scanLine(queue);
      }
      this.#searched.push({ kind, queue, examined: this.#examined - before });
    }
  }

  async timers(): Promise<void> {
    const { queues: named, signal } = this.#options;
    await this.#inCompanion("timers", async () => {
      const before = this.#examined;
      const admin = await companionAdmin(this.#bq);
      // The broker may not list a queue that has nothing but timers.
      for (const queue of new Set(named ?? await admin.queues())) {
        for await (const timer of examinedTimers(this.#bq, queue, { signal })) this.#examine(timer);
      }
      return this.#examined - before;
    });
  }

  async handlers(): Promise<void> {
    await this.#inCompanion("handlers", async () => {
      const admin = await companionAdmin(this.#bq);
      const named = this.#options.queues?.map((queue) => admin.fullNameOf(queue));
      const workers = workersIn(await admin.workers())
        .filter(({ fullName }) => named?.includes(fullName) ?? true);
      const all = workers.flatMap(({ queue, name, running }) =>
        running.map((message) => ({ ...message, queue, worker: name }))
      );
      for (const one of all) {
        if (this.#matches({ id: one.messageId, traceId: one.traceId ?? "" })) {
          this.#running.push(one);
        }
      }
      const hidden = (count: number, why: string): void => {
        const text = `${count} of them ${why}`;
        if (count > 0) this.#gaps.push({ kind: "handlers", queue: null, reason: "hidden", text });
      };
      const total = workers.reduce((sum, { runningCount }) => sum + runningCount, 0);
      hidden(total - all.length, "are not reported, because a worker lists only its oldest");
      const untraced = all.filter(({ traceId }) => traceId === undefined);
      hidden(untraced.length, "run in an older worker, which reports no trace id");
      return all.length;
    });
  }

  /** Records are stored as timers, so the gap of those already says when they cannot be read. */
  async jobs(ids: readonly string[]): Promise<void> {
    const { queues: named, signal } = this.#options;
    if (!this.#searched.some(({ kind }) => kind === "timers")) return;
    const jobs = await aside(this.#bq, signal, () => jobsWith(this.#bq, ids)) ?? [];
    this.#jobs = jobs.filter((job) => isAmong(named, job));
  }

  result(): FindResult {
    const timeOf = ({ createdAtMs }: FoundMessage): number => createdAtMs ?? Number.MAX_VALUE;
    return {
      messages: this.#messages.sort((a, b) => timeOf(a) - timeOf(b)),
      running: this.#running,
      ...(this.#jobs.length > 0 && { jobs: this.#jobs }),
      searched: this.#searched,
      gaps: this.#gaps,
    };
  }

  async #scan(kind: PlaceKind, queue: string): Promise<void> {
    const { signal, onUnseen, onUnsure, onProgress, onWholeQueue } = this.#options;
    const gap = (reason: SearchGap["reason"], text: string): void =>
      void this.#gaps.push({ kind, queue, reason, text });
    onProgress?.(this.#examined, queue);
    const batches = scanBroker(this.#bq, queue, {
      signal,
      receive: true,
      onWholeQueue,
      onUnseen(count): unknown {
        gap("held", `a worker or another operator holds about ${count} of the messages`);
        return onUnseen?.(count);
      },
      onUnsure(workers): unknown {
        gap("hidden", hiddenText(queue, workers));
        return onUnsure?.(workers);
      },
    });
    const { limits } = this.#bq.internals;
    for await (const batch of batches) {
      for (const stored of batch) this.#examine(new Examined(queue, stored, limits));
    }
    const delayed = kind === "queue" ? await hiddenDelayedOf(this.#bq, queue, signal) : 0;
    if (delayed > 0) gap("hidden", `the broker does not show its delayed messages, ${delayed} now`);
  }

  /** It needs no receive. */
  async #scanLine(queue: string): Promise<void> {
    if (this.#isCompanionDown) return;
    const onUnread = (text: string): void => {
      this.#isCompanionDown = true;
      this.#gaps.push({ kind: "queue", queue, reason: "companionDown", text });
      // The result of a trace has no gaps.
      if (this.#searched.every(({ kind }) => kind !== "timers")) warn(this.#bq, text);
    };
    const { limits } = this.#bq.internals;
    const pages = entriesOf(this.#bq, queue, { signal: this.#options.signal, onUnread });
    for await (const page of pages) {
      for (const { message } of page) this.#examine(new Examined(queue, message, limits));
    }
  }

  #examine(message: Examined): void {
    this.#options.signal?.throwIfAborted();
    if (this.#matches(message)) this.#messages.push(message.found());
    this.#examined++;
    this.#options.onProgress?.(this.#examined, message.queue);
  }

  /** Runs `read`, which returns the number of messages read. Without the companion, the search goes on. */
  async #inCompanion(kind: PlaceKind, read: () => Promise<number>): Promise<void> {
    const place = { kind, queue: null };
    if (!hasCompanion(this.#bq)) {
      this.#gaps.push({ ...place, reason: "noCompanion", text: "no companion is set" });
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

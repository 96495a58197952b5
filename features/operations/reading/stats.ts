/**
 * Counts queues and their dead letters.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { abortSignal, checkOptions, flag } from "../../../internal/util/option_checks.ts";
import { firstOf } from "../../../internal/util/time_outs.ts";
import type { Peeked, QueueSize } from "../../../transports/kit/transport.ts";
import { linkOf } from "../../companion/admin.ts";
import { isLineCursor, lineHeadOf } from "../../companion/fair/waiting.ts";
import { lookCost } from "./look.ts";
import { Examined } from "../model/message.ts";
import { answerOf, type Pair, queueList, queuesOf } from "./queues.ts";

/** Options of {@linkcode stats} and `diagnose`. */
export interface StatsOptions {
  /**
   * The work queues.
   *
   * @default {all that the broker lists}
   */
  readonly queues?: readonly string[] | undefined;
  /**
   * Aborts the operation, which then rejects with the signal's reason.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

/** Options of the operations that count. */
export interface CountOptions extends StatsOptions {
  /**
   * True counts as cheaply as a metrics scrape does, for a caller that polls. A count may then have
   * a `limitation`, and on a large Redis a new queue can show a minute late.
   *
   * @default {false}
   */
  readonly cheap?: boolean | undefined;
}

/** The counts of one work queue. */
export interface QueueStats {
  /** Its name. */
  readonly queue: string;
  /** Waiting to be received. The backlog of a fair queue in the companion counts, unless `timers` is null. */
  readonly ready: number;
  /** Waiting for the end of their delay. */
  readonly delayed: number;
  /** Those of `delayed` that wait in the companion; null while that does not answer, absent without one. */
  readonly timers?: number | null;
  /** Received and unsettled. */
  readonly inFlight: number;
  /** The name of its dead-letter queue. */
  readonly deadLetterQueue: string;
  /** Messages on that queue; null when it cannot be counted, for instance because it does not exist. */
  readonly deadLetters: number | null;
  /**
   * Age of the first ready message, in milliseconds, for a timer from its due time; null without
   * one, and where browsing receives messages.
   */
  readonly oldestAgeMs: number | null;
  /**
   * The counts that the broker cannot report. Each of them covers only what this client sees, which
   * is usually 0.
   */
  readonly unknown?: NonNullable<QueueSize["unknown"]>;
  /** With `cheap`: says which count is left out or only a lower bound, and why. */
  readonly limitation?: string;
  /**
   * True if the broker reports that the queue does not exist. Redis cannot distinguish a missing
   * queue from an empty one.
   */
  readonly missing?: true;
  /** The reason why the queue cannot be counted; its counts are 0 then, and all are `unknown`. */
  readonly error?: Error;
}

/** Number of queues that are counted at a time. */
const CONCURRENCY = 8;

const EMPTY: QueueSize = { ready: 0, delayed: 0, inFlight: 0 };

/**
 * Counts queues. It never receives a message.
 *
 * @param bq The client.
 * @param options The queues.
 * @returns One entry for each work queue, in the given order, else by name.
 * @throws {BabelQueueError} `unsupported` without `queues`, where the broker cannot list them.
 */
export async function stats(
  bq: BabelQueue,
  options: CountOptions = {},
): Promise<readonly QueueStats[]> {
  const checks = { queues: queueList, cheap: flag, signal: abortSignal };
  const { queues, cheap, signal } = checkOptions(options, checks);
  return await statsOf(bq, (await queuesOf(bq, queues, signal, cheap)).pairs, signal, cheap);
}

/** Counts pairs of queues. */
export async function statsOf(
  bq: BabelQueue,
  pairs: readonly Pair[],
  signal: AbortSignal | undefined,
  cheap: boolean = false,
): Promise<QueueStats[]> {
  const all: QueueStats[] = [];
  const sizeOf = sizerOf(bq, cheap);
  // Redis may have answered with an older list, so a queue that it lacks can have messages by now.
  if (cheap && bq.transport.name === "redis") {
    pairs = pairs.map((pair) => ({ ...pair, unlisted: false }));
  }
  for (let at = 0; at < pairs.length; at += CONCURRENCY) {
    const some = Promise.all(
      pairs.slice(at, at + CONCURRENCY).map((pair) => count(bq, pair, sizeOf)),
    );
    all.push(...await (signal ? firstOf(some, signal) : some));
  }
  return all;
}

type Sizer = (queue: string, gaps: boolean) => Promise<QueueSize>;

/** A silent companion costs a timeout for each call, so after one failure only the broker is asked. */
function sizerOf(bq: BabelQueue, cheap: boolean): Sizer {
  let isDown = false;
  return async (queue, gaps) => {
    if (isDown) {
      const ask = (): Promise<QueueSize> => bq.transport.size!(queue, { gaps, cheap });
      return { ...await answerOf(bq, `count '${queue}'`, undefined, ask), timers: null };
    }
    const size = await bq.size(queue, { gaps, cheap });
    isDown ||= size.timers === null;
    return size;
  };
}

async function count(bq: BabelQueue, pair: Pair, sizeOf: Sizer): Promise<QueueStats> {
  const { queue, deadLetterQueue, unlisted } = pair;
  const dead = await sizeOf(deadLetterQueue, false).catch(() => undefined);
  const deadLetters = dead ? dead.ready + dead.delayed - (dead.timers ?? 0) + dead.inFlight : null;
  const empty = { queue, ...EMPTY, deadLetterQueue, deadLetters, oldestAgeMs: null };
  try {
    const size = unlisted ? EMPTY : await sizeOf(queue, true);
    const {
      ready,
      delayed,
      inFlight,
      timers,
      unknown = [],
      missing,
      limitation = dead?.limitation,
    } = size;
    // The counts hold also for a user who may not read the messages.
    const oldestAgeMs = ready > 0 ? await oldestAge(bq, queue, typeof timers === "number") : null;
    return {
      ...empty,
      ready,
      delayed,
      inFlight,
      oldestAgeMs,
      ...(timers !== undefined && { timers }),
      ...(unknown.length > 0 && { unknown }),
      ...(limitation !== undefined && { limitation }),
      ...(missing && { missing }),
    };
  } catch (error) {
    return { ...empty, unknown: ["ready", "delayed", "inFlight"], error: asError(error) };
  }
}

/** It never rejects. */
async function oldestAge(bq: BabelQueue, queue: string, asksLine: boolean): Promise<number | null> {
  const [first, head] = await Promise.all([
    firstAge(bq, queue).catch(() => null),
    asksLine ? linkOf(bq).then((link) => lineHeadOf(link, queue)).catch(() => []) : [],
  ]);
  const ages = [first, ...head.map(({ message }) => ageOf(bq, queue, message))]
    .filter((ms) => ms !== null);
  return ages.length > 0 ? Math.max(...ages) : null;
}

async function firstAge(bq: BabelQueue, queue: string): Promise<number | null> {
  if (lookCost(bq) !== undefined) return null;
  // Some brokers show delayed and leased messages among the ready ones.
  for await (const peeked of bq.peek(queue, { max: 100 })) {
    if (peeked.dueAtMs !== undefined || isLineCursor(peeked.cursor)) break;
    if (peeked.state === "ready") return ageOf(bq, queue, peeked);
  }
  return null;
}

function ageOf(
  { internals: { clock, limits } }: BabelQueue,
  queue: string,
  peeked: Peeked,
): number | null {
  const { atMs, wasDueAtMs } = new Examined(queue, peeked, limits);
  const [nowMs, sinceMs] = [clock.now(), peeked.enqueuedAtMs ?? atMs];
  if (sinceMs === null) return null;
  // An operator may have sent a timer before its time.
  const dueAtMs = wasDueAtMs !== null && wasDueAtMs <= nowMs ? wasDueAtMs : sinceMs;
  return Math.max(0, nowMs - Math.max(sinceMs, dueAtMs));
}

/**
 * Counts the messages and dead letters of each work queue, and finds the age of its oldest message.
 * If the client has a _companion_ (a store alongside the broker), the counts include the delayed
 * messages (_timers_) and the fair-queue backlog that wait there.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { abortSignal, checkOptions, flag } from "../../../internal/util/option_checks.ts";
import { raceAbort } from "../../../internal/util/timeouts.ts";
import type { Peeked, QueueSize } from "../../../transports/kit/transport.ts";
import { linkOf } from "../../companion/admin.ts";
import { isLineCursor, readFirstEntries } from "../../companion/fair/line_reader.ts";
import { lookCost } from "./look.ts";
import { ParsedMessage } from "../model/message.ts";
import { callTransport, queueList, type QueuePair, resolveQueues } from "./queues.ts";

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

/** Options of the operations that count messages. */
export interface CountOptions extends StatsOptions {
  /**
   * If true, counting is as cheap as a metrics scrape, which suits a caller that polls. A count may
   * then have a `limitation`, and on a large Redis a new queue can appear a minute late.
   *
   * @default {false}
   */
  readonly cheap?: boolean | undefined;
}

/** The counts of one work queue. */
export interface QueueStats {
  /** The work queue's name. */
  readonly queue: string;
  /**
   * Messages waiting to be received. Includes a fair queue's backlog in the companion. If
   * `timers` is null, that backlog may be missing from the count.
   */
  readonly ready: number;
  /** Messages waiting for their delay to end. */
  readonly delayed: number;
  /** The share of `delayed` in the companion. Null if the companion is down, absent without one. */
  readonly timers?: number | null;
  /** Messages that have been received but not yet settled. */
  readonly inFlight: number;
  /** The name of the queue's dead-letter queue. */
  readonly deadLetterQueue: string;
  /** The size of the dead-letter queue. Null if it cannot be counted, as when it does not exist. */
  readonly deadLetters: number | null;
  /**
   * The age of the first ready message, which for a timer is measured from its due time. Null if no
   * message is ready, or if browsing would receive messages.
   */
  readonly oldestAgeMs: number | null;
  /**
   * Names the counts that the broker cannot report. Such a count covers only the messages that this
   * client sees, so it is usually 0.
   *
   * - `inFlight`: on Kafka and Service Bus, which count those messages as ready; on RabbitMQ
   *   without `managementUrl`; and on Pulsar with an exclusive or failover subscription.
   * - `delayed`: on RabbitMQ with the delay exchange; on Kafka in tiers that you have not
   *   specified; and on Pulsar in a partition with a backlog of 1,000 or more.
   */
  readonly unknown?: NonNullable<QueueSize["unknown"]>;
  /** With `cheap`, explains which count is omitted or is only a lower bound, and why. */
  readonly limitation?: string;
  /**
   * True if the broker reports that the queue does not exist. Redis cannot distinguish a missing
   * queue from an empty one.
   */
  readonly missing?: true;
  /** Why the queue could not be counted. Its counts are then 0, and all listed in `unknown`. */
  readonly error?: Error;
}

/** Maximum number of work queues counted concurrently. */
const CONCURRENCY = 8;

const EMPTY_SIZE: QueueSize = { ready: 0, delayed: 0, inFlight: 0 };

/**
 * Counts the messages and dead letters of each queue. It never receives a message.
 *
 * @param bq The client.
 * @param options The queues to count.
 * @returns One entry per work queue, in the order of `queues`, or else sorted by name.
 * @throws {BabelQueueError} `unsupported` if `queues` is omitted and the broker cannot list queues.
 */
export async function stats(
  bq: BabelQueue,
  options: CountOptions = {},
): Promise<readonly QueueStats[]> {
  const checks = { queues: queueList, cheap: flag, signal: abortSignal };
  const { queues, cheap, signal } = checkOptions(options, checks);
  return await countPairs(
    bq,
    (await resolveQueues(bq, queues, signal, cheap)).pairs,
    signal,
    cheap,
  );
}

/**
 * Counts each work queue and its dead-letter queue. An `unlisted` work queue is counted only in the
 * companion: the broker has nothing to count, and the user may not be allowed to read that queue.
 */
export async function countPairs(
  bq: BabelQueue,
  pairs: readonly QueuePair[],
  signal: AbortSignal | undefined,
  cheap: boolean = false,
): Promise<QueueStats[]> {
  const rows: QueueStats[] = [];
  const countMessages = createCounter(bq, cheap);
  // A cheap listing on Redis may be stale, so a queue that it omits can have messages by now.
  if (cheap && bq.transport.name === "redis") {
    pairs = pairs.map((pair) => ({ ...pair, unlisted: false }));
  }
  for (let start = 0; start < pairs.length; start += CONCURRENCY) {
    const batch = Promise.all(
      pairs.slice(start, start + CONCURRENCY).map((pair) => countPair(bq, pair, countMessages)),
    );
    rows.push(...await (signal ? raceAbort(batch, signal) : batch));
  }
  return rows;
}

/**
 * Counts one queue. With `gaps`, the result also has `unknown` and `missing` where they apply. With
 * `unlisted`, the broker is not queried.
 */
type Counter = (
  queue: string,
  options: { readonly gaps: boolean; readonly unlisted?: boolean },
) => Promise<QueueSize>;

/**
 * Returns a function that counts a queue. An unresponsive companion would cost a timeout on every
 * call, so after its first failure the function queries only the broker.
 */
function createCounter(bq: BabelQueue, cheap: boolean): Counter {
  let isCompanionDown = false;
  return async (queue, { gaps, unlisted }) => {
    if (unlisted && bq.internals.companion === undefined) return EMPTY_SIZE;
    if (isCompanionDown) {
      if (unlisted) return { ...EMPTY_SIZE, timers: null };
      const query = (): Promise<QueueSize> => bq.transport.size!(queue, { gaps, cheap });
      return { ...await callTransport(bq, `count '${queue}'`, undefined, query), timers: null };
    }
    const size = unlisted
      ? await (await linkOf(bq)).size(queue, EMPTY_SIZE, cheap)
      : await bq.size(queue, { gaps, cheap });
    isCompanionDown ||= size.timers === null;
    return size;
  };
}

async function countPair(
  bq: BabelQueue,
  pair: QueuePair,
  countMessages: Counter,
): Promise<QueueStats> {
  const { queue, deadLetterQueue, unlisted } = pair;
  const dlq = await countMessages(deadLetterQueue, { gaps: false }).catch(() => undefined);
  const deadLetters = dlq ? dlq.ready + dlq.delayed - (dlq.timers ?? 0) + dlq.inFlight : null;
  const emptyStats = { queue, ...EMPTY_SIZE, deadLetterQueue, deadLetters, oldestAgeMs: null };
  try {
    const size = await countMessages(queue, { gaps: true, unlisted });
    const {
      ready,
      delayed,
      inFlight,
      timers,
      unknown = [],
      missing,
      limitation = dlq?.limitation,
    } = size;
    // `oldestAgeMs` is null, not an error, if the user may count messages but not read them.
    const oldestAgeMs = ready > 0 ? await oldestAge(bq, queue, typeof timers === "number") : null;
    return {
      ...emptyStats,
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
    return { ...emptyStats, unknown: ["ready", "delayed", "inFlight"], error: asError(error) };
  }
}

/** Returns the age of the older head message: in the broker or the fair backlog. Never rejects. */
async function oldestAge(
  bq: BabelQueue,
  queue: string,
  includeBacklog: boolean,
): Promise<number | null> {
  const [brokerAgeMs, backlogHead] = await Promise.all([
    peekFirstReadyAgeMs(bq, queue).catch(() => null),
    includeBacklog ? linkOf(bq).then((link) => readFirstEntries(link, queue)).catch(() => []) : [],
  ]);
  const ages = [brokerAgeMs, ...backlogHead.map(({ message }) => messageAgeMs(bq, queue, message))]
    .filter((ms) => ms !== null);
  return ages.length > 0 ? Math.max(...ages) : null;
}

async function peekFirstReadyAgeMs(bq: BabelQueue, queue: string): Promise<number | null> {
  if (lookCost(bq) !== undefined) return null;
  // The counts must not wait for a read quota. `peek` would reject an enumerable hint as unknown.
  const options = Object.defineProperty({ max: 100 }, "~skipThrottled", { value: true });
  // Some brokers list delayed and leased messages among the ready ones, so peek at several. Stop
  // where `peek` continues with the companion's timers (`dueAtMs`) or fair backlog (a line cursor).
  for await (const peeked of bq.peek(queue, options)) {
    if (peeked.dueAtMs !== undefined || isLineCursor(peeked.cursor)) break;
    if (peeked.state === "ready") return messageAgeMs(bq, queue, peeked);
  }
  return null;
}

function messageAgeMs(
  { internals: { clock, limits } }: BabelQueue,
  queue: string,
  peeked: Peeked,
): number | null {
  const { ageStartMs: atMs, wasDueAtMs } = new ParsedMessage(queue, peeked, limits);
  const [nowMs, sinceMs] = [clock.now(), peeked.enqueuedAtMs ?? atMs];
  if (sinceMs === null) return null;
  // A timer's age starts at its due time, unless an operator has sent it before that time.
  const dueAtMs = wasDueAtMs !== null && wasDueAtMs <= nowMs ? wasDueAtMs : sinceMs;
  return Math.max(0, nowMs - Math.max(sinceMs, dueAtMs));
}

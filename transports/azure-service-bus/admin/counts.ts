/**
 * Counts the messages in a Service Bus _entity_ (such as a queue), for `Transport.size`.
 *
 * An exact count peeks at every message. Each peeked message counts against the namespace's limit
 * on operations, which the workers share. So a _cheap_ count, as for a metrics scrape, uses the
 * first of these that works:
 *
 * 1. The counts in the entity's _description_ from the management API.
 * 2. A short peek, if it reaches the end of the entity.
 * 3. A longer but bounded peek, whose result is cached (a _backlog_ count).
 *
 * Once step 1 has worked for an entity, its count no longer falls back to steps 2 and 3.
 *
 * @module
 */

import type { Peeked, PeekOptions, QueueSize, TransportContext } from "@bq/core/transport";
import { fetchDescription } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { assertEntity } from "../connecting/entities.ts";

const SHORT_PEEK_MESSAGES = 25;
/** A backlog count stops at this many ready messages: enough to trigger an alert set at 1,000. */
const MAX_BACKLOG_READY = 1_001;
/** A backlog count also stops at this many messages in any state. */
const MAX_BACKLOG_PEEK = 1_500;
/** Minimum time between two counts of a backlog. */
const BACKLOG_INTERVAL_MS = 120_000;
/** A cached count older than this is not reported. */
const MAX_BACKLOG_AGE_MS = 600_000;
/** How long to wait before retrying the management API, if it has never returned counts. */
const DESCRIPTION_RETRY_MS = 60_000;

interface CountDependencies {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  peek(entity: string, options: PeekOptions): AsyncIterable<Peeked>;
}

/** The cached count of an entity that has too many messages for the short peek. */
interface BacklogCount {
  /** The result to report. During a recount, this may still be the previous count. */
  size: Promise<QueueSize>;
  readonly startedAtMs: number;
}

/**
 * Counts messages, and caches the backlog counts. Neither a peek nor a description shows locks, so
 * messages that other workers have locked count as ready.
 */
export class Counts {
  readonly #dependencies: CountDependencies;
  /** Per entity: `true` once a description has had counts, or else when to request one again. */
  readonly #descriptionStatus: Map<string, true | number> = new Map();
  readonly #backlogCounts: Map<string, BacklogCount> = new Map();

  constructor(dependencies: CountDependencies) {
    this.#dependencies = dependencies;
  }

  /**
   * Counts by peeking, and stops after `maxMessages` messages or `maxReady` ready ones. With
   * `withGaps`, the result lists `inFlight` as unknown, because a peek does not show locks.
   */
  async countByPeeking(
    entity: string,
    withGaps?: boolean,
    maxMessages: number = Infinity,
    maxReady: number = Infinity,
  ): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    for await (const { state } of this.#dependencies.peek(entity, { max: maxMessages })) {
      size[state]++;
      if (size.ready === maxReady) break;
    }
    return withGaps ? { ...size, unknown: ["inFlight"] } : size;
  }

  /** Returns the service's own counts if they are available, and otherwise uses a bounded peek. */
  async countCheaply(entity: string): Promise<QueueSize> {
    assertEntity(entity);
    const nowMs = this.#dependencies.context.clock.elapsed();
    const status = this.#descriptionStatus.get(entity) ?? nowMs;
    // Once exact counts have been reported, a lower bound from a peek would look as if the queue
    // had drained. So from then on, a failure is passed to the caller.
    if (status === true) return await this.#countFromDescription(entity);
    if (status <= nowMs) {
      const size = await this.#countFromDescription(entity).catch(() => undefined);
      this.#descriptionStatus.set(entity, size ? true : nowMs + DESCRIPTION_RETRY_MS);
      if (size) return size;
    }
    const limitation =
      "Service Bus has not reported its own counts (reading them requires the Manage right and " +
      "HTTPS access), so messages are counted by peeking. A long queue is counted only every " +
      `${BACKLOG_INTERVAL_MS / 1_000} s and only up to ${MAX_BACKLOG_READY} messages`;
    const shortCount = await this.countByPeeking(entity, /* withGaps */ true, SHORT_PEEK_MESSAGES);
    const hasReachedEnd =
      shortCount.ready + shortCount.delayed + shortCount.inFlight < SHORT_PEEK_MESSAGES;
    if (hasReachedEnd) this.#backlogCounts.delete(entity);
    return { ...(hasReachedEnd ? shortCount : await this.#countBacklog(entity)), limitation };
  }

  /** Returns the cached count and refreshes it if due. Waits only if there is no recent count. */
  #countBacklog(entity: string): Promise<QueueSize> {
    const nowMs = this.#dependencies.context.clock.elapsed();
    const previous = this.#backlogCounts.get(entity);
    if (previous && nowMs - previous.startedAtMs < BACKLOG_INTERVAL_MS) return previous.size;
    const recount = this.countByPeeking(
      entity,
      /* withGaps */ true,
      MAX_BACKLOG_PEEK,
      MAX_BACKLOG_READY,
    );
    const isRecent = previous !== undefined && nowMs - previous.startedAtMs < MAX_BACKLOG_AGE_MS;
    const entry: BacklogCount = { size: isRecent ? previous.size : recount, startedAtMs: nowMs };
    this.#backlogCounts.set(entity, entry);
    // Cache a failure too, so that a throttled namespace is not peeked at again on every scrape.
    const cacheResult = (): void => void (entry.size = recount);
    recount.then(cacheResult, cacheResult);
    return entry.size;
  }

  async #countFromDescription(entity: string): Promise<QueueSize> {
    const { connection, context } = this.#dependencies;
    // A dead-letter sub-queue is counted in its parent's description.
    const parent = entity.replace(/\/\$deadletterqueue$/i, "");
    const { text } = await fetchDescription(await connection.open(), context, parent);
    // The service's count of scheduled messages can become negative when some are canceled.
    const parseCount = (kind: string): number =>
      Math.max(0, Number(new RegExp(`[<:]${kind}MessageCount>(-?\\d+)<`).exec(text)?.[1]));
    const ready = parseCount(parent === entity ? "Active" : "DeadLetter");
    const delayed = parent === entity ? parseCount("Scheduled") : 0;
    // A count that is missing from the description is NaN, which fails this comparison.
    if (ready + delayed >= 0) return { ready, delayed, inFlight: 0, unknown: ["inFlight"] };
    throw new Error(`Cannot count '${entity}': the management API returned no message counts`);
  }
}

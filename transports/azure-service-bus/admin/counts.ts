/**
 * Counts the messages in a Service Bus _entity_ (such as a queue), for `Transport.size`.
 *
 * An exact count peeks at every message, and each peeked message uses one of the namespace's
 * operations, which the workers need too. So a _cheap_ count, as for a metrics scrape, uses the
 * first of these that works:
 *
 * 1. The counts in the entity's _description_ from the management API.
 * 2. A short peek, if it reaches the end of the entity.
 * 3. A cached count of the _backlog_, made by a longer but bounded peek.
 *
 * Once step 1 has worked for an entity, its count no longer falls back to steps 2 and 3.
 *
 * @module
 */

import type { Peeked, PeekOptions, QueueSize, TransportContext } from "@bq/core/transport";
import { describe } from "./admin.ts";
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

interface Bus {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  peek(entity: string, options: PeekOptions): AsyncIterable<Peeked>;
}

/** The cached count of an entity that has too many messages for the short peek. */
interface Backlog {
  /** The result to report. During a recount, this may still be the previous count. */
  size: Promise<QueueSize>;
  readonly startedAtMs: number;
}

/**
 * Counts messages, and caches the backlog counts. Neither a peek nor a description shows locks, so
 * messages that other workers have locked count as ready.
 */
export class Counts {
  readonly #bus: Bus;
  /** Per entity: `true` once a description has had counts, and until then the time to try again. */
  readonly #descriptionStatus: Map<string, true | number> = new Map();
  readonly #backlogs: Map<string, Backlog> = new Map();

  constructor(bus: Bus) {
    this.#bus = bus;
  }

  /**
   * Counts by peeking, and stops after `max` messages or `maxReady` ready messages. With `gaps`,
   * the result marks `inFlight` as unknown.
   */
  async peeked(
    entity: string,
    gaps?: boolean,
    max: number = Infinity,
    maxReady: number = Infinity,
  ): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    for await (const { state } of this.#bus.peek(entity, { max })) {
      size[state]++;
      if (size.ready === maxReady) break;
    }
    return gaps ? { ...size, unknown: ["inFlight"] } : size;
  }

  /** Returns the service's own counts if they are available, and otherwise uses a bounded peek. */
  async cheap(entity: string): Promise<QueueSize> {
    assertEntity(entity);
    const nowMs = this.#bus.context.clock.elapsed();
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
      `it counts a backlog every ${BACKLOG_INTERVAL_MS / 1_000} s and up to ${MAX_BACKLOG_READY} ` +
      "messages, because Service Bus has not reported its own counts; that needs the Manage right and HTTPS";
    const shortCount = await this.peeked(entity, /* gaps */ true, SHORT_PEEK_MESSAGES);
    const isComplete =
      shortCount.ready + shortCount.delayed + shortCount.inFlight < SHORT_PEEK_MESSAGES;
    if (isComplete) this.#backlogs.delete(entity);
    return { ...(isComplete ? shortCount : await this.#countBacklog(entity)), limitation };
  }

  /** Returns the cached count, refreshing it when due. The caller waits only if none is recent. */
  #countBacklog(entity: string): Promise<QueueSize> {
    const nowMs = this.#bus.context.clock.elapsed();
    const previous = this.#backlogs.get(entity);
    if (previous && nowMs - previous.startedAtMs < BACKLOG_INTERVAL_MS) return previous.size;
    const counting = this.peeked(entity, /* gaps */ true, MAX_BACKLOG_PEEK, MAX_BACKLOG_READY);
    const isRecent = previous !== undefined && nowMs - previous.startedAtMs < MAX_BACKLOG_AGE_MS;
    const next: Backlog = { size: isRecent ? previous.size : counting, startedAtMs: nowMs };
    this.#backlogs.set(entity, next);
    // Cache a failure too, so that a throttled namespace is not peeked at again on every scrape.
    const cacheResult = (): void => void (next.size = counting);
    counting.then(cacheResult, cacheResult);
    return next.size;
  }

  async #countFromDescription(entity: string): Promise<QueueSize> {
    const { connection, context } = this.#bus;
    // A dead-letter sub-queue is counted in its parent's description.
    const parent = entity.replace(/\/\$deadletterqueue$/i, "");
    const { text } = await describe(await connection.open(), context, parent);
    const countOf = (kind: string): number =>
      Number(new RegExp(`[<:]${kind}MessageCount>(\\d+)<`).exec(text)?.[1]);
    const ready = countOf(parent === entity ? "Active" : "DeadLetter");
    const delayed = parent === entity ? countOf("Scheduled") : 0;
    // A count that is missing from the description is NaN, which fails this comparison.
    if (ready + delayed >= 0) return { ready, delayed, inFlight: 0, unknown: ["inFlight"] };
    throw new Error(`Cannot count '${entity}': its description has no counts`);
  }
}

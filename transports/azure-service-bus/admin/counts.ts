/**
 * Counts the messages of Service Bus entities.
 *
 * @module
 */

import type { Peeked, PeekOptions, QueueSize, TransportContext } from "@bq/core/transport";
import { describe } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { assertEntity } from "../connecting/entities.ts";

/** Each peeked message uses one of the namespace's operations, which the workers need. */
const MAX_CHEAP_PEEK = 25;
/** The count of a backlog ends at so many ready messages, which pass an alert at 1,000, or at so many of any state. */
const MAX_BACKLOG_READY = 1_001;
const MAX_BACKLOG_PEEK = 1_500;
/** Time between two counts of a backlog, and the age from which a count is not reported, in milliseconds. */
const BACKLOG_INTERVAL_MS = 120_000;
const MAX_BACKLOG_AGE_MS = 600_000;
/** Time until the management interface is asked again for counts that it has never given, in milliseconds. */
const RETRY_MS = 60_000;

interface Bus {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  peek(entity: string, options: PeekOptions): AsyncIterable<Peeked>;
}

/** The last count of an entity that has more messages than a cheap peek sees. */
interface Backlog {
  size: Promise<QueueSize>;
  readonly startedAtMs: number;
}

/** Neither a peek nor a description shows locks, so the messages that other workers hold count as ready. */
export class Counts {
  readonly #bus: Bus;
  /** For each entity: true once its description had counts, and until then the time of the next try. */
  readonly #described: Map<string, true | number> = new Map();
  readonly #backlogs: Map<string, Backlog> = new Map();

  constructor(bus: Bus) {
    this.#bus = bus;
  }

  /** Counts by a peek at up to `max` messages, of which up to `maxReady` are ready. */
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

  /** Returns the service's own counts, or else those of a bounded peek. */
  async cheap(entity: string): Promise<QueueSize> {
    assertEntity(entity);
    const nowMs = this.#bus.context.clock.elapsed();
    const known = this.#described.get(entity) ?? nowMs;
    // After exact counts, a lower bound would look like a queue that has drained. So a failure stays one.
    if (known === true) return await this.#describe(entity);
    if (known <= nowMs) {
      const size = await this.#describe(entity).catch(() => undefined);
      this.#described.set(entity, size ? true : nowMs + RETRY_MS);
      if (size) return size;
    }
    const limitation =
      `it counts a backlog every ${BACKLOG_INTERVAL_MS / 1_000} s and up to ${MAX_BACKLOG_READY} ` +
      "messages, because Service Bus has not reported its own counts; that needs the Manage right and HTTPS";
    const head = await this.peeked(entity, true, MAX_CHEAP_PEEK);
    const isWhole = head.ready + head.delayed + head.inFlight < MAX_CHEAP_PEEK;
    if (isWhole) this.#backlogs.delete(entity);
    return { ...(isWhole ? head : await this.#backlogOf(entity)), limitation };
  }

  /** Returns the last count, and renews it in the background. Only a caller that finds none has to wait. */
  #backlogOf(entity: string): Promise<QueueSize> {
    const nowMs = this.#bus.context.clock.elapsed();
    const last = this.#backlogs.get(entity);
    if (last && nowMs - last.startedAtMs < BACKLOG_INTERVAL_MS) return last.size;
    const counting = this.peeked(entity, true, MAX_BACKLOG_PEEK, MAX_BACKLOG_READY);
    const isRecent = last !== undefined && nowMs - last.startedAtMs < MAX_BACKLOG_AGE_MS;
    const next: Backlog = { size: isRecent ? last.size : counting, startedAtMs: nowMs };
    this.#backlogs.set(entity, next);
    // A failure is kept too, so that a throttled namespace is not asked again at each scrape.
    const keep = (): void => void (next.size = counting);
    counting.then(keep, keep);
    return next.size;
  }

  async #describe(entity: string): Promise<QueueSize> {
    const { connection, context } = this.#bus;
    const parent = entity.replace(/\/\$deadletterqueue$/i, "");
    const { text } = await describe(await connection.open(), context, parent);
    const countOf = (kind: string): number =>
      Number(new RegExp(`[<:]${kind}MessageCount>(\\d+)<`).exec(text)?.[1]);
    const ready = countOf(parent === entity ? "Active" : "DeadLetter");
    const delayed = parent === entity ? countOf("Scheduled") : 0;
    if (ready + delayed >= 0) return { ready, delayed, inFlight: 0, unknown: ["inFlight"] };
    throw new Error(`Cannot count '${entity}': its description has no counts`);
  }
}

/**
 * The state that all pages of one inspector share: the client, URL building, and short-lived caches
 * (each a `ExpiringCache`).
 *
 * The _companion_ is an optional database alongside the broker. It stores _timers_ (delayed
 * messages), schedules, pauses and the list of workers.
 *
 * @module
 */

import { type BabelQueue, BabelQueueError } from "@bq/core";
import { companionAdmin, type MinuteCount, type Schedule } from "@bq/core/companion";
import {
  type FoundMessage,
  hasCompanion,
  locate,
  lookCost,
  type Plan,
  planDropTimers,
  type QueueStats,
  type QueueWithStatus,
  statuses,
  type TimerOptions,
  withParentNoted,
  workers,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { HTTPException } from "hono/http-exception";
import type { Application } from "../setup/application.ts";
import { isCountComplete } from "../text/counts.ts";
import { limitClient, withAllowedQueues } from "./limited_client.ts";
import { Plans } from "./plans.ts";
import type { InspectorOptions } from "./options.ts";
import { ExpiringCache } from "./cache.ts";

/** How long a page waits for a connection. */
const CONNECT_TIMEOUT_MS = 3_000;

/** How long a page waits for the broker to count the queues. */
const STATS_TIMEOUT_MS = 15_000;

/** A queue with more timers is not counted exactly, because a SQL companion reads every row. */
const MAX_RECOUNTED_TIMERS = 1_000;

/** The maximum time span of a queue's depth chart. */
const CHART_SPAN_MS = 120_000;

/** A work queue's messages, its dead letters (if `dead` is true), or its timers. */
export interface MessageLocation {
  readonly queue: string;
  readonly dead: boolean;
  readonly timers?: boolean;
}

/** One point of a depth chart: the number of ready messages at one time. */
export interface Depth {
  readonly atMs: number;
  readonly depth: number;
}

/** A cached message, and when the broker last showed it. */
export interface SeenMessage {
  readonly message: FoundMessage;
  readonly atMs: number;
}

/** The query parameters of a link. Empty, false and undefined values are omitted. */
export type Query = Readonly<Record<string, string | boolean | undefined>>;

/** The counts of all queues that an inspector can find. */
export interface AllStats {
  readonly rows: readonly QueueWithStatus[];
  /** False if the broker cannot list its queues, so `rows` may be incomplete. */
  readonly listed: boolean;
  /** Set if the companion is down. The queues that have only timers are then missing. */
  readonly companionError: Error | undefined;
}

/** The shared state of one inspector. */
export class Site {
  /** The client of all routes. It hides the dead letters of queues outside `options.queues`. */
  readonly bq: BabelQueue;
  readonly options: InspectorOptions;
  /** True if `bq serve` was given no companion, so an empty list may come from the wrong one. */
  readonly guessesCompanion: boolean;
  /** The rules from the config of `bq serve`. A mounted inspector has none. */
  readonly application: Application | undefined;
  /** The base path, without a trailing slash. */
  readonly base: string;
  readonly plans: Plans;
  /**
   * Pages that could be rendered only by receiving messages, because the broker cannot peek. They
   * are cached so that a refresh does not receive again. `of` is the page's URL.
   */
  readonly cachedPages: ExpiringCache<
    { readonly of: string; readonly atMs: number; readonly content: string }
  >;
  /** The schedules that this inspector has recently removed, by name. */
  readonly removedSchedules: ExpiringCache<Schedule>;
  /** The messages on the cached pages, up to 32 MiB, so that opening one needs no receive either. */
  readonly #cachedMessages: ExpiringCache<SeenMessage>;
  /**
   * The queues seen in the companion, for a broker that cannot list its queues. None is ever
   * removed, because a queue must stay in the metrics and alerts after its last worker has stopped.
   */
  readonly #discoveredQueues: Set<string> = new Set();
  readonly #openedQueues: Set<string> = new Set();
  readonly #depthHistory: ExpiringCache<readonly Depth[]>;

  constructor(
    bq: BabelQueue,
    options: InspectorOptions,
    { guessesCompanion = false, application }: {
      readonly guessesCompanion?: boolean;
      readonly application?: Application | undefined;
    } = {},
  ) {
    const { clock } = bq.internals;
    this.bq = limitClient(bq, options.queues);
    this.options = options;
    this.guessesCompanion = guessesCompanion;
    this.application = application;
    this.base = new URL(options.basePath ?? "/", "http://localhost").pathname.replace(/\/$/, "");
    this.plans = new Plans(clock);
    // The numbers limit each cache's entries and, for messages, the total size of their bodies.
    this.cachedPages = new ExpiringCache(clock, 20);
    this.removedSchedules = new ExpiringCache(clock, 20);
    this.#cachedMessages = new ExpiringCache(clock, 1_000, 32 * 2 ** 20);
    this.#depthHistory = new ExpiringCache(clock, 2_000);
  }

  /**
   * Describes the side effects of browsing, on a broker that must receive messages to show them.
   * Undefined if the broker can peek.
   */
  get receiveWarning(): string | undefined {
    return lookCost(this.bq);
  }

  /** Like `receiveWarning`, but undefined for timers, since reading them has no side effects. */
  receiveWarningFor({ timers }: MessageLocation): string | undefined {
    return timers ? undefined : this.receiveWarning;
  }

  /** True if a queue's page counts the broker's delay queues, which takes a request for each. */
  get countsDelayQueues(): boolean {
    return this.bq.transport.name === "rabbitmq";
  }

  now(): number {
    return this.bq.internals.clock.now();
  }

  /** Returns a request's path without the base path, which some servers have already stripped. */
  pathOf(request: Request): string {
    const { pathname } = new URL(request.url);
    const hasBasePath = `${pathname}/`.startsWith(`${this.base}/`);
    return (hasBasePath ? pathname.slice(this.base.length) : pathname) || "/";
  }

  /** Builds a page's URL. Names go in the query and not in the path, so any text is safe. */
  link(page: string, query: Query = {}): string {
    const nonEmpty = Object.entries(query).filter(([, value]) => value);
    const pairs = nonEmpty.map(([name, value]): [string, string] => [name, `${value}`]);
    const queryString = new URLSearchParams(pairs).toString();
    return `${this.base}/${page}${queryString === "" ? "" : "?"}${queryString}`;
  }

  /** Returns true if this inspector may open the queue. */
  allowsQueue(queue: string): boolean {
    return this.options.queues?.includes(queue) ?? true;
  }

  /** Returns the name. Throws if it is empty, or if this inspector may not open that queue. */
  requireAllowedQueue(queue: string | undefined): string {
    if (!queue) {
      throw new HTTPException(400, { message: "Cannot open a queue: no name was given." });
    }
    if (this.allowsQueue(queue)) return queue;
    const message =
      `Cannot open '${queue}': it is not one of the queues that this inspector may access.`;
    throw new HTTPException(404, { message });
  }

  /** Returns the broker's name for a place: the work queue or its dead-letter queue. */
  nameOf({ queue, dead }: MessageLocation): string {
    return dead ? this.bq.internals.deadLetterQueueOf(queue) : queue;
  }

  /**
   * Call this before browsing a place. On a broker that locks a queue for each operation, a request
   * would otherwise wait a minute for a slow plan of this inspector, and then fail.
   *
   * @throws {HTTPException} 409 if such a plan does not finish soon.
   */
  async waitForOwnPlans(place: MessageLocation): Promise<void> {
    if (place.timers || this.bq.transport.forLooks?.takeTurn === undefined) return;
    await this.plans.waitUntilFinished(this.nameOf(place));
  }

  /** Plans a drop of timers, which takes along parent jobs only from this inspector's queues. */
  planDropTimers(queue: string, options: TimerOptions): Promise<Plan> {
    return planDropTimers(withAllowedQueues(this.bq, this.options.queues), queue, options);
  }

  /** Caches a message for `recall`, unless the broker can peek or it is a timer (has `dueAtMs`). */
  remember(message: FoundMessage): void {
    if (this.receiveWarning === undefined || "dueAtMs" in message) return;
    const seen = { message, atMs: this.now() };
    this.#cachedMessages.set(`${message.ref} ${message.queue}`, seen, message.body.length);
  }

  /** Returns a message that `remember` cached, or undefined if it is not in the cache. */
  recall(place: MessageLocation, ref: string): SeenMessage | undefined {
    return place.timers ? undefined : this.#cachedMessages.get(`${ref} ${this.nameOf(place)}`);
  }

  /** Removes a message from the cache that `recall` reads. */
  forget(message: Pick<FoundMessage, "ref" | "queue">): void {
    this.#cachedMessages.delete(`${message.ref} ${message.queue}`);
  }

  /** Empties the cache that `recall` reads. */
  forgetAll(): void {
    this.#cachedMessages.clear();
  }

  /** Records that a queue's page was opened, so that searches include the queue if it exists. */
  noteOpened({ queue, missing, error, deadLetters }: QueueStats): void {
    if ((!missing && error === undefined) || deadLetters) this.#openedQueues.add(queue);
  }

  /** Returns the queues of the overview and the opened ones, for a broker that cannot list them. */
  async knownQueues(): Promise<string[]> {
    return [...new Set([...await this.#discoverQueues(), ...this.#openedQueues])];
  }

  /** Removes a warning's "nearest name" hint if it names a queue that this inspector must hide. */
  hideOtherQueueHint(warning: string): string {
    const { queues } = this.options;
    return warning.replace(
      / The nearest name is '(.*?)'\./,
      (hint, name) => queues === undefined || queues.includes(name) ? hint : "",
    );
  }

  /** Returns the points of a queue's depth chart, oldest first. */
  depthsOf(queue: string): readonly Depth[] {
    return this.#depthHistory.get(queue) ?? [];
  }

  /**
   * Counts the queues in the `queues` option, or else all of the broker's queues. If the broker
   * cannot list them, counts the client's queue and the queues seen in the companion, and returns
   * `listed: false`.
   */
  async allStats(): Promise<AllStats> {
    let listed = true;
    const rows = await this.stats(this.options.queues).catch(async (error) => {
      if (!(error instanceof BabelQueueError && error.code === "unsupported")) throw error;
      listed = false;
      return await this.stats(this.options.queues ?? await this.#discoverQueues());
    });
    const companionError = rows.length > 0
      ? rows.find(({ timersError }) => timersError)?.timersError
      : this.bq.health().companion?.error ?? undefined;
    return { rows, listed, companionError };
  }

  /** Counts one queue for its own page. Unlike `stats`, it includes RabbitMQ's delay queues. */
  async queueStats(queue: string): Promise<QueueWithStatus> {
    const row = (await this.stats([queue]))[0]!;
    const recounted = this.mayRecount(row) ? (await this.stats([queue], false))[0]! : row;
    return await withParentNoted(this.bq, recounted);
  }

  /** Returns true if a full count would add the broker's delay queues at a tolerable cost. */
  mayRecount({ timers }: QueueStats): boolean {
    return this.countsDelayQueues && timers !== null && (timers ?? 0) <= MAX_RECOUNTED_TIMERS;
  }

  /** Returns the client's queue, and every queue seen so far with a worker, a timer or a pause. */
  async #discoverQueues(): Promise<string[]> {
    // An error can be ignored here, because each row's status reports a companion that is down.
    const activity = hasCompanion(this.bq)
      ? await workers(this.bq).catch(() => undefined)
      : undefined;
    for (const { queue } of activity?.queues ?? []) this.#discoveredQueues.add(queue);
    return [...new Set([this.bq.internals.queue, ...this.#discoveredQueues])];
  }

  /** Returns the schedules of `queues`, by default of all queues that this inspector may open. */
  async schedules(
    queues: readonly string[] | undefined = this.options.queues,
  ): Promise<Schedule[]> {
    const allSchedules = hasCompanion(this.bq)
      ? await (await companionAdmin(this.bq)).schedules({ details: true })
      : [];
    return allSchedules.filter(({ queue }) => queues?.includes(queue) ?? true);
  }

  /** Returns a queue's counts per minute, or undefined if there is no companion or it is down. */
  async lastHour(
    { queue, timersError }: QueueWithStatus,
  ): Promise<readonly MinuteCount[] | undefined> {
    if (!hasCompanion(this.bq) || timersError) return undefined;
    return await (await companionAdmin(this.bq)).minutes(queue, 60).catch(() => undefined);
  }

  /** Connects with a timeout, because the client would keep waiting for a broker that is down. */
  async connect(): Promise<void> {
    if (this.bq.internals.connected()) return;
    const controller = new AbortController();
    const timer = this.bq.internals.clock.sleep(CONNECT_TIMEOUT_MS, controller.signal);
    void timer.then(() => controller.abort());
    try {
      await this.bq.connect({ signal: controller.signal });
    } catch (cause) {
      throw new BabelQueueError("connection", messageOf(cause), { cause });
    } finally {
      controller.abort();
    }
  }

  /** Counts the queues, and adds the counts to the depth charts. Never receives messages. */
  async stats(
    queues: readonly string[] | undefined,
    cheap: boolean = true,
  ): Promise<readonly QueueWithStatus[]> {
    await this.connect();
    const controller = new AbortController();
    const { signal } = controller;
    const timeout = this.bq.internals.clock.sleep(STATS_TIMEOUT_MS, signal).then(() => {
      const why = `the broker did not respond within ${STATS_TIMEOUT_MS / 1000} s`;
      throw new BabelQueueError("connection", `Cannot count the queues: ${why}`);
    });
    const pendingRows = statuses(this.bq, { queues, cheap, signal });
    const counted = await Promise.race([pendingRows, timeout]).finally(() => controller.abort());
    const rows = cheap && this.countsDelayQueues ? counted.map(distrustIfMissing) : counted;
    // If every queue reports an outage, the broker is down, so fail instead of listing each error.
    const outages = rows.map(({ error }) => error).filter(isOutage);
    if (outages.length > 0 && outages.length === rows.length) throw outages[0];
    for (const row of rows) this.#recordDepth(row);
    const existingRow = rows.find(({ error, missing }) => error === undefined && !missing);
    // Lets the transport look up details of its location for the pages, such as the SQS account.
    if (existingRow !== undefined) await locate(this.bq, existingRow.queue);
    return rows;
  }

  /** Adds a point to the queue's depth chart, at most once per second. */
  #recordDepth(row: QueueStats): void {
    const { queue, ready } = row;
    // A chart ends with "now", so its last point must not stand in for an unknown count.
    if (!isCountComplete(row, "ready")) return this.#depthHistory.delete(queue);
    const atMs = this.now();
    const depths = this.depthsOf(queue).filter((point) => atMs - point.atMs < CHART_SPAN_MS);
    if (atMs - (depths.at(-1)?.atMs ?? 0) < 1_000) return;
    this.#depthHistory.set(queue, [...depths, { atMs, depth: ready }]);
  }
}

/** A cheap count on RabbitMQ rarely checks a missing queue again, so it may have messages by now. */
function distrustIfMissing(row: QueueWithStatus): QueueWithStatus {
  if (!row.missing) return row;
  const reason = "This queue did not exist at the last check, up to a minute ago.";
  return {
    ...row,
    unknown: ["ready", "delayed", "inFlight"],
    deadLetters: row.deadLetters || null,
    status: row.status.state === "unknown" && !row.status.cure
      ? { ...row.status, reason }
      : row.status,
  };
}

/** Returns true if the error means that the broker is unreachable or the client is closed. */
export function isOutage(error: unknown): boolean {
  return error instanceof BabelQueueError && ["connection", "closed"].includes(error.code);
}

/**
 * What the pages of one inspector share: its client, its addresses and its short memory.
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
  type QueueStats,
  type QueueWithStatus,
  statuses,
  workers,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { HTTPException } from "hono/http-exception";
import { Plans } from "./plans.ts";
import type { InspectorOptions } from "./options.ts";
import { Shelf } from "./shelf.ts";

/** How long a page waits for a connection. */
const CONNECT_TIMEOUT_MS = 3_000;

/** How long a page waits for the numbers of the broker. */
const STATS_TIMEOUT_MS = 15_000;

/** The time that a chart shows at most. */
const CHART_MS = 120_000;

/** A work queue, its dead letters, or its timers. */
export interface Place {
  readonly queue: string;
  readonly dead: boolean;
  readonly timers?: boolean;
}

/** One point of a chart. */
export interface Depth {
  readonly atMs: number;
  readonly depth: number;
}

/** The parameters of an address. An empty one is left out. */
export type Query = Readonly<Record<string, string | boolean | undefined>>;

/** One inspector. */
export class Site {
  readonly bq: BabelQueue;
  readonly options: InspectorOptions;
  /** True if `bq serve` was given no companion, so an empty list may come from the wrong one. */
  readonly guessesCompanion: boolean;
  /** The base path, without a slash at its end. */
  readonly base: string;
  readonly plans: Plans;
  /** The pages for which messages were received, so that a refresh does not receive again. */
  readonly cachedPages: Shelf<
    { readonly of: string; readonly atMs: number; readonly content: string }
  >;
  /** The messages on those pages, so that opening one does not receive either. */
  readonly #seen: Shelf<FoundMessage>;
  /** A queue stays here when its last worker has stopped, because that is when it needs an alert. */
  readonly #unlisted: Set<string> = new Set();
  readonly #depths: Shelf<readonly Depth[]>;

  constructor(
    bq: BabelQueue,
    options: InspectorOptions,
    { guessesCompanion = false }: { readonly guessesCompanion?: boolean } = {},
  ) {
    const { clock } = bq.internals;
    this.bq = bq;
    this.options = options;
    this.guessesCompanion = guessesCompanion;
    this.base = new URL(options.basePath ?? "/", "http://localhost").pathname.replace(/\/$/, "");
    this.plans = new Plans(clock);
    this.cachedPages = new Shelf(clock, 20);
    this.#seen = new Shelf(clock, 1_000, 32 * 2 ** 20);
    this.#depths = new Shelf(clock, 2_000);
  }

  /**
   * The side effects of browsing, on a broker that must receive for it. Undefined if it can peek.
   */
  get receiveWarning(): string | undefined {
    return lookCost(this.bq);
  }

  /** The same for one place. Timers are read from the companion, which has no side effects. */
  receiveWarningFor({ timers }: Place): string | undefined {
    return timers ? undefined : this.receiveWarning;
  }

  now(): number {
    return this.bq.internals.clock.now();
  }

  /** The route of a request. Some servers take the base path away before they call a mounted handler, and some do not. */
  pathOf(request: Request): string {
    const { pathname } = new URL(request.url);
    const inside = `${pathname}/`.startsWith(`${this.base}/`);
    return (inside ? pathname.slice(this.base.length) : pathname) || "/";
  }

  /** The address of a page. Names go into the query, where any text is safe. */
  link(page: string, query: Query = {}): string {
    const given = Object.entries(query).filter(([, value]) => value);
    const pairs = given.map(([name, value]): [string, string] => [name, `${value}`]);
    const text = new URLSearchParams(pairs).toString();
    return `${this.base}/${page}${text === "" ? "" : "?"}${text}`;
  }

  /** Returns the name if this inspector may open the queue. */
  allowed(queue: string | undefined): string {
    if (!queue) throw new HTTPException(400, { message: "Cannot open a queue: no name is given." });
    if (this.options.queues?.includes(queue) ?? true) return queue;
    const message = `Cannot open '${queue}': it is not among the queues of this inspector.`;
    throw new HTTPException(404, { message });
  }

  /** The name of a place on the broker. */
  nameOf({ queue, dead }: Place): string {
    return dead ? this.bq.internals.deadLetterQueueOf(queue) : queue;
  }

  remember(message: FoundMessage): void {
    if (this.receiveWarning === undefined || "dueAtMs" in message) return;
    this.#seen.set(`${message.ref} ${message.queue}`, message, message.body.length);
  }

  recall(place: Place, ref: string): FoundMessage | undefined {
    return place.timers ? undefined : this.#seen.get(`${ref} ${this.nameOf(place)}`);
  }

  forget(message: FoundMessage): void {
    this.#seen.delete(`${message.ref} ${message.queue}`);
  }

  /** A warning without its nearest name, where that may be a queue that this inspector must not show. */
  discreet(warning: string): string {
    const { queues } = this.options;
    return warning.replace(
      / The nearest name is '(.*?)'\./,
      (hint, name) => queues === undefined || queues.includes(name) ? hint : "",
    );
  }

  depthsOf(queue: string): readonly Depth[] {
    return this.#depths.get(queue) ?? [];
  }

  /** The numbers of every queue. Where the broker cannot list them, those of the client's own and of its companion. */
  async allStats(): Promise<{ rows: readonly QueueWithStatus[]; listed: boolean }> {
    try {
      return { rows: await this.stats(this.options.queues), listed: true };
    } catch (error) {
      if (!(error instanceof BabelQueueError && error.code === "unsupported")) throw error;
      return { rows: await this.stats(this.options.queues ?? await this.#known()), listed: false };
    }
  }

  /** The client's queue, and those that have had a worker, a timer or a pause while this inspector ran. */
  async #known(): Promise<string[]> {
    // The status of each row shows a companion that is down.
    const found = hasCompanion(this.bq) ? await workers(this.bq).catch(() => undefined) : undefined;
    for (const { queue } of found?.queues ?? []) this.#unlisted.add(queue);
    return [...new Set([this.bq.internals.queue, ...this.#unlisted])];
  }

  /** The schedules of some queues, or of all that this inspector may open. */
  async schedules(
    queues: readonly string[] | undefined = this.options.queues,
  ): Promise<Schedule[]> {
    const all = hasCompanion(this.bq)
      ? await (await companionAdmin(this.bq)).schedules({ details: true })
      : [];
    return all.filter(({ queue }) => queues?.includes(queue) ?? true);
  }

  /** The last hour of a queue; undefined without a companion, and while it is down. */
  async lastHour(
    { queue, timersError }: QueueWithStatus,
  ): Promise<readonly MinuteCount[] | undefined> {
    if (!hasCompanion(this.bq) || timersError) return undefined;
    return await (await companionAdmin(this.bq)).minutes(queue, 60).catch(() => undefined);
  }

  /** The client waits for a broker that is down; a page gives up soon, with the cause. */
  async connect(): Promise<void> {
    if (this.bq.internals.connected()) return;
    const ended = new AbortController();
    const timer = this.bq.internals.clock.sleep(CONNECT_TIMEOUT_MS, ended.signal);
    void timer.then(() => ended.abort());
    try {
      await this.bq.connect({ signal: ended.signal });
    } catch (cause) {
      throw new BabelQueueError("connection", messageOf(cause), { cause });
    } finally {
      ended.abort();
    }
  }

  /** Asks the broker for numbers, and adds them to the charts. It never receives. */
  async stats(queues: readonly string[] | undefined): Promise<readonly QueueWithStatus[]> {
    await this.connect();
    const ended = new AbortController();
    const { signal } = ended;
    const late = this.bq.internals.clock.sleep(STATS_TIMEOUT_MS, signal).then(() => {
      const why = `the broker did not answer within ${STATS_TIMEOUT_MS / 1000} s`;
      throw new BabelQueueError("connection", `Cannot count the queues: ${why}`);
    });
    const asked = statuses(this.bq, { queues, cheap: true, signal });
    const rows = await Promise.race([asked, late]).finally(() => ended.abort());
    const down = rows.map(({ error }) => error).filter(isOutage);
    if (down.length > 0 && down.length === rows.length) throw down[0];
    for (const row of rows) this.#record(row);
    const found = rows.find(({ error, missing }) => error === undefined && !missing);
    if (found !== undefined) await locate(this.bq, found.queue);
    return rows;
  }

  #record({ queue, ready, error }: QueueStats): void {
    if (error !== undefined) return;
    const atMs = this.now();
    const depths = this.depthsOf(queue).filter((one) => atMs - one.atMs < CHART_MS);
    if (atMs - (depths.at(-1)?.atMs ?? 0) < 1_000) return;
    this.#depths.set(queue, [...depths, { atMs, depth: ready }]);
  }
}

/** Checks whether an error says that the broker cannot be reached. */
export function isOutage(error: unknown): boolean {
  return error instanceof BabelQueueError && ["connection", "closed"].includes(error.code);
}

/**
 * Rule 4: a message that may start does so in bounded time while a slot is free. A wait holds up only its own key or
 * ordering unit, within the documented look-ahead. While a fair queue can move messages, a look-ahead full of capped
 * keys excuses no idle slot.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { Item, Taken } from "../broker.ts";
import type { Client } from "../client.ts";
import { MAX_DUPLICATES, RECOVERY_MS } from "../features.ts";
import type { Tenant, Work } from "../work.ts";
import { CLAIM_DEFER_MS, CLAIM_LEASE_MS, type Rule, type World } from "../world.ts";
import { MAX_WAITING_BYTES } from "./memory.ts";

/** The bound, in milliseconds. It is longer than any delay of a retry, and than a poll. */
const MAX_WAIT_MS = 12_000;
/** A limit counts as used up for its period and so many milliseconds, if half of it was used in that time. */
const LIMIT_SLACK_MS = 2_000;
/** A worker without the option `fair` looks so often for a line, in milliseconds. */
const PLAIN_LOOK_MS = 60_000;
/** The look-ahead of a limit with a key. */
const LOOK_AHEAD = 100;

/** At each look it asks for each message whether anything excuses its wait, and measures the time without an excuse. */
export class Progress implements Rule {
  readonly #world: World;
  /** Since when each work has had no excuse, and each duplicate none for blocking its partition. */
  #sinceMs: Map<Work | Item, number> = new Map();
  /** What may have paid a limit: each start of a handler, and the first wait and the end of a duplicate. */
  readonly #payments: { readonly tenant: Tenant; readonly atMs: number }[] = [];
  /** The number of deliveries of each work that may still pay for a wait. */
  readonly #unpaid: Map<Work, number> = new Map();
  /** The turn under a limit for which each work was last requeued. */
  readonly #dueAtMs: Map<Work, number> = new Map();

  constructor(world: World) {
    this.#world = world;
  }

  handlerBegins({ work }: Taken): void {
    this.#sinceMs.delete(work);
    this.#payments.push({ tenant: work.tenant, atMs: this.#world.time.nowMs });
  }

  delivered({ work, item }: Taken): void {
    this.#sinceMs.delete(item);
    this.#unpaid.set(work, (this.#unpaid.get(work) ?? 0) + 1);
  }

  event(_client: Client, event: BabelQueueEvent): void {
    const { type } = event;
    // For a message without a handler, this is its start.
    if (type === "unknown_urn") this.#sinceMs.delete(this.#world.byId.get(event.messageId)!);
    if (type === "released" || type === "retried") {
      const delayMs = Math.min(event.delayMs, this.#longestTurnMs());
      this.#dueAtMs.set(this.#world.byId.get(event.messageId)!, this.#world.time.nowMs + delayMs);
    }
    if (type !== "handled" && type !== "tickSkipped" && type !== "deferred") return;
    const work = this.#world.byId.get(event.messageId)!;
    if (!work.mayBeSkipped || work.isCancelled) return;
    if (type === "deferred") {
      const unpaid = this.#unpaid.get(work)!;
      if (unpaid === 0) return;
      this.#unpaid.set(work, unpaid - 1);
    }
    this.#payments.push({ tenant: work.tenant, atMs: this.#world.time.nowMs });
  }

  look(): void {
    const { time: { nowMs }, troubledUntilMs } = this.#world;
    const before = this.#sinceMs;
    this.#sinceMs = new Map();
    if (nowMs < troubledUntilMs || this.#world.broker.hasSuspect) return;
    const lastsFor = (one: Work | Item): number => {
      const sinceMs = before.get(one) ?? nowMs;
      this.#sinceMs.set(one, sinceMs);
      return nowMs - sinceMs;
    };
    const view = new View(this.#world, this.#limited());
    for (const work of this.#world.works) {
      if (nowMs < (this.#dueAtMs.get(work) ?? 0)) continue;
      if (!view.mayStart(work) || lastsFor(work) <= MAX_WAIT_MS) continue;
      const detail = `${work} ${view.placeOf(work)}; ${view.idleWorkers}`;
      this.#world.broken("4 a message that may start does", detail);
    }
    for (const item of view.blockingDuplicates()) {
      if (lastsFor(item) <= CLAIM_LEASE_MS + CLAIM_DEFER_MS) continue;
      this.#world.broken("4 a duplicate steps aside", `${item.work} blocks ${item.unit}`);
    }
  }

  /**
   * A message is requeued until those in front of it have had their turn, even if they then need none. So a delay is
   * excused as far as all messages, with retries and duplicates, could use up a limit.
   */
  #longestTurnMs(): number {
    const { settings: { limits }, works } = this.#world;
    const starts = 2 * works.length + MAX_DUPLICATES;
    return Math.max(0, ...limits.map(({ max, perMs }) => Math.floor(starts / max) * perMs));
  }

  /** Returns the tenants that a rate limit or a 429 may hold back now. */
  #limited(): Tenant[] {
    const { settings: { limits }, time: { nowMs }, keyPausedUntilMs, tenants } = this.#world;
    return [...tenants].filter((tenant) =>
      nowMs < (keyPausedUntilMs[tenant] ?? 0) || limits.some(({ max, perMs, isKeyed }) => {
        const recent = this.#payments.filter((one) =>
          one.atMs > nowMs - perMs - LIMIT_SLACK_MS && (!isKeyed || one.tenant === tenant)
        );
        return recent.length >= max / 2;
      })
    );
  }
}

function isFinishing({ isJob, hasReturned, isCancelled }: Work): boolean {
  return isJob && (hasReturned || isCancelled);
}

function lacksCompanionAt({ stores }: World, atMs: number): boolean {
  return stores.outages.some(({ store, fromMs, untilMs }) =>
    store === "companion" && fromMs <= atMs && atMs < untilMs + RECOVERY_MS
  );
}

/** The broker and the workers at one moment. */
class View {
  readonly #world: World;
  readonly #limited: readonly Tenant[];
  readonly #items: Map<Work, Item[]>;
  /** The items that have an earlier one in their ordering unit. */
  readonly #behind: Set<Item> = new Set();
  /** True while jobs and timers wait for the companion, or for the backoff after its outage. */
  readonly #lacksCompanion: boolean;
  /** The workers with a free slot, and those of them that must also receive. */
  readonly #free: readonly Client[];
  readonly #receiving: readonly Client[];
  /** Whether one of those has room for a tenant. A backlog asks that for each of its messages. */
  readonly #takers: Map<Tenant, boolean> = new Map();

  constructor(world: World, limited: readonly Tenant[]) {
    const { broker, time: { nowMs }, workers, settings } = this.#world = world;
    this.#limited = limited;
    this.#items = Map.groupBy(broker.items, ({ work }) => work);
    const units = new Set<string | undefined>();
    for (const item of broker.items) {
      if (item.unit !== undefined && units.has(item.unit)) this.#behind.add(item);
      units.add(item.unit);
    }
    this.#lacksCompanion = lacksCompanionAt(world, nowMs);
    this.#free = workers.filter((one) =>
      one.isWorking && !one.isPaused && !one.isGated &&
      one.busy + this.#jobsInSlots(one) < settings.concurrency
    );
    this.#receiving = this.#free.filter((worker) => !this.#isFull(worker));
  }

  mayStart(work: Work): boolean {
    const { hasArrived, hasEnded, isCancelled, running, kind, isJob, tenant } = work;
    if (!hasArrived || hasEnded || isCancelled || running > 0 || kind === "tick") return false;
    if (this.#limited.includes(tenant) || (isJob && this.#lacksCompanion)) return false;
    const items = this.#items.get(work);
    // It is in a timer, in a line, or in a delay of the broker.
    if (items === undefined) {
      if (this.#lacksCompanion || !this.#hasTaker(work)) return false;
      return this.#world.time.nowMs >= (work.movedAtMs ?? -Infinity) + PLAIN_LOOK_MS ||
        this.#receiving.some((one) => one.isFair && !this.#isBehindKey(one, { work }));
    }
    return items.every((item) => this.#mayStartItem(item));
  }

  /** Describes the workers that have a free slot. */
  get idleWorkers(): string {
    return this.#free.map(({ name, busy, held }) => `${name} runs ${busy} of its ${held.size}`)
      .join(", ");
  }

  placeOf(work: Work): string {
    const places = this.#items.get(work)?.map(({ state, taken }) =>
      state === "taken" || state === "left" ? `${state} by ${taken!.client.name}` : state
    );
    return `is ${places?.join(", ") ?? "in a timer or a delay"}`;
  }

  /** The duplicates of running handlers that keep the head of a partition of Kafka, with others behind them. */
  blockingDuplicates(): Item[] {
    if (this.#world.kind.unit !== "partition" || this.#lacksCompanion) return [];
    const blocked = new Set([...this.#behind].map(({ unit }) => unit));
    return [...this.#world.broker.items].filter((item) =>
      item.state === "taken" && item.work.running > 0 && !item.taken!.isRunning &&
      blocked.has(item.unit) && !this.#limited.includes(item.work.tenant) &&
      this.#mayStartItem(item)
    );
  }

  #mayStartItem(item: Item): boolean {
    if (this.#behind.has(item)) return false;
    const { state, taken } = item;
    // The intake of a fair worker stands for the broker, but no other worker receives from it.
    if (state === "taken" && taken!.isInIntake) {
      return this.#receiving.includes(taken!.client) && !this.#isBehindKey(taken!.client, item);
    }
    if (state === "taken") {
      return this.#free.includes(taken!.client) && !this.#isBehindKey(taken!.client, taken!);
    }
    // After a pause or a stop, nothing but the close of its consumer can bring it back.
    if (state === "left" && (taken!.consumer.wasInterrupted || taken!.client.isStopping)) {
      return false;
    }
    // Where keys keep their order, a requeue waits for the only handler of its worker.
    if (state === "left" && !taken!.consumer.handsOver && this.#world.settings.concurrency === 1) {
      return this.#free.includes(taken!.client);
    }
    return this.#hasTaker(item.work);
  }

  /** Beyond half of the bound in bytes, a job waits for the companion in its slot. */
  #jobsInSlots({ held }: Client): number {
    if (!this.#lacksCompanion || !this.#world.has("large bodies")) return 0;
    const waiting = [...held.values()].filter(({ isRunning }) => !isRunning);
    let bytes = 0;
    const beyond = waiting.filter(({ work }) => (bytes += work.bytes) > MAX_WAITING_BYTES / 2);
    return Math.min(beyond.length, waiting.filter(({ work }) => work.isJob).length);
  }

  #hasTaker(work: Work): boolean {
    const hasTaker = this.#takers.get(work.tenant) ??
      this.#receiving.some((worker) => !this.#isBehindKey(worker, { work }));
    this.#takers.set(work.tenant, hasTaker);
    return hasTaker;
  }

  /** True when `perKey` earlier deliveries of its tenant are in a worker, or so many run that have passed it at a limit. */
  #isBehindKey({ held }: Client, one: Pick<Taken, "work">): boolean {
    let left = this.#world.settings.perKey?.perKey ?? Infinity;
    if (left === Infinity) return false;
    const running = [...held.values()].filter(({ work, isRunning }) =>
      isRunning && work.tenant === one.work.tenant
    );
    if (running.length >= left) return true;
    for (const other of held.values()) {
      if (other === one) break;
      if (other.work.tenant === one.work.tenant && !other.isInIntake) left--;
    }
    return left <= 0;
  }

  /** True when so much waits in a worker that it need not receive. */
  #isFull(worker: Client): boolean {
    const { settings: { perKey, limits, options }, kind } = this.#world;
    const held = [...worker.held.values()].filter(({ isInIntake }) => !isInIntake);
    const waiting = held.filter(({ isRunning }) => !isRunning);
    if (waiting.reduce((sum, { work }) => sum + work.bytes, 0) >= MAX_WAITING_BYTES) return true;
    const inWindow = held.filter((one) => !this.#waitsAside(one));
    // The option `prefetch` also counts a job that has only its last write left.
    const counted = held.filter((one) => inWindow.includes(one) || isFinishing(one.work));
    if (counted.length >= (options.prefetch ?? Infinity)) return true;
    const lookAhead = Math.max(
      perKey?.lookAhead ?? (limits.some(({ isKeyed }) => isKeyed) ? LOOK_AHEAD : 0),
      kind.subscription?.lookAhead ?? 0,
    );
    const blocked = inWindow.filter((one) => !one.isRunning && !this.#belongsInTimer(one));
    if (blocked.length <= lookAhead) return false;
    return blocked.filter((one) => !this.#belongsInLine(one)).length > lookAhead;
  }

  /** True for a delivery behind the cap of its key, which a fair worker could have moved when it took it. */
  #belongsInLine(taken: Taken): boolean {
    const { client, delivery: { redelivered, crashes, counting }, passedOnAtMs } = taken;
    if (!client.isFair || client.hasMetFullLine || this.#lacksCompanion) return false;
    if (lacksCompanionAt(this.#world, passedOnAtMs!)) return false;
    // A copy would hide what the broker has counted.
    if (redelivered || crashes || counting.floor) return false;
    return this.#isBehindKey(client, taken);
  }

  /** True for a delivery that waits for a claim or for the companion, which takes no room from others. */
  #waitsAside(taken: Taken): boolean {
    const { work, item, client, isRunning } = taken;
    if (isRunning || this.#behind.has(item) || this.#isBehindKey(client, taken)) return false;
    // A duplicate learns of the claim only when its limit lets it run.
    const metClaim = work.running > 0 && !this.#limited.includes(work.tenant);
    return metClaim || (work.isJob && this.#lacksCompanion);
  }

  /** True for a delivery without an order whose key is held back by nothing but its limit. */
  #belongsInTimer({ work: { tenant }, client }: Taken): boolean {
    const { settings: { perKey, limits }, kind } = this.#world;
    const isOrdered = kind.unit !== undefined || perKey?.perKey === 1;
    if (isOrdered || !this.#world.has("companion") || this.#lacksCompanion) return false;
    if (!limits.some(({ isKeyed }) => isKeyed) || !this.#limited.includes(tenant)) return false;
    const atWork = [...client.held.values()].filter(({ work }) =>
      work.tenant === tenant && (work.running > 0 || work.kind === "tick")
    );
    return atWork.length < (perKey?.perKey ?? Infinity);
  }
}

/**
 * Rule 4: while a handler slot is free, a message that is allowed to start does so in bounded time.
 *
 * A waiting message may delay only its own key or ordering unit, within the documented
 * _look-ahead_: the number of blocked messages that a worker holds while it receives others. A fair
 * worker can move messages out to its _line_, a backlog in the companion store. While it can, a
 * look-ahead full of keys at their `perKey` cap is no excuse for an idle slot.
 *
 * A shared cap excuses a wait only if handlers have filled it since the last check, or while the
 * companion is impaired.
 *
 * A `Work` is a message id, an `Item` is one copy of it in the broker, and a `DeliveryRecord` is a delivery.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { DeliveryRecord, Item } from "../broker.ts";
import type { Client } from "../client.ts";
import { MAX_DUPLICATES, RECOVERY_MS } from "../features.ts";
import type { Tenant, Work } from "../work.ts";
import { CLAIM_DEFER_MS, CLAIM_LEASE_MS, type Rule, type World } from "../world.ts";
import { tenantsAtCap } from "./caps.ts";
import { MAX_WAITING_BYTES } from "./memory.ts";

/** The longest wait without a reason (an _excuse_). Exceeds `baseMs` and the poll timeout. */
const MAX_WAIT_MS = 12_000;
/** The longest default backoff after a message's second failure, and after each later one. */
const LATER_DEFAULT_WAIT_MS = 30_000;
/** A limit counts as exhausted if half of it was used within its last period plus this time. */
const LIMIT_SLACK_MS = 2_000;
/** How often a worker without the option `fair` checks for a line. */
const PLAIN_LINE_POLL_MS = 60_000;
/** The look-ahead of a worker with a keyed rate limit. */
export const KEYED_LIMIT_LOOK_AHEAD = 100;

/** Periodically checks whether anything excuses each message's wait, and times unexcused waits. */
export class Progress implements Rule {
  readonly #world: World;
  /** When each `Work` began to wait without an excuse, or a duplicate `Item` to block others. */
  #unexcusedSinceMs: Map<Work | Item, number> = new Map();
  /** What may have used a rate limit: handler starts, and a duplicate's first wait and its end. */
  readonly #charges: { readonly tenant: Tenant; readonly atMs: number }[] = [];
  /** For each message, how many of its deliveries may still add a charge by being deferred. */
  readonly #unchargedDeliveries: Map<Work, number> = new Map();
  /** For each requeued message, when its turn under a rate limit comes. It may wait until then. */
  readonly #dueAtMs: Map<Work, number> = new Map();
  /** For each message that has failed repeatedly, when its default backoff ends. */
  readonly #backoffUntilMs: Map<Work, number> = new Map();
  /** When each worker last reached `perKey` running handlers, by tenant. */
  readonly #reachedKeyCapAtMs: Map<Client, Map<Tenant, number>> = new Map();
  /** The tenants for which a shared cap has been full since the last check. */
  #cappedTenants: Set<Tenant> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  callBegins(): void {
    for (const tenant of tenantsAtCap(this.#world)) this.#cappedTenants.add(tenant);
  }

  handlerBegins({ work, client }: DeliveryRecord): void {
    const { settings: { perKey }, time: { nowMs } } = this.#world;
    this.#unexcusedSinceMs.delete(work);
    this.#charges.push({ tenant: work.tenant, atMs: nowMs });
    // The handler that begins is not marked as running yet.
    if (perKey === undefined || countRunning(client, work.tenant) + 1 < perKey.perKey) return;
    const times = this.#reachedKeyCapAtMs.get(client) ?? new Map<Tenant, number>();
    this.#reachedKeyCapAtMs.set(client, times.set(work.tenant, nowMs));
  }

  delivered({ work, item }: DeliveryRecord): void {
    this.#unexcusedSinceMs.delete(item);
    this.#unchargedDeliveries.set(work, (this.#unchargedDeliveries.get(work) ?? 0) + 1);
  }

  event(_client: Client, event: BabelQueueEvent): void {
    const { type } = event;
    // For a message without a handler, this event counts as its start.
    if (type === "unknown_urn") {
      this.#unexcusedSinceMs.delete(this.#world.byId.get(event.messageId)!);
    }
    const hasFailedAgain = (type === "failed" || type === "unknown_urn") && event.attempt > 1;
    if (hasFailedAgain && this.#world.usesDefaults) {
      const untilMs = this.#world.time.nowMs + LATER_DEFAULT_WAIT_MS;
      this.#backoffUntilMs.set(this.#world.byId.get(event.messageId)!, untilMs);
    }
    if (type === "released" || type === "retried") {
      const delayMs = Math.min(event.delayMs, this.#maxExcusedDelayMs());
      this.#dueAtMs.set(this.#world.byId.get(event.messageId)!, this.#world.time.nowMs + delayMs);
    }
    // A message that is skipped or deferred as a duplicate may still have used the rate limit.
    if (type !== "handled" && type !== "tickSkipped" && type !== "deferred") return;
    const work = this.#world.byId.get(event.messageId)!;
    if (!work.mayBeSkipped || work.isCancelled) return;
    if (type === "deferred") {
      const uncharged = this.#unchargedDeliveries.get(work)!;
      if (uncharged === 0) return;
      this.#unchargedDeliveries.set(work, uncharged - 1);
    }
    this.#charges.push({ tenant: work.tenant, atMs: this.#world.time.nowMs });
  }

  checkPeriodically(): void {
    const { time: { nowMs }, excusedUntilMs: troubledUntilMs } = this.#world;
    const previousSinceMs = this.#unexcusedSinceMs;
    this.#unexcusedSinceMs = new Map();
    const cappedTenants = this.#cappedTenants;
    this.#cappedTenants = new Set(tenantsAtCap(this.#world));
    if (this.#world.has("shared cap") && isCompanionImpairedAt(this.#world, nowMs)) return;
    // Reset all waits during a fault, or while a worker may be isolating a message that crashes.
    if (nowMs < troubledUntilMs || this.#world.broker.hasSuspect) return;
    // Returns the length of the wait, and carries it over to the next check.
    const trackWait = (subject: Work | Item): number => {
      const sinceMs = previousSinceMs.get(subject) ?? nowMs;
      this.#unexcusedSinceMs.set(subject, sinceMs);
      return nowMs - sinceMs;
    };
    const snapshot = new View(this.#world, this.#findLimitedTenants());
    for (const work of this.#world.works) {
      if (cappedTenants.has(work.tenant)) continue;
      if (nowMs < (this.#dueAtMs.get(work) ?? 0)) continue;
      if (nowMs < (this.#backoffUntilMs.get(work) ?? 0)) continue;
      if (!snapshot.mayStart(work) || trackWait(work) <= MAX_WAIT_MS) continue;
      if (work.isInLine && this.#isKeyBusy(work, snapshot.receiversFor(work))) {
        this.#world.log.seen.add("line waits behind a busy key");
        // Otherwise a check just after its release would count this excused wait.
        this.#unexcusedSinceMs.delete(work);
        continue;
      }
      const detail = `${work} ${snapshot.placeOf(work)}; ${snapshot.idleWorkers}`;
      this.#world.reportViolation("4 a message that may start does", detail);
    }
    for (const item of snapshot.blockingDuplicates()) {
      if (cappedTenants.has(item.work.tenant)) continue;
      if (trackWait(item) <= CLAIM_LEASE_MS + CLAIM_DEFER_MS) continue;
      this.#world.reportViolation("4 a duplicate steps aside", `${item.work} blocks ${item.unit}`);
    }
  }

  /**
   * Returns true if each of the workers has reached the key's cap within the last `MAX_WAIT_MS`.
   * A release from the line takes a moment, so in a fleet every check may find one of the key's
   * slots free, although none stays free and the message only waits behind its own key's backlog.
   */
  #isKeyBusy({ tenant }: Work, workers: readonly Client[]): boolean {
    const sinceMs = this.#world.time.nowMs - MAX_WAIT_MS;
    return workers.every((worker) =>
      (this.#reachedKeyCapAtMs.get(worker)?.get(tenant) ?? -Infinity) >= sinceMs
    );
  }

  /**
   * Returns the longest requeue delay that a rate limit excuses. A message is requeued until all
   * messages ahead of it have had their turn, even if they end up not needing one. So assume that
   * every message, with its retries and duplicates, uses the limit.
   */
  #maxExcusedDelayMs(): number {
    const { settings: { limits }, works } = this.#world;
    const maxStarts = 2 * works.length + MAX_DUPLICATES;
    return Math.max(0, ...limits.map(({ max, perMs }) => Math.floor(maxStarts / max) * perMs));
  }

  /** Returns the tenants that a rate limit or a 429 may hold back now. */
  #findLimitedTenants(): Tenant[] {
    const { settings: { limits }, time: { nowMs }, keyPausedUntilMs, tenants } = this.#world;
    return [...tenants].filter((tenant) =>
      nowMs < (keyPausedUntilMs[tenant] ?? 0) || limits.some(({ max, perMs, isKeyed }) => {
        const recentCharges = this.#charges.filter((charge) =>
          charge.atMs > nowMs - perMs - LIMIT_SLACK_MS && (!isKeyed || charge.tenant === tenant)
        );
        return recentCharges.length >= max / 2;
      })
    );
  }
}

function countRunning({ held }: Client, tenant: Tenant): number {
  return [...held.values()].filter(({ work, isRunning }) => isRunning && work.tenant === tenant)
    .length;
}

function isFinishing({ isJob, hasReturned, isCancelled }: Work): boolean {
  return isJob && (hasReturned || isCancelled);
}

/** Returns true during a companion outage, and during the recovery time after it. */
function isCompanionImpairedAt({ stores }: World, atMs: number): boolean {
  return stores.outages.some(({ store, fromMs, untilMs }) =>
    store === "companion" && fromMs <= atMs && atMs < untilMs + RECOVERY_MS
  );
}

/** The state of the broker and the workers at one check. Decides whether a message could start. */
class View {
  readonly #world: World;
  readonly #limitedTenants: readonly Tenant[];
  readonly #itemsByWork: Map<Work, Item[]>;
  /** The items that wait behind an earlier item of their ordering unit. */
  readonly #blockedItems: Set<Item> = new Set();
  /** True while jobs and timers wait for the companion, or for the backoff after its outage. */
  readonly #isCompanionImpaired: boolean;
  /** The workers with a free slot, and the subset that also has room to receive. */
  readonly #freeWorkers: readonly Client[];
  readonly #receivers: readonly Client[];
  /** Caches `#hasReceiverFor` by tenant, because it is called for every message of a backlog. */
  readonly #hasReceiverCache: Map<Tenant, boolean> = new Map();

  constructor(world: World, limitedTenants: readonly Tenant[]) {
    const { broker, time: { nowMs }, workers, settings } = this.#world = world;
    this.#limitedTenants = limitedTenants;
    this.#itemsByWork = Map.groupBy(broker.items, ({ work }) => work);
    const seenUnits = new Set<string | undefined>();
    for (const item of broker.items) {
      if (item.unit !== undefined && seenUnits.has(item.unit)) this.#blockedItems.add(item);
      seenUnits.add(item.unit);
    }
    this.#isCompanionImpaired = isCompanionImpairedAt(world, nowMs);
    this.#freeWorkers = workers.filter((worker) =>
      worker.isWorking && !worker.isPaused && !worker.isGated &&
      worker.busy + this.#countJobsInSlots(worker) < settings.concurrency
    );
    this.#receivers = this.#freeWorkers.filter((worker) => !this.#isFull(worker));
  }

  /** Returns true if the message is waiting, and nothing excuses its wait. */
  mayStart(work: Work): boolean {
    const { hasArrived, hasEnded, isCancelled, running, kind, isJob, tenant } = work;
    if (!hasArrived || hasEnded || isCancelled || running > 0 || kind === "tick") return false;
    if (this.#limitedTenants.includes(tenant) || (isJob && this.#isCompanionImpaired)) return false;
    const items = this.#itemsByWork.get(work);
    // The message is in a timer, the line or a broker delay. After a move to the line, only a fair
    // worker is expected to fetch it before `PLAIN_LINE_POLL_MS` has passed.
    if (items === undefined) {
      if (this.#isCompanionImpaired || !this.#hasReceiverFor(work)) return false;
      return this.#world.time.nowMs >= (work.movedAtMs ?? -Infinity) + PLAIN_LINE_POLL_MS ||
        this.#receivers.some((worker) => worker.isFair && !this.#isAtKeyCap(worker, { work }));
    }
    return items.every((item) => this.#mayStartItem(item));
  }

  /** Returns the workers that could receive and start the message now. */
  receiversFor(work: Work): Client[] {
    return this.#receivers.filter((worker) => !this.#isAtKeyCap(worker, { work }));
  }

  get idleWorkers(): string {
    return this.#freeWorkers.map(({ name, busy, held }) =>
      `${name} runs ${busy} of its ${held.size}`
    )
      .join(", ");
  }

  placeOf(work: Work): string {
    const places = this.#itemsByWork.get(work)?.map(({ state, taken }) =>
      state === "taken" || state === "left" ? `${state} by ${taken!.client.name}` : state
    );
    return `is ${places?.join(", ") ?? "in a timer or a delay"}`;
  }

  /** Returns the duplicates of running messages that block others at a Kafka partition's head. */
  blockingDuplicates(): Item[] {
    const { unit, policy } = this.#world.brokerKind;
    if (unit !== "partition" || this.#isCompanionImpaired) return [];
    // Without retry tiers or a companion, a duplicate has nowhere else to wait.
    if (policy.retry === "impossible" && !this.#world.has("companion")) return [];
    const blockedUnits = new Set([...this.#blockedItems].map(({ unit }) => unit));
    return [...this.#world.broker.items].filter((item) =>
      item.state === "taken" && item.work.running > 0 && !item.taken!.isRunning &&
      blockedUnits.has(item.unit) && !this.#limitedTenants.includes(item.work.tenant) &&
      this.#mayStartItem(item)
    );
  }

  #mayStartItem(item: Item): boolean {
    if (this.#blockedItems.has(item)) return false;
    const { state, taken } = item;
    // A delivery in a fair worker's receive buffer is like a queued one, but only for that worker.
    if (state === "taken" && taken!.isInIntake) {
      return this.#receivers.includes(taken!.client) && !this.#isAtKeyCap(taken!.client, item);
    }
    if (state === "taken") {
      return this.#freeWorkers.includes(taken!.client) && !this.#isAtKeyCap(taken!.client, taken!);
    }
    // A `left` item was requeued, but stays with its consumer. After a pause or a stop, only
    // closing that consumer makes it available again.
    if (state === "left" && (taken!.consumer.wasInterrupted || taken!.client.isStopping)) {
      return false;
    }
    // If keys must keep their order, a requeue waits for the worker's only handler to finish.
    if (state === "left" && !taken!.consumer.handsOver && this.#world.settings.concurrency === 1) {
      return this.#freeWorkers.includes(taken!.client);
    }
    return this.#hasReceiverFor(item.work);
  }

  /** Counts jobs that wait for the companion in a slot. Jobs past half the byte limit do so. */
  #countJobsInSlots({ held }: Client): number {
    if (!this.#isCompanionImpaired || !this.#world.has("large bodies")) return 0;
    const waiting = [...held.values()].filter(({ isRunning }) => !isRunning);
    let bytes = 0;
    const overLimit = waiting.filter(({ work }) => (bytes += work.bytes) > MAX_WAITING_BYTES / 2);
    return Math.min(overLimit.length, waiting.filter(({ work }) => work.isJob).length);
  }

  #hasReceiverFor(work: Work): boolean {
    const hasReceiver = this.#hasReceiverCache.get(work.tenant) ??
      this.receiversFor(work).length > 0;
    this.#hasReceiverCache.set(work.tenant, hasReceiver);
    return hasReceiver;
  }

  /**
   * Returns true if the worker holds `perKey` earlier deliveries of the same tenant, or is running
   * that many. Running deliveries may be later ones that overtook this one at a rate limit.
   */
  #isAtKeyCap(worker: Client, subject: Pick<DeliveryRecord, "work">): boolean {
    let freeKeySlots = this.#world.settings.perKey?.perKey ?? Infinity;
    if (freeKeySlots === Infinity) return false;
    // A duplicate that waits for its running twin keeps its place, even if it came later.
    const duplicates = [...worker.held.values()].filter((other) =>
      other !== subject && other.work.tenant === subject.work.tenant && other.work.running > 0 &&
      !other.isRunning && !other.isInIntake
    );
    if (countRunning(worker, subject.work.tenant) + duplicates.length >= freeKeySlots) return true;
    for (const other of worker.held.values()) {
      if (other === subject) break;
      if (other.work.tenant === subject.work.tenant && !other.isInIntake) freeKeySlots--;
    }
    return freeKeySlots <= 0;
  }

  /** Returns true if so many messages wait in the worker that it need not receive more. */
  #isFull(worker: Client): boolean {
    const { settings: { perKey, limits, options }, brokerKind: kind } = this.#world;
    const held = [...worker.held.values()].filter(({ isInIntake }) => !isInIntake);
    const waiting = held.filter(({ isRunning }) => !isRunning);
    if (waiting.reduce((sum, { work }) => sum + work.bytes, 0) >= MAX_WAITING_BYTES) return true;
    const inWindow = held.filter((taken) => !this.#waitsOutsideWindow(taken));
    // The option `prefetch` also counts a job that has only its last write left.
    const prefetched = held.filter((taken) => inWindow.includes(taken) || isFinishing(taken.work));
    if (prefetched.length >= (options.prefetch ?? Infinity)) return true;
    const lookAhead = Math.max(
      perKey?.lookAhead ?? (limits.some(({ isKeyed }) => isKeyed) ? KEYED_LIMIT_LOOK_AHEAD : 0),
      kind.subscription?.lookAhead ?? 0,
    );
    const blocked = inWindow.filter((taken) => !taken.isRunning && !this.#belongsInTimer(taken));
    if (blocked.length <= lookAhead) return false;
    return blocked.filter((taken) => !this.#belongsInLine(taken)).length > lookAhead;
  }

  /** Returns true if a fair worker could have moved the delivery, at its key's cap, to the line. */
  #belongsInLine(taken: DeliveryRecord): boolean {
    const { client, delivery: { redelivered, crashes, counting }, passedOnAtMs } = taken;
    if (!client.isFair || client.hasWarnedOfFullBacklog || this.#isCompanionImpaired) return false;
    if (isCompanionImpairedAt(this.#world, passedOnAtMs!)) return false;
    // Moving creates a copy, which would lose the broker's count of deliveries or crashes.
    if (redelivered || crashes !== undefined || counting.floor) return false;
    return this.#isAtKeyCap(client, taken);
  }

  /** Returns true if it waits for a claim or the companion, and so uses no prefetch capacity. */
  #waitsOutsideWindow(taken: DeliveryRecord): boolean {
    const { work, item, client, isRunning } = taken;
    if (isRunning || this.#blockedItems.has(item) || this.#isAtKeyCap(client, taken)) return false;
    // A duplicate discovers the idempotency claim only once its rate limit lets it run.
    const waitsForClaim = work.running > 0 && !this.#limitedTenants.includes(work.tenant);
    return waitsForClaim || (work.isJob && this.#isCompanionImpaired);
  }

  /** Returns true if a timer could hold it: it is unordered, and delayed only by a key's limit. */
  #belongsInTimer({ work: { tenant }, client }: DeliveryRecord): boolean {
    const { settings: { perKey, limits }, brokerKind: kind } = this.#world;
    const isOrdered = kind.unit !== undefined || perKey?.perKey === 1;
    if (isOrdered || !this.#world.has("companion") || this.#isCompanionImpaired) return false;
    if (!limits.some(({ isKeyed }) => isKeyed) || !this.#limitedTenants.includes(tenant)) {
      return false;
    }
    const activeForTenant = [...client.held.values()].filter(({ work }) =>
      work.tenant === tenant && (work.running > 0 || work.kind === "tick")
    );
    return activeForTenant.length < (perKey?.perKey ?? Infinity);
  }
}

/**
 * Gives simulated clients their stores, through connections with latency and planned outages:
 *
 * - `companion`: the real in-memory store for timers, jobs and the _line_ (a fair queue's backlog).
 * - `claims`: the real in-memory idempotency store.
 * - `limits`: a store for shared rate limits: the real in-memory one, or one that cannot book.
 *
 * @module
 */

import { PublishUncertainError } from "@bq/core";
import {
  type CompanionStore,
  MemoryCompanionStore,
  type StoredTimer,
  type TimerClaim,
  type TimerReplacement,
  type TimerSwap,
} from "@bq/core/companion";
import { type ClaimingStore, InMemoryStore } from "@bq/core/idempotency";
import type { RateLimitGrant, RateLimitRequest, RateLimitStore } from "@bq/core/rate-limit";
import { markFull } from "@bq/core/transport";
import {
  type Book,
  type Booking,
  type BookingResult,
  bookOf,
  withBook,
} from "../../../runtime/api/booking.ts";
import { withUnused } from "../../../runtime/api/rate_limit_store.ts";
import { ProcessClock } from "../time.ts";
import { withoutPadding } from "./broker.ts";
import { describeCapWrites } from "./caps.ts";
import type { Client } from "./client.ts";
import { isLine } from "./fair.ts";
import { RECOVERY_MS } from "./features.ts";
import { type Period, QUEUE, type World } from "./world.ts";

export type StoreName = "companion" | "claims" | "limits";

export interface Outage extends Period {
  readonly store: StoreName;
  /** If set, only this client is affected. */
  readonly client?: Client;
  /** With `hangs`, a call has no effect and never returns. `isUncertain` writes, then throws. */
  readonly how: "down" | "slow" | "refusesWrites" | "hangs" | "isFull" | "isUncertain";
}

/** The maximum one-way latency of a slow store. It is too short for any call to time out. */
const MAX_SLOW_LATENCY_MS = 900;

/** More timer claims than this at one instant of virtual time indicate a busy loop. */
const MAX_CLAIMS_PER_INSTANT = 2_000;

const STORE_METHODS = {
  companion: {
    reads: ["find", "count", "list", "queues", "workers", "minutes", "pauses"],
    writes: ["put", "swap", "replace", "claim", "remove", "postpone", "cancel", "report", "change"],
  },
  claims: { reads: ["seen"], writes: ["remember", "forget", "claim", "extend", "release"] },
  limits: { reads: [], writes: ["take", "pause", "book"] },
} as const;

export class Stores {
  readonly outages: Outage[] = [];
  /** The one-way latency of a healthy store. */
  readonly latencyMs: number;
  /** If the queue is fair, called before each companion call of a worker. May start an outage. */
  beforeCall: ((method: string, args: readonly unknown[]) => void) | undefined;
  readonly #world: World;
  readonly #stores: Record<StoreName, object> & { readonly companion: WatchedTimers };
  #claimCounter = { atMs: 0, count: 0 };

  constructor(world: World) {
    this.#world = world;
    this.latencyMs = world.chance.pick([0, 0, 1]);
    this.#stores = {
      companion: new WatchedTimers(world),
      claims: new InMemoryStore({ clock: new ProcessClock(world.time, 0, () => 0) }),
      limits: world.has("booking") ? bookingLimits(world) : new SharedLimits(world),
    };
  }

  /** Returns the store's current outage, if any. */
  outageOf(store: StoreName): Outage | undefined {
    return this.outages.find((outage) => outage.store === store && this.#world.isDuring(outage));
  }

  /** Returns true if an outage of the store has begun, even if it is over. */
  hasFailed(store: StoreName): boolean {
    return this.outages.some((outage) =>
      outage.store === store && outage.fromMs <= this.#world.time.nowMs
    );
  }

  /** Returns true if the store has had an outage at any time between `sinceMs` and now. */
  hasFailedSince(store: StoreName, sinceMs: number): boolean {
    return this.outages.some((outage) =>
      outage.store === store && outage.fromMs <= this.#world.time.nowMs && outage.untilMs > sinceMs
    );
  }

  /** Records an outage that begins now, and tells the rules that it may delay messages. */
  begin(outage: Outage): void {
    const { store, how, untilMs } = outage;
    if (!this.outages.includes(outage)) this.outages.push(outage);
    this.#world.log.step(store, `${how} until ${untilMs} ms`);
    this.#world.log.seen.add(`store ${store} ${how}`);
    // If companion calls fail immediately, messages other than jobs must still run.
    const delaysCalls = how === "slow" || how === "hangs";
    if (store !== "companion" || delaysCalls) this.#world.excuseWaitsUntil(untilMs + RECOVERY_MS);
  }

  /** True while a message waits in a timer, or in the line of a fair queue. */
  async hasTimers(): Promise<boolean> {
    return (await this.#stores.companion.queues()).some((name) => name.endsWith(QUEUE));
  }

  /** True while the companion has the record of a shared cap. */
  async hasCapRecords(): Promise<boolean> {
    return (await this.#stores.companion.queues()).some((name) => name.startsWith("limits "));
  }

  companionOf(client: Client): CompanionStore {
    return { ...this.#connect<CompanionStore>(client, "companion"), name: "memory", place: this };
  }

  claimsOf(client: Client): ClaimingStore {
    return this.#connect(client, "claims");
  }

  limitsOf(client: Client): RateLimitStore {
    const { take, pause, book } = this.#connect<Required<BookingLimits>>(client, "limits");
    return { take: this.#world.has("booking") ? withBook(take, book) : take, pause };
  }

  #connect<Store>(client: Client, name: StoreName): Store {
    const store = this.#stores[name] as Record<string, (...args: unknown[]) => unknown>;
    const { reads, writes } = STORE_METHODS[name];
    const methods = [...reads, ...writes].map((method, index) => [
      method,
      (...args: unknown[]) =>
        this.#call(
          client,
          name,
          method,
          index >= reads.length,
          args,
          () => store[method]!(...args),
        ),
    ]);
    return Object.fromEntries(methods);
  }

  /** Counts a timer claim, and returns the number of claims at this instant. */
  #countClaim(): number {
    const atMs = this.#world.time.nowMs;
    if (this.#claimCounter.atMs !== atMs) this.#claimCounter = { atMs, count: 0 };
    return ++this.#claimCounter.count;
  }

  async #call(
    client: Client,
    store: StoreName,
    method: string,
    isWrite: boolean,
    args: readonly unknown[],
    effect: () => unknown,
  ): Promise<unknown> {
    const world = this.#world;
    const { chance, log, producer } = world;
    if (client === producer) return effect(); // The producer has no latency and no outages.
    const notifiesRules = store === "companion" && world.isFair && client.isAlive;
    if (notifiesRules) {
      this.beforeCall?.(method, args);
      world.notifyRules((rule) => rule.companionCalled?.(client, method, args));
    }
    if (notifiesRules && method === "claim" && this.#countClaim() > MAX_CLAIMS_PER_INSTANT) {
      // Block the worker. If the store has no latency, its loop would stop virtual time forever.
      world.reportViolation("no worker spins", `${client.name} claims without a pause`);
      await new Promise(() => {});
    }
    const how = this.outages.find((outage) =>
      outage.store === store && world.isDuring(outage) && (outage.client ?? client) === client
    )?.how;
    const oneWayMs = how === "slow" ? chance.between(0, MAX_SLOW_LATENCY_MS) : this.latencyMs;
    // A killed client's clock never wakes, so its call stops here.
    if (oneWayMs > 0 || !client.isAlive) await client.clock.sleep(oneWayMs);
    if (how === "down" || (how === "refusesWrites" && isWrite)) {
      log.step(client.name, `is refused by the store: ${store}.${method}`);
      throw new Error(`the store ${how === "down" ? "is down" : "takes no writes"}`);
    }
    if (how === "hangs") return await new Promise(() => {});
    // The third argument of `put`, `swap` and `replace` is `evenIfFull`.
    if (how === "isFull" && ["put", "swap", "replace"].includes(method) && args[2] !== true) {
      throw markFull(new Error("the store is full"));
    }
    const answer = await effect();
    if (log.traced && store === "companion") {
      for (const line of describeCapWrites(method, args, answer)) log.step(client.name, line);
    }
    if (notifiesRules) {
      world.notifyRules((rule) => rule.companionCallApplied?.(client, method, args, answer));
    }
    if (method === "take" && !isYieldLimit(args[0] as string)) {
      const { taken } = answer as RateLimitGrant;
      world.notifyRules((rule) => rule.grantAnswered?.(taken, 2 * oneWayMs));
    }
    if (method === "book") {
      const taken = countBooked(args[0] as Booking, answer as BookingResult);
      world.notifyRules((rule) => rule.grantAnswered?.(taken, 2 * oneWayMs));
    }
    if (oneWayMs > 0) await client.clock.sleep(oneWayMs);
    if (how === "isUncertain" && isWrite) {
      log.step(client.name, `gets no answer from the store: ${store}.${method}`);
      throw new PublishUncertainError("the connection was lost");
    }
    return answer;
  }
}

/**
 * The companion store. A timer that is claimed twice may be published twice, so this class then
 * sets the message's `mayHaveDuplicate`, which tells the rules that a duplicate may exist.
 */
class WatchedTimers extends MemoryCompanionStore {
  readonly #world: World;
  readonly #claimedVersions: Set<string> = new Set();

  constructor(world: World) {
    super();
    this.#world = world;
  }

  override put(timers: readonly StoredTimer[]): Promise<void> {
    return super.put(timers.map(stripPadding));
  }

  override swap(swaps: readonly TimerSwap[]): Promise<readonly boolean[]> {
    return super.swap(swaps.map((swap) => ({ ...swap, timers: swap.timers.map(stripPadding) })));
  }

  override replace(entries: readonly TimerReplacement[]): ReturnType<CompanionStore["replace"]> {
    return super.replace(entries.map((entry) => ({ ...entry, timer: stripPadding(entry.timer) })));
  }

  override async claim(claim: TimerClaim): ReturnType<CompanionStore["claim"]> {
    const answer = await super.claim(claim);
    for (const { id, version, data, queue } of answer.timers) {
      // For entries of the line, `rules/line.ts` decides which may be published twice.
      if (isLine(queue)) continue;
      if (this.#claimedVersions.has(`${id} ${version}`)) {
        const text = new TextDecoder().decode(data);
        for (const [messageId, work] of this.#world.byId) {
          work.mayHaveDuplicate ||= text.includes(messageId);
        }
      }
      this.#claimedVersions.add(`${id} ${version}`);
    }
    return answer;
  }
}

/** A large body is simulated by a fake `length`. Strips the zeros that copying it adds. */
function stripPadding(timer: StoredTimer): StoredTimer {
  return { ...timer, data: withoutPadding(timer.data) };
}

/** Returns true for a window that only carries the pauses or the shares of `priority`. */
function isYieldLimit(name: string): boolean {
  return name.includes(">");
}

function countBooked({ messages }: Booking, { refusals }: BookingResult): number {
  return messages.filter(({ onlyLooks }, index) => !onlyLooks && !refusals[index]).length;
}

/** A store with `book` as a method, so that `#connect` delays it like the other methods. */
interface BookingLimits extends RateLimitStore {
  book: Book;
}

/** The built-in store, which reports the starts that it books. A worker then only looks by `take`. */
function bookingLimits(world: World): BookingLimits {
  const clock = new ProcessClock(world.time, 0, () => 0);
  const store = new MemoryCompanionStore().rateLimits(clock);
  return {
    ...store,
    async book(booking): Promise<BookingResult> {
      const result = (await bookOf(store)!(booking))!;
      const taken = countBooked(booking, result);
      if (taken > 0) world.log.step("limits", `book ${taken}`);
      world.notifyRules((rule) => rule.granted?.(taken));
      return result;
    },
  };
}

/** An exact sliding-window store. Like the built-in stores, it reports `unused` during a pause. */
class SharedLimits implements RateLimitStore {
  readonly #world: World;
  readonly #grantTimesMs: Map<string, number[]> = new Map();
  readonly #pausedUntilMs: Map<string, number> = new Map();

  constructor(world: World) {
    this.#world = world;
  }

  take(name: string, { count, max, perMs }: RateLimitRequest): Promise<RateLimitGrant> {
    const { time: { nowMs }, log } = this.#world;
    const pauseLeftMs = (this.#pausedUntilMs.get(name) ?? 0) - nowMs;
    const grants = this.#grantTimesMs.get(name)?.filter((atMs) => atMs > nowMs - perMs) ?? [];
    if (pauseLeftMs > 0) {
      const waitMs = Math.max(pauseLeftMs, grants.length < max ? 0 : grants[0]! + perMs - nowMs);
      return Promise.resolve(withUnused({ taken: 0, left: 0, waitMs }, max - grants.length));
    }
    const taken = Math.min(count, max - grants.length);
    this.#grantTimesMs.set(name, grants);
    grants.push(...Array<number>(taken).fill(nowMs));
    if (taken > 0) log.step("limits", `grant ${taken} of ${name}`);
    if (!isYieldLimit(name)) this.#world.notifyRules((rule) => rule.granted?.(taken));
    const left = max - grants.length;
    return Promise.resolve({ taken, left, waitMs: left > 0 ? 0 : grants[0]! + perMs - nowMs });
  }

  pause(name: string, forMs: number): Promise<void> {
    const untilMs = this.#world.time.nowMs + forMs;
    this.#pausedUntilMs.set(name, Math.max(untilMs, this.#pausedUntilMs.get(name) ?? 0));
    return Promise.resolve();
  }
}

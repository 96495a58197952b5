/**
 * The stores of a history: the real ones in memory, behind a way that can fail as a real one does.
 *
 * @module
 */

import { PublishUncertainError } from "@bq/core";
import {
  type CompanionStore,
  MemoryCompanionStore,
  type StoredTimer,
  type TimerClaim,
  type TimerSwap,
} from "@bq/core/companion";
import { type ClaimingStore, InMemoryStore } from "@bq/core/idempotency";
import type { RateLimitGrant, RateLimitRequest, RateLimitStore } from "@bq/core/rate-limit";
import { markFull } from "@bq/core/transport";
import { withUnused } from "../../../runtime/api/rate_limit_store.ts";
import { ProcessClock } from "../time.ts";
import { withoutPadding } from "./broker.ts";
import type { Client } from "./client.ts";
import { isLine } from "./fair.ts";
import { RECOVERY_MS } from "./features.ts";
import { type Period, QUEUE, type World } from "./world.ts";

export type StoreName = "companion" | "claims" | "limits";

export interface Outage extends Period {
  readonly store: StoreName;
  /** One that `hangs` does nothing and never answers. One that `isUncertain` writes, and then fails. */
  readonly how: "down" | "slow" | "refusesWrites" | "hangs" | "isFull" | "isUncertain";
}

/** The most that a slow store adds to each way, in milliseconds. No call reaches its timeout. */
const SLOW_MS = 900;

/** More claims than these at one moment are a loop without a wait. */
const MAX_CLAIMS_AT_ONCE = 2_000;

/** The methods of each store that only read, and those that write. */
const METHODS = {
  companion: {
    reads: ["find", "count", "list", "queues", "workers", "minutes", "pauses"],
    writes: ["put", "swap", "claim", "remove", "postpone", "cancel", "report", "change"],
  },
  claims: { reads: ["seen"], writes: ["remember", "forget", "claim", "extend", "release"] },
  limits: { reads: [], writes: ["take", "pause"] },
} as const;

export class Stores {
  readonly outages: Outage[] = [];
  /** The time of each way to a healthy store, in milliseconds. */
  readonly latencyMs: number;
  /** Hears of each call of a worker to the companion, and may begin an outage for it. */
  beforeCall: ((method: string, args: readonly unknown[]) => void) | undefined;
  readonly #world: World;
  readonly #stores: Record<StoreName, object> & { readonly companion: WatchedTimers };
  #claims = { atMs: 0, count: 0 };

  constructor(world: World) {
    this.#world = world;
    this.latencyMs = world.chance.pick([0, 0, 1]);
    this.#stores = {
      companion: new WatchedTimers(world),
      claims: new InMemoryStore({ clock: new ProcessClock(world.time, 0, () => 0) }),
      limits: new SharedLimits(world),
    };
  }

  /** The outage of a store at this moment. */
  outageOf(store: StoreName): Outage | undefined {
    return this.outages.find((one) => one.store === store && this.#world.isIn(one));
  }

  /** True once an outage of a store has begun. */
  hasFailed(store: StoreName): boolean {
    return this.outages.some((one) => one.store === store && one.fromMs <= this.#world.time.nowMs);
  }

  /** True when a store has had an outage at some moment from then on. */
  hasFailedSince(store: StoreName, sinceMs: number): boolean {
    return this.outages.some((one) =>
      one.store === store && one.fromMs <= this.#world.time.nowMs && one.untilMs > sinceMs
    );
  }

  /** Begins an outage now. */
  begin(outage: Outage): void {
    const { store, how, untilMs } = outage;
    if (!this.outages.includes(outage)) this.outages.push(outage);
    this.#world.log.step(store, `${how} until ${untilMs} ms`);
    this.#world.log.seen.add(`store ${store} ${how}`);
    // Messages that are no jobs go on beside a companion that refuses at once.
    const delays = how === "slow" || how === "hangs";
    if (store !== "companion" || delays) this.#world.troubled(untilMs + RECOVERY_MS);
  }

  /** True while a message waits in a timer, or in the line of a fair queue. */
  async hasTimers(): Promise<boolean> {
    return (await this.#stores.companion.queues()).some((name) => name.endsWith(QUEUE));
  }

  companionOf(client: Client): CompanionStore {
    return { ...this.#reach<CompanionStore>(client, "companion"), name: "memory", place: this };
  }

  claimsOf(client: Client): ClaimingStore {
    return this.#reach(client, "claims");
  }

  limitsOf(client: Client): RateLimitStore {
    return this.#reach(client, "limits");
  }

  #reach<Store>(client: Client, name: StoreName): Store {
    const store = this.#stores[name] as Record<string, (...args: unknown[]) => unknown>;
    const { reads, writes } = METHODS[name];
    const methods = [...reads, ...writes].map((method, at) => [
      method,
      (...args: unknown[]) =>
        this.#call(client, name, method, at >= reads.length, args, () => store[method]!(...args)),
    ]);
    return Object.fromEntries(methods);
  }

  /** Counts a claim, and returns the number of those at this moment. */
  #countClaim(): number {
    const atMs = this.#world.time.nowMs;
    if (this.#claims.atMs !== atMs) this.#claims = { atMs, count: 0 };
    return ++this.#claims.count;
  }

  async #call(
    client: Client,
    store: StoreName,
    method: string,
    writes: boolean,
    args: readonly unknown[],
    effect: () => unknown,
  ): Promise<unknown> {
    const world = this.#world;
    const { chance, log, producer } = world;
    if (client === producer) return effect();
    const isWatched = store === "companion" && world.isFair && client.isAlive;
    if (isWatched) {
      this.beforeCall?.(method, args);
      world.tell((rule) => rule.called?.(client, method, args));
    }
    if (isWatched && method === "claim" && this.#countClaim() > MAX_CLAIMS_AT_ONCE) {
      // With a store that answers at once, virtual time would stand still forever.
      world.broken("no worker spins", `${client.name} claims without a pause`);
      await new Promise(() => {});
    }
    const how = this.outageOf(store)?.how;
    const wayMs = how === "slow" ? chance.between(0, SLOW_MS) : this.latencyMs;
    // The clock of a killed client never wakes.
    if (wayMs > 0 || !client.isAlive) await client.clock.sleep(wayMs);
    if (how === "down" || (how === "refusesWrites" && writes)) {
      log.step(client.name, `is refused by the store: ${store}.${method}`);
      throw new Error(`the store ${how === "down" ? "is down" : "takes no writes"}`);
    }
    if (how === "hangs") return await new Promise(() => {});
    if (how === "isFull" && (method === "put" || method === "swap") && args[2] !== true) {
      throw markFull(new Error("the store is full"));
    }
    const answer = await effect();
    if (isWatched) world.tell((rule) => rule.stored?.(client, method, args, answer));
    if (wayMs > 0) await client.clock.sleep(wayMs);
    if (how === "isUncertain" && writes) {
      log.step(client.name, `gets no answer from the store: ${store}.${method}`);
      throw new PublishUncertainError("the connection was lost");
    }
    return answer;
  }
}

/** Notes the timers that are claimed twice, because their messages may then be published twice. */
class WatchedTimers extends MemoryCompanionStore {
  readonly #world: World;
  readonly #claimed: Set<string> = new Set();

  constructor(world: World) {
    super();
    this.#world = world;
  }

  override put(timers: readonly StoredTimer[]): Promise<void> {
    return super.put(timers.map(unpadded));
  }

  override swap(swaps: readonly TimerSwap[]): Promise<readonly boolean[]> {
    return super.swap(swaps.map((swap) => ({ ...swap, timers: swap.timers.map(unpadded) })));
  }

  override async claim(claim: TimerClaim): ReturnType<CompanionStore["claim"]> {
    const answer = await super.claim(claim);
    for (const { id, version, data, queue } of answer.timers) {
      // The rule of the line knows which of its entries may be published twice.
      if (isLine(queue)) continue;
      if (this.#claimed.has(`${id} ${version}`)) {
        const text = new TextDecoder().decode(data);
        for (const [messageId, work] of this.#world.byId) work.hasTwin ||= text.includes(messageId);
      }
      this.#claimed.add(`${id} ${version}`);
    }
    return answer;
  }
}

function unpadded(timer: StoredTimer): StoredTimer {
  return { ...timer, data: withoutPadding(timer.data) };
}

/** An exact store of rate limits, which answers during a pause as the built-in ones do. */
class SharedLimits implements RateLimitStore {
  readonly #world: World;
  readonly #grants: Map<string, number[]> = new Map();
  readonly #pausedUntilMs: Map<string, number> = new Map();

  constructor(world: World) {
    this.#world = world;
  }

  take(name: string, { count, max, perMs }: RateLimitRequest): Promise<RateLimitGrant> {
    const { time: { nowMs }, log } = this.#world;
    const pausedMs = (this.#pausedUntilMs.get(name) ?? 0) - nowMs;
    const grants = this.#grants.get(name)?.filter((atMs) => atMs > nowMs - perMs) ?? [];
    if (pausedMs > 0) {
      const waitMs = Math.max(pausedMs, grants.length < max ? 0 : grants[0]! + perMs - nowMs);
      return Promise.resolve(withUnused({ taken: 0, left: 0, waitMs }, max - grants.length));
    }
    const taken = Math.min(count, max - grants.length);
    this.#grants.set(name, grants);
    grants.push(...Array<number>(taken).fill(nowMs));
    if (taken > 0) log.step("limits", `grant ${taken} of ${name}`);
    this.#world.tell((rule) => rule.granted?.(taken));
    const left = max - grants.length;
    return Promise.resolve({ taken, left, waitMs: left > 0 ? 0 : grants[0]! + perMs - nowMs });
  }

  pause(name: string, forMs: number): Promise<void> {
    const untilMs = this.#world.time.nowMs + forMs;
    this.#pausedUntilMs.set(name, Math.max(untilMs, this.#pausedUntilMs.get(name) ?? 0));
    return Promise.resolve();
  }
}

/**
 * The stores of a history: the real ones in memory, behind a way that can be down, slow, or closed for writes.
 *
 * @module
 */

import {
  type CompanionStore,
  MemoryCompanionStore,
  type StoredTimer,
  type TimerClaim,
} from "@bq/core/companion";
import { type ClaimingStore, InMemoryStore } from "@bq/core/idempotency";
import type { RateLimitGrant, RateLimitRequest, RateLimitStore } from "@bq/core/rate-limit";
import { withUnused } from "../../../runtime/api/rate_limit_store.ts";
import { ProcessClock } from "../time.ts";
import { withoutPadding } from "./broker.ts";
import type { Client } from "./client.ts";
import { type Period, QUEUE, type World } from "./world.ts";

export type StoreName = "companion" | "claims" | "limits";

export interface Outage extends Period {
  readonly store: StoreName;
  readonly how: "down" | "slow" | "refusesWrites";
}

/** The most that a slow store adds to each way, in milliseconds. No call reaches its time-out. */
const SLOW_MS = 900;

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
  readonly #world: World;
  readonly #stores: Record<StoreName, object> & { readonly companion: WatchedTimers };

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

  /** True while a message waits in a timer. */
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
        this.#call(client, name, method, at >= reads.length, () => store[method]!(...args)),
    ]);
    return Object.fromEntries(methods);
  }

  async #call(
    client: Client,
    store: StoreName,
    method: string,
    writes: boolean,
    effect: () => unknown,
  ): Promise<unknown> {
    const { chance, log, producer } = this.#world;
    if (client === producer) return effect();
    const how = this.outageOf(store)?.how;
    const wayMs = how === "slow" ? chance.between(0, SLOW_MS) : this.latencyMs;
    // The clock of a killed client never wakes.
    if (wayMs > 0 || !client.isAlive) await client.clock.sleep(wayMs);
    if (how === "down" || (how === "refusesWrites" && writes)) {
      log.step(client.name, `is refused by the store: ${store}.${method}`);
      throw new Error(`the store ${how === "down" ? "is down" : "takes no writes"}`);
    }
    const answer = await effect();
    if (wayMs > 0) await client.clock.sleep(wayMs);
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
    return super.put(timers.map((timer) => ({ ...timer, data: withoutPadding(timer.data) })));
  }

  override async claim(claim: TimerClaim): ReturnType<CompanionStore["claim"]> {
    const answer = await super.claim(claim);
    for (const { id, version, data } of answer.timers) {
      if (this.#claimed.has(`${id} ${version}`)) {
        const text = new TextDecoder().decode(data);
        for (const [messageId, work] of this.#world.byId) work.hasTwin ||= text.includes(messageId);
      }
      this.#claimed.add(`${id} ${version}`);
    }
    return answer;
  }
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

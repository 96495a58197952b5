/**
 * Sets up a fleet of workers in one process, on a fake clock, for tests of limits that the workers
 * share. Each message says how long its handler runs, and the fixture records every run.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { Clock, Transport } from "@bq/core/transport";
import type { KeyOf, RateLimitStore } from "@bq/core/types";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { Chance } from "../../simulation/chance.ts";

export const URN = "urn:babel:docs:page";
export const key: KeyOf = ({ data }) => data["key"] ?? null;

/** One call of a handler. `toMs` is Infinity while it runs. */
export interface Run {
  readonly worker: number;
  readonly queue: string;
  readonly n: number;
  readonly key: unknown;
  readonly attempt: number;
  readonly fromMs: number;
  toMs: number;
}

/** One call of the store. `apply` carries it out. */
export interface StoreCall {
  readonly worker: number;
  readonly method: string;
  readonly isForCaps: boolean;
  apply(): Promise<unknown>;
}

export interface Member {
  readonly bq: BabelQueue;
  readonly seen: Recorder;
  /** The fleet's handler, which the member has not registered yet. */
  work(data: Record<string, unknown>, ctx?: { queue: string; attempt: number }): Promise<void>;
  /** Stops the member's timers and store calls for good, and ends its runs. */
  kill(): void;
}

export class Fleet {
  readonly clock: FakeClock = fakeClock();
  readonly runs: Run[] = [];
  store: MemoryCompanionStore = new MemoryCompanionStore();
  /** The number of store calls for caps, apart from sweeps. */
  capCalls = 0;
  /** Carries each store call. By default, the store is 2 ms away. */
  network = async ({ apply }: StoreCall): Promise<unknown> => {
    await this.clock.sleep(1);
    const answer = await apply();
    await this.clock.sleep(1);
    return answer;
  };
  /** Changes the broker, as the members that are created afterwards see it. */
  wrapTransport = (transport: Transport): Transport => transport;
  readonly #queues = new MemoryStore();
  readonly #publisher = new BabelQueue(memory({ store: this.#queues }), { clock: this.clock });
  readonly #living: Set<BabelQueue> = new Set([this.#publisher]);
  readonly #chance: Chance;
  #memberCount = 0;
  #messageCount = 0;

  constructor(seed: number) {
    this.#chance = new Chance(seed);
  }

  /** Creates a client, whose wall clock is wrong by `skewMs`. */
  member(options: BabelQueueOptions, skewMs: number = 0): Member {
    const worker = this.#memberCount++;
    const never = new Promise<never>(() => {});
    let isKilled = false;
    const clock: Clock = {
      now: () => this.clock.now() + skewMs,
      elapsed: () => this.clock.elapsed(),
      sleep: (ms, signal) => this.clock.sleep(ms, signal).then(() => isKilled ? never : undefined),
    };
    const remoteStore = new Proxy(this.store, {
      get: (target, method: string): unknown => {
        const value: unknown = Reflect.get(target, method);
        if (typeof value !== "function") return value;
        if (method === "rateLimits") return value.bind(target);
        return (...args: unknown[]) => {
          const isForCaps = /"cap [0-9a-f]/.test(JSON.stringify(args[0]) ?? "");
          if (isForCaps) this.capCalls++;
          const apply = () => Reflect.apply(value, this.store, args);
          return isKilled ? never : this.network({ worker, method, isForCaps, apply });
        };
      },
    });
    const seen = recorder();
    const bq = new BabelQueue(this.wrapTransport(memory({ store: this.#queues })), {
      clock,
      random: () => this.#chance.next(),
      companion: defineCompanion(remoteStore),
      onEvent: seen,
      ...options,
    });
    this.#living.add(bq);
    return {
      bq,
      seen,
      work: async (data, { queue, attempt } = { queue: "", attempt: 1 }) => {
        if (isKilled) return await never;
        const { n, key, ms } = data as { n: number; key: unknown; ms: number };
        const run = { worker, queue, n, key, attempt, fromMs: clock.elapsed(), toMs: Infinity };
        this.runs.push(run);
        await clock.sleep(ms);
        run.toMs = clock.elapsed();
      },
      kill: () => {
        isKilled = true;
        this.#living.delete(bq);
        const ownRuns = this.runs.filter((run) => run.worker === worker);
        for (const run of ownRuns) run.toMs = Math.min(run.toMs, clock.elapsed());
      },
    };
  }

  /** Makes a call to a server that is `roundTripMs` away. */
  async callAway<T>(roundTripMs: number, call: () => T | PromiseLike<T>): Promise<T> {
    await this.clock.sleep(roundTripMs / 2);
    const answer = await call();
    await this.clock.sleep(roundTripMs / 2);
    return answer;
  }

  /** Returns the fleet's rate limits as a `store` that is `roundTripMs` away. */
  rateLimitStore(roundTripMs: number): RateLimitStore {
    const limits = this.store.rateLimits(this.clock);
    return {
      take: (name, request) => this.callAway(roundTripMs, () => limits.take(name, request)),
      pause: (name, forMs) => this.callAway(roundTripMs, () => limits.pause!(name, forMs)),
    };
  }

  /** Starts a worker with the fleet's handler. */
  start(options: BabelQueueOptions, skewMs?: number): Member {
    const member = this.member(options, skewMs);
    void member.bq.handle(URN, member.work).run();
    return member;
  }

  async publish(
    count: number,
    dataOf: (index: number) => { key?: string; ms: number },
    queue: string = "default",
  ): Promise<void> {
    await this.#publisher.publishMany(Array.from({ length: count }, (_, index) => ({
      message: URN,
      queue,
      data: { ...dataOf(index), n: this.#messageCount++ },
    })));
  }

  /** Returns the number of caps' records in the store. */
  async records(): Promise<number> {
    return (await this.store.count("limits memory:")).count;
  }

  async close(): Promise<void> {
    await advanceUntilSettled(Promise.all([...this.#living].map((bq) => bq.close())), this.clock);
  }
}

/** Runs `work` with a new fleet, and then closes its clients. */
export async function withFleet(
  work: (fleet: Fleet) => Promise<void>,
  seed: number = 1,
): Promise<void> {
  const fleet = new Fleet(seed);
  await work(fleet).finally(() => fleet.close());
}

/** Returns the most handlers that ran together, from `fromMs` on. */
export function peakOf(runs: readonly Run[], fromMs: number = 0): number {
  const steps = runs.filter(({ toMs }) => toMs > fromMs)
    .flatMap((run) => [[run.fromMs, 1], [Math.min(run.toMs, 1e15), -1]] as const)
    .sort((a, b) => a[0] - b[0] || a[1] - b[1]);
  let running = 0;
  return steps.reduce((peak, [, step]) => Math.max(peak, running += step), 0);
}

/** Returns the most handlers that ran together for any one key. */
export function keyPeakOf(runs: readonly Run[]): number {
  return Math.max(...[...Map.groupBy(runs, ({ key }) => key).values()].map((some) => peakOf(some)));
}

/** Returns the mean number of handlers that ran between two times. */
export function meanOf(runs: readonly Run[], fromMs: number, toMs: number): number {
  const overlapsMs = runs.map((run) => Math.min(toMs, run.toMs) - Math.max(fromMs, run.fromMs));
  return overlapsMs.reduce((sum, ms) => sum + Math.max(0, ms), 0) / (toMs - fromMs);
}

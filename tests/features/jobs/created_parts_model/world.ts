/**
 * The infrastructure of one seed: a fake clock, a broker, a companion store, and the processes that
 * use them. While `hasFaults` is true, it delays and fails store calls, duplicates deliveries, and
 * kills workers.
 *
 * @module
 */

import { BabelQueue, type Clock, memory, MemoryStore, PublishUncertainError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore, type TimerSwap } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { markFull, type Subscription } from "@bq/core/transport";
import { forever, SeededWorld } from "../seeded_model.ts";

/** Longer than the timeout of a store call, so a write can land after its caller has given up. */
export const STALL_MS = 7_000;

/** A client in a process of its own. A dead process never runs again, and cleans nothing up. */
export interface Process {
  readonly name: string;
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  readonly clock: Clock;
  readonly isDead: boolean;
  /** Kills a worker with the given probability. Never resolves in a dead process. */
  mayDie(moment: string, probability: number): Promise<void>;
}

/** A split writes a record, the parent's timer, and a record and a timer for each part. */
const isSplit = ({ timers }: TimerSwap): boolean => timers.length >= 4;

export class World extends SeededWorld {
  readonly store: MemoryCompanionStore = new MemoryCompanionStore();
  /** Called with each swap that the store has applied. */
  onSwap: (swap: TimerSwap, by: string) => void = () => {};
  /** Called with each split that the store has refused, because the job's record had changed. */
  onRefusedSplit: (swap: TimerSwap) => void = () => {};
  onDelivery: (body: Uint8Array) => void = () => {};
  readonly #broker = new MemoryStore();
  /** A client without a companion or faults, which acts as the broker when it duplicates. */
  readonly broker: BabelQueue = new BabelQueue(memory({ store: this.#broker }), {
    clock: this.clock,
  });
  /** Each seed has its own factors for the probabilities, so that some seeds lack a fault. */
  readonly #rates: Record<"kill" | "duplicate" | "store", number>;
  #outage: { readonly kind: "down" | "full"; readonly untilMs: number } | undefined;
  #processCount = 0;

  constructor(seed: number) {
    super(seed);
    const rate = (): number => this.pick(0, 1, 1, 3);
    this.#rates = { kill: rate(), duplicate: rate(), store: rate() };
  }

  /** Closes the clients of the processes that are still alive. */
  stop(processes: readonly Process[]): Promise<void> {
    const living = processes.filter(({ isDead }) => !isDead);
    return this.advanceUntil(Promise.all(living.map(({ bq }) => bq.close())));
  }

  /**
   * Starts a process. Only one that has `onDeath`, which is a worker, can be killed.
   *
   * @param lagMs How far the process's clock is behind.
   */
  spawn(
    role: string,
    { onDeath, lagMs = 0 }: { onDeath?: () => void; lagMs?: number } = {},
  ): Process {
    const name = `${role}${++this.#processCount}`;
    const transport = memory({ store: this.#broker, leaseMs: 10_000 });
    const subscriptions: Subscription[] = [];
    let isDead = false;
    const clock: Clock = {
      now: () => this.clock.now() - lagMs,
      elapsed: this.clock.elapsed,
      // Whole milliseconds, as `Date.now` has them. Jitter would otherwise add fractions.
      sleep: (ms, signal) =>
        isDead ? forever() : this.clock.sleep(Math.ceil(ms), signal).then(() => mayDie("", 0)),
    };
    const mayDie = (moment: string, probability: number): Promise<void> => {
      if (
        !isDead && onDeath && probability > 0 &&
        this.injects(`kill ${moment}`, probability * this.#rates.kill)
      ) {
        isDead = true;
        this.note(`${name} is killed ${moment}`);
        for (const subscription of subscriptions) void subscription.close();
        onDeath();
      }
      return isDead ? forever() : Promise.resolve();
    };
    const { subscribe } = transport;
    transport.subscribe = async (queue, options) => {
      const subscription = await subscribe(queue, options);
      subscriptions.push(subscription);
      return this.#withBrokerFaults(subscription, mayDie);
    };
    const bq = new BabelQueue(transport, {
      companion: defineCompanion(this.#distantStore(name, mayDie)),
      clock,
      random: () => this.random(),
      retry: { baseMs: 1_000 },
      onEvent() {},
    });
    return {
      name,
      bq,
      jobs: new Jobs(bq),
      clock,
      mayDie,
      get isDead(): boolean {
        return isDead;
      },
    };
  }

  #withBrokerFaults(subscription: Subscription, mayDie: Process["mayDie"]): Subscription {
    const overrides: Partial<Subscription> = {
      receive: async (max, waitMs) => {
        const deliveries = await subscription.receive(max, waitMs);
        await mayDie("", 0);
        for (const { queue, body } of deliveries) {
          this.onDelivery(body);
          if (!this.injects("duplicate", 0.05 * this.#rates.duplicate)) continue;
          const delay = this.clock.sleep(this.pick(1, 1, 300, 3_000, 20_000));
          void this.track(delay.then(() => this.broker.publishRaw(queue, body)));
        }
        return deliveries;
      },
      settle: (batch) => {
        const results = mayDie("before a settlement", 0.02).then(() => subscription.settle(batch));
        return batch.map(async (_, index) => (await results)[index]!);
      },
    };
    return new Proxy(subscription, {
      get(_, name: keyof Subscription): unknown {
        const member = overrides[name] ?? subscription[name];
        return typeof member === "function" ? member.bind(subscription) : member;
      },
    });
  }

  #distantStore(by: string, mayDie: Process["mayDie"]): MemoryCompanionStore {
    return new Proxy(this.store, {
      get: (store, name: keyof MemoryCompanionStore): unknown => {
        const member = store[name];
        if (typeof member !== "function") return member;
        return async (...args: unknown[]) => {
          const hasSplit = name === "swap" && (args[0] as TimerSwap[]).some(isSplit);
          const call = hasSplit ? "split" : "store call";
          const weight = hasSplit ? 10 : name === "swap" ? 2 : 0.5;
          await mayDie(`before a ${call}`, 0.003 * weight);
          const answer = await this.track(this.#call(by, name, args, call, weight));
          await mayDie(`after a ${call}`, 0.003 * weight);
          return answer;
        };
      },
    });
  }

  /** Makes one store call. `weight` scales the probability of each fault. */
  async #call(
    by: string,
    method: keyof MemoryCompanionStore,
    args: unknown[],
    call: string,
    weight: number,
  ): Promise<unknown> {
    const { clock, store } = this;
    const fails = (how: string, probability: number): boolean => {
      if (!this.injects(`${call} ${how}`, probability * weight * this.#rates.store)) return false;
      this.note(`${by}: ${call} (${method}) ${how}`);
      return true;
    };
    const travel = async (): Promise<void> => {
      const delayMs = fails("stalls", 0.001) ? STALL_MS : this.pick(0, 0, 0, 0, 5, 80);
      if (this.hasFaults && delayMs > 0) await clock.sleep(delayMs);
    };
    await travel();
    for (const kind of ["down", "full"] as const) {
      if (!fails(`finds the store ${kind}`, 0.001)) continue;
      this.#outage = { kind, untilMs: clock.now() + this.pick(500, 3_000, 12_000) };
    }
    const outage = this.#outage && clock.now() < this.#outage.untilMs && this.#outage.kind;
    const isWrite = method === "swap" || method === "put" || method === "replace";
    const evenIfFull = args[2] === true;
    if (outage === "full" && isWrite && !evenIfFull) throw markFull(new Error("no room"));
    if (outage === "down" || fails("fails", 0.005)) throw new Error("connection refused");
    // The memory store changes its data synchronously, so `onSwap` sees the swaps in their order.
    const answer: unknown = await Reflect.apply(store[method] as () => unknown, store, args);
    if (method === "swap") {
      for (const [index, swap] of (args[0] as TimerSwap[]).entries()) {
        if ((answer as boolean[])[index]) this.onSwap(swap, by);
        else if (isSplit(swap)) this.onRefusedSplit(swap);
      }
    }
    await travel();
    if (!fails("loses its answer", 0.005)) return answer;
    throw isWrite ? new PublishUncertainError("no answer") : new Error("no answer");
  }
}

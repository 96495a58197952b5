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
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { markFull, type Subscription } from "@bq/core/transport";

/** Longer than the timeout of a store call, so a write can land after its caller has given up. */
export const STALL_MS = 7_000;
/** A margin for leases, backoffs and deferrals. A parent that hangs waits for seven days. */
const SETTLE_WITHIN_MS = 30 * 60_000;
const STEP_MS = 10_000;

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

const forever = (): Promise<never> => new Promise(() => {});

/** A split writes a record, the parent's timer, and a record and a timer for each part. */
const isSplit = ({ timers }: TimerSwap): boolean => timers.length >= 4;

export class World {
  readonly clock: FakeClock = fakeClock();
  readonly store: MemoryCompanionStore = new MemoryCompanionStore();
  /** The kinds of fault and of outcome that have occurred. */
  readonly occurred: Set<string> = new Set();
  readonly log: string[] = [];
  hasFaults = true;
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
  readonly #background: Set<Promise<unknown>> = new Set();
  /** Each seed has its own factors for the probabilities, so that some seeds lack a fault. */
  readonly #rates: Record<"kill" | "duplicate" | "store", number>;
  #outage: { readonly kind: "down" | "full"; readonly untilMs: number } | undefined;
  #randomState: number;
  #processCount = 0;

  constructor(seed: number) {
    this.#randomState = Math.imul(seed, 0x9e3779b1);
    const rate = (): number => this.pick(0, 1, 1, 3);
    this.#rates = { kill: rate(), duplicate: rate(), store: rate() };
  }

  /** Returns a number from 0 up to 1, by the algorithm Mulberry32. */
  random(): number {
    let bits = this.#randomState = this.#randomState + 0x6d2b79f5 | 0;
    bits = Math.imul(bits ^ bits >>> 15, bits | 1);
    bits ^= bits + Math.imul(bits ^ bits >>> 7, bits | 61);
    return ((bits ^ bits >>> 14) >>> 0) / 2 ** 32;
  }

  pick<T>(...choices: T[]): T {
    return choices[Math.floor(this.random() * choices.length)]!;
  }

  uuid(): ReturnType<Crypto["randomUUID"]> {
    const hex = (length: number): string =>
      Array.from({ length }, () => Math.floor(this.random() * 16).toString(16)).join("");
    return `${hex(8)}-${hex(4)}-4${hex(3)}-8${hex(3)}-${hex(12)}`;
  }

  /** Decides whether a fault occurs now. */
  injects(fault: string, probability: number): boolean {
    if (!this.hasFaults || this.random() >= probability) return false;
    this.occurred.add(fault);
    return true;
  }

  note(text: string): void {
    this.log.push(`${(this.clock.elapsed() / 1_000).toFixed(3)} ${text}`);
  }

  /** Advances the clock until a call of a client has returned. */
  async advanceUntil(work: Promise<unknown>): Promise<void> {
    const giveUpAtMs = this.clock.now() + SETTLE_WITHIN_MS;
    let hasEnded = false;
    work.catch(() => {}).then(() => hasEnded = true);
    while (!hasEnded) {
      if (this.clock.now() > giveUpAtMs) throw new Error("A call of a client never returned");
      await this.clock.advance(STEP_MS);
    }
    await work;
  }

  /** Advances the clock while there is background work or `isBusy` says so, within a limit. */
  async advanceWhile(isBusy: () => Promise<boolean>): Promise<void> {
    const giveUpAtMs = this.clock.now() + SETTLE_WITHIN_MS;
    while (this.clock.now() < giveUpAtMs && (this.#background.size > 0 || await isBusy())) {
      await this.clock.advance(STEP_MS);
    }
  }

  /** Closes the clients of the processes that are still alive. */
  stop(processes: readonly Process[]): Promise<void> {
    const living = processes.filter(({ isDead }) => !isDead);
    return this.advanceUntil(Promise.all(living.map(({ bq }) => bq.close())));
  }

  /** Registers background work, which `advanceWhile` waits for. */
  track<T>(work: Promise<T>): Promise<T> {
    const tracked = work.finally(() => this.#background.delete(tracked));
    this.#background.add(tracked);
    return tracked;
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

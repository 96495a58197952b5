/**
 * The infrastructure of one seed: a broker, a companion store, an outbox table, and the processes
 * that use them. While `hasFaults` is true, every store call takes time, and relays crash, freeze
 * and lose calls.
 *
 * A relay never crashes between sending a message and removing its fallback timer. That would
 * repeat the job, as the manual says, and would hide the repeats that this check looks for.
 *
 * @module
 */

import { BabelQueue, type Clock, memory, MemoryStore, PublishUncertainError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore, type TimerSwap } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, type LeasingOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { forever, SeededWorld } from "../seeded_model.ts";
import { Table, type Transaction } from "./table.ts";

/** A short lease, so that the rows of a crashed relay return while their ids are still in use. */
const RELAY_OPTIONS = {
  pollIntervalMs: 500,
  timeoutMs: 1_500,
  leaseMs: 3_000,
  backoffCapMs: 2_000,
};
/** Longer than a lease and than a companion call's timeout, so a write can land after a takeover. */
const STALL_MS = 7_000;

/** A client in a process of its own. */
export interface Process {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
}

/** Is told of a process's reads, at the instant at which a store answers them. */
interface Observer {
  /** The companion store answers a read. */
  readonly onRead: () => void;
  /** The outbox table answers a lookup. */
  readonly onLookup: () => void;
}

const NO_OBSERVER: Observer = { onRead() {}, onLookup() {} };

/** Wraps one call of the companion store. */
type Intercept = (method: string, call: () => Promise<unknown>) => Promise<unknown>;

export class World extends SeededWorld {
  readonly table: Table = new Table(this.clock);
  /** Called with each swap that the companion store has applied. */
  onSwap: (swap: TimerSwap) => void = () => {};
  readonly #companion = new MemoryCompanionStore();
  readonly #broker = new MemoryStore();
  readonly #clients: BabelQueue[] = [];
  readonly #relayRuns: Promise<unknown>[] = [];
  readonly #stopRelays = new AbortController();
  /** Each seed has its own factors for the probabilities, so that some seeds lack a fault. */
  readonly #rates = { crash: this.pick(0, 1, 1, 2), call: this.pick(0, 1, 2) };
  /** Without latency, a commit, a cancel and a start can share one millisecond. */
  readonly #latenciesMs = this.pick([0], [0, 0, 5, 80], [0, 5, 80, 200]);

  spawn({ onRead, onLookup }: Observer = NO_OBSERVER): Process {
    return this.#spawn(onLookup, (method, call) =>
      this.#withLatency(() => {
        if (method === "find") onRead();
        return call();
      }));
  }

  /** Starts a relay, and another one whenever it crashes. */
  startRelay(): void {
    const name = `relay${this.#relayRuns.length + 1}`;
    let isDead = false;
    const suffers = (fault: string, probability: number): boolean => {
      if (isDead || !this.injects(fault, probability)) return false;
      this.note(`${name}: ${fault}`);
      return true;
    };
    const crash = new AbortController();
    const mayCrash = (moment: string, probability: number): Promise<void> => {
      if (suffers(`crash ${moment}`, probability * this.#rates.crash)) {
        isDead = true;
        crash.abort();
        this.startRelay();
      }
      return hangIfDead();
    };
    const hangIfDead = (): Promise<void> => isDead ? forever() : Promise.resolve();
    const callFault = (how: string): boolean =>
      suffers(`relay's call ${how}`, 0.03 * this.#rates.call);

    const { bq } = this.#spawn(() => {}, async (method, call) => {
      if (method !== "swap" && method !== "find") return await this.#withLatency(call);
      await (method === "swap" ? mayCrash("before a write", 0.03) : hangIfDead());
      if (callFault("stalls")) await this.track(this.clock.sleep(STALL_MS));
      if (callFault("fails")) throw new Error("connection refused");
      const answer = await this.#withLatency(call);
      await (method === "swap" ? mayCrash("after a write", 0.03) : hangIfDead());
      if (!callFault("loses its answer")) return answer;
      throw method === "swap" ? new PublishUncertainError("no answer") : new Error("no answer");
    });
    const { table } = this;
    const callTable = <T>(call: () => T): Promise<T> =>
      hangIfDead().then(() => this.#withLatency(call));
    const store: LeasingOutboxStore = {
      table: "outbox",
      save: () => Promise.reject(new Error("A relay saves no rows")),
      claim: async (limit, leaseMs) => {
        const claim = await callTable(() => table.claim(limit, leaseMs));
        if (claim.records.length > 0 && suffers("relay freezes after a claim", 0.05)) {
          await this.clock.sleep(this.pick(1_000, STALL_MS));
        }
        return claim;
      },
      published: async (ids) => {
        await mayCrash("before a deletion", 0.2);
        await callTable(() => table.delete(ids));
      },
      failed: (token, failures) =>
        callTable(() => failures.forEach((failure) => table.release(token, failure))),
      release: (token, ids) =>
        callTable(() =>
          ids.forEach((id) => table.release(token, { id, counted: false, retryInMs: 0 }))
        ),
    };
    // The signal only saves the work of a dead relay's retries. They would reach no store.
    const forceSignal = AbortSignal.any([crash.signal, this.#stopRelays.signal]);
    this.#relayRuns.push(new OutboxRelay(bq, store, RELAY_OPTIONS).run({ forceSignal }));
  }

  async stop(): Promise<void> {
    this.#stopRelays.abort();
    await this.advanceUntil(Promise.all(this.#relayRuns));
    await this.advanceUntil(Promise.all(this.#clients.map((bq) => bq.close())));
  }

  #spawn(onLookup: () => void, intercept: Intercept): Process {
    const clock: Clock = {
      now: this.clock.now,
      elapsed: this.clock.elapsed,
      // Whole milliseconds, as `Date.now` has them. Jitter would otherwise add fractions.
      sleep: (ms, signal) => this.clock.sleep(Math.ceil(ms), signal),
    };
    const bq = new BabelQueue(memory({ store: this.#broker }), {
      companion: defineCompanion(this.#distantCompanion(intercept)),
      clock,
      random: () => this.random(),
      retry: { baseMs: 500 },
      onEvent() {},
    });
    this.#clients.push(bq);
    return { bq, jobs: new Jobs(bq, { outbox: new Outbox(bq, this.#distantOutbox(onLookup)) }) };
  }

  /** `Jobs` refuses a custom store, so this redirects the methods of a built-in one to the table. */
  #distantOutbox(onLookup: () => void): InMemoryOutboxStore {
    const { table } = this;
    const store = new InMemoryOutboxStore();
    store.save = async (body, queue, details = {}, transaction?: unknown) => {
      await this.#withLatency(() => table.insert(transaction as Transaction, body, queue, details));
      return "uncommitted";
    };
    store.rowsOfKey = async (...args) => {
      // A lookup may wait for a connection, long enough for a relay to start and delete a row.
      if (this.injects("slow lookup", 0.3)) await this.clock.sleep(this.pick(300, 1_000, 2_000));
      return await this.#withLatency(() => {
        onLookup();
        return table.committed.rowsOfKey(...args);
      });
    };
    return store;
  }

  #distantCompanion(intercept: Intercept): MemoryCompanionStore {
    return new Proxy(this.#companion, {
      get: (store, method: keyof MemoryCompanionStore): unknown => {
        const member = store[method];
        if (typeof member !== "function") return member;
        return (...args: unknown[]) =>
          intercept(method, async () => {
            // The store changes its data synchronously, so `onSwap` sees the swaps in their order.
            const answer: unknown = await Reflect.apply(member, store, args);
            if (method !== "swap") return answer;
            for (const [index, swap] of (args[0] as TimerSwap[]).entries()) {
              if ((answer as boolean[])[index]) this.onSwap(swap);
            }
            return answer;
          });
      },
    });
  }

  async #withLatency<T>(call: () => T): Promise<Awaited<T>> {
    const travel = async (): Promise<void> => {
      const delayMs = this.hasFaults ? this.pick(...this.#latenciesMs) : 0;
      if (delayMs > 0) await this.clock.sleep(delayMs);
    };
    await travel();
    const answer = await call();
    await travel();
    return answer;
  }
}

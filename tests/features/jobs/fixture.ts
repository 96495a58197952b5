/**
 * Creates clients with `Jobs` on a fake clock. The clients of one test share in-memory queues and a
 * companion store, whose calls the test can observe or make fail.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";

export const JOB = "urn:babel:users:export";
export const HOUR = 3_600_000;

export interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
  /** The events that the client has emitted. */
  readonly seen: Recorder;
}

/** The first client of a test, and the state that all of the test's clients share. */
export interface Fixture extends Client {
  readonly clock: FakeClock;
  readonly store: MemoryCompanionStore;
  /** The method name of each call that the clients have made to the store, in order. */
  readonly calls: string[];
  /** Runs before each store call. If it returns a promise, that promise replaces the call. */
  fault: ((method: string) => Promise<never> | undefined) | undefined;
  /** Creates another client. `options` override the options that were passed to `withJobs`. */
  client(options?: BabelQueueOptions): Client;
  /** Starts the first client's worker, and advances the clock by `ms` (0 by default). */
  run(ms?: number): Promise<void>;
  /** Returns the number of job records in the store. */
  records(): Promise<number>;
}

export const rejectAsStoreDown = (): Promise<never> => Promise.reject(new Error("store down"));

/** Runs `work`, and then closes all clients. `wrapTransport` applies to each client's transport. */
export async function withJobs(
  options: BabelQueueOptions,
  work: (fixture: Fixture) => Promise<void>,
  wrapTransport: (transport: Transport) => Transport = (transport) => transport,
): Promise<void> {
  const clock = fakeClock();
  const queues = new MemoryStore();
  const store = new MemoryCompanionStore();
  const companion = defineCompanion(
    new Proxy(store, {
      get(_, name: keyof MemoryCompanionStore): unknown {
        const member = store[name];
        if (typeof member !== "function") return member;
        return (...args: unknown[]) => {
          fixture.calls.push(name);
          return fixture.fault?.(name) ?? Reflect.apply(member, store, args);
        };
      },
    }),
  );
  const clients: BabelQueue[] = [];
  const client = (overrides?: BabelQueueOptions): Client => {
    const seen = recorder();
    const clientOptions = {
      clock,
      companion,
      deadLetter: true,
      onEvent: seen,
      ...options,
      ...overrides,
    };
    const bq = new BabelQueue(wrapTransport(memory({ store: queues })), clientOptions);
    clients.push(bq);
    return { bq, jobs: new Jobs(bq), seen };
  };
  const fixture: Fixture = {
    ...client(),
    clock,
    store,
    calls: [],
    fault: undefined,
    client,
    run(ms = 0) {
      void fixture.bq.run();
      return clock.advance(ms);
    },
    records: async () => (await store.count("jobs memory:")).count,
  };
  try {
    await work(fixture);
  } finally {
    fixture.fault = undefined;
    await Promise.all([...clients.map((bq) => bq.close()), clock.advance(60_000)]);
  }
}

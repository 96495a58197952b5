/**
 * Clients with jobs on the fake clock. They share queues in memory, and a companion that a test can break.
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
  readonly seen: Recorder;
}

export interface Fixture extends Client {
  readonly clock: FakeClock;
  readonly store: MemoryCompanionStore;
  /** The names of the store's methods, as they were called. */
  readonly calls: string[];
  /** Takes the place of each call of the store that it answers. */
  fault: ((method: string) => Promise<never> | undefined) | undefined;
  client(options?: BabelQueueOptions): Client;
  /** Starts the worker of the first client, and lets it do what it can within some milliseconds. */
  run(ms?: number): Promise<void>;
  /** The number of records in the store. */
  records(): Promise<number>;
}

export const rejectAsStoreDown = (): Promise<never> => Promise.reject(new Error("store down"));

/** Runs a test, and closes its clients. `alter` changes the transport of each. */
export async function withJobs(
  options: BabelQueueOptions,
  work: (fixture: Fixture) => Promise<void>,
  alter: (transport: Transport) => Transport = (transport) => transport,
): Promise<void> {
  const [clock, queues, store] = [fakeClock(), new MemoryStore(), new MemoryCompanionStore()];
  const companion = defineCompanion(
    new Proxy(store, {
      get(_, name: keyof MemoryCompanionStore): unknown {
        const member = store[name];
        if (typeof member !== "function") return member;
        return (...given: unknown[]) => {
          fixture.calls.push(name);
          return fixture.fault?.(name) ?? Reflect.apply(member, store, given);
        };
      },
    }),
  );
  const clients: BabelQueue[] = [];
  const client = (own?: BabelQueueOptions): Client => {
    const seen = recorder();
    const all = { clock, companion, deadLetter: true, onEvent: seen, ...options, ...own };
    const bq = new BabelQueue(alter(memory({ store: queues })), all);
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

/**
 * Provides a _crew_: workers, producers and the `bq` command, which share an in-memory broker and
 * companion (the store for timers, jobs, pauses and worker reports). A test can make the companion
 * fail.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory, MemoryStore, type RunOptions } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { eventually } from "../fixtures/harness.ts";
import { folderWithConfig, type Ran, runBq, type Surroundings } from "./command.ts";
import { test } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

export const DAY_MS = 86_400_000;

/** A broker, its companion, and a folder whose `bq.config.js` points to both. */
export class Crew {
  /** While true, every call to the companion fails. */
  isDown = false;
  /** The number of calls that have failed because of `isDown`. */
  refused = 0;
  readonly store: MemoryCompanionStore = new MemoryCompanionStore();
  /** The `shop` of each order that a worker has handled. */
  readonly handled: unknown[] = [];
  readonly #queues: MemoryStore = new MemoryStore();
  readonly #clients: BabelQueue[] = [];
  readonly #runs: Promise<unknown>[] = [];
  readonly #closing: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #cwd: string = folderWithConfig({
    transport: () => memory({ store: this.#queues }),
    options: { companion: this.companion("tool") },
  });

  /** Runs a command, split at its spaces. */
  bq(line: string, given: Surroundings = {}): Promise<Ran> {
    return runBq(line.split(" "), { cwd: this.#cwd, ...given });
  }

  /** Creates a client whose queue is `orders`. */
  client(name = "producer", options: BabelQueueOptions = {}): BabelQueue {
    const client = new BabelQueue(memory({ store: this.#queues }), {
      ...{ queue: "orders", maxAttempts: 1, deadLetter: true, onEvent(): void {} },
      companion: this.companion(name),
      ...options,
    });
    this.#clients.push(client);
    return client;
  }

  /**
   * Starts a worker with a concurrency of 2, and waits for its first report. Its handler throws if
   * an order has `fail: true`, and waits for `close()` if it has `hang: true`.
   */
  async worker(
    name: string,
    queue = "orders",
    options: BabelQueueOptions = {},
  ): Promise<BabelQueue> {
    const worker = this.client(name, { queue, ...options });
    worker.handle(ORDER, async ({ shop, fail, hang }) => {
      if (fail) throw new Error("no stock");
      if (hang) await this.#closing.promise;
      this.handled.push(shop);
    });
    this.#runs.push(worker.run({ concurrency: 2 }));
    await eventually(async () => `${await this.store.workers(Date.now())}`.includes(name));
    return worker;
  }

  /** Resolves when the crew starts to close. */
  get closing(): Promise<void> {
    return this.#closing.promise;
  }

  /** Runs a client until the crew closes. */
  run(worker: BabelQueue, options: RunOptions): void {
    this.#runs.push(worker.run(options));
  }

  /** Publishes an order as a timer, and returns its id. */
  timer(shop: number, delayMs: number = DAY_MS, queue = "orders"): Promise<string> {
    return this.client().publish(ORDER, { shop }, { queue, delayMs, cancelable: true });
  }

  async close(): Promise<void> {
    this.#closing.resolve();
    await Promise.all([...this.#clients.map((client) => client.close()), ...this.#runs]);
  }

  /** Returns the `companion` option for a client that reports under this name. */
  companion(name: string): ReturnType<typeof defineCompanion> {
    const store = new Proxy(this.store, {
      get: (target, member) => {
        const value = Reflect.get(target, member);
        if (typeof value !== "function") return value;
        return (...args: unknown[]) => {
          if (!this.isDown) return value.apply(target, args);
          this.refused++;
          return Promise.reject(new Error("no route to redis://app:hunter22@store"));
        };
      },
    });
    return defineCompanion(store, { name });
  }
}

/** Registers a test that gets a new crew, and closes it and every inspector afterwards. */
export function crewTest(name: string, run: (crew: Crew) => Promise<void>): void {
  test(name, async () => {
    const crew = new Crew();
    await run(crew).finally(() => crew.close());
  });
}

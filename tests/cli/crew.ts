/**
 * A companion in memory that can be down, and workers that report to it.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { eventually, test as plainTest } from "../fixtures/harness.ts";
import { folderWithConfig, type Ran, runBq, type Surroundings } from "./command.ts";
import { ORDER } from "./shop.ts";

export const DAY_MS = 86_400_000;

/** Queues, their companion, and a folder whose config leads to both. */
export class Crew {
  /** While it is true, every call of the companion fails. */
  isDown = false;
  /** The number of those calls. */
  refused = 0;
  readonly store: MemoryCompanionStore = new MemoryCompanionStore();
  /** The `shop` of each order that a worker has handled. */
  readonly handled: unknown[] = [];
  readonly #queues: MemoryStore = new MemoryStore();
  readonly #clients: BabelQueue[] = [];
  readonly #runs: Promise<unknown>[] = [];
  readonly #ending: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #cwd: string = folderWithConfig({
    transport: () => memory({ store: this.#queues }),
    options: { companion: this.companion("tool") },
  });

  /** Runs a command, split at its spaces. */
  bq(line: string, given: Surroundings = {}): Promise<Ran> {
    return runBq(line.split(" "), { cwd: this.#cwd, ...given });
  }

  /** A client whose queue is `orders`. */
  client(name = "producer", options: BabelQueueOptions = {}): BabelQueue {
    const client = new BabelQueue(memory({ store: this.#queues }), {
      ...{ queue: "orders", maxAttempts: 1, deadLetter: true, onEvent(): void {} },
      companion: this.companion(name),
      ...options,
    });
    this.#clients.push(client);
    return client;
  }

  /** Starts a worker, and waits for its row. An order may `fail`, or `hang` until the end of the test. */
  async worker(
    name: string,
    queue = "orders",
    options: BabelQueueOptions = {},
  ): Promise<BabelQueue> {
    const worker = this.client(name, { queue, ...options });
    worker.handle(ORDER, async ({ shop, fail, hang }) => {
      if (fail) throw new Error("no stock");
      if (hang) await this.#ending.promise;
      this.handled.push(shop);
    });
    this.#runs.push(worker.run({ concurrency: 2 }));
    await eventually(async () => `${await this.store.workers(Date.now())}`.includes(name));
    return worker;
  }

  /** Publishes an order as a timer, and returns its id. */
  timer(shop: number, delayMs: number = DAY_MS, queue = "orders"): Promise<string> {
    return this.client().publish(ORDER, { shop }, { queue, delayMs, cancelable: true });
  }

  async close(): Promise<void> {
    this.#ending.resolve();
    await Promise.all([...this.#clients.map((client) => client.close()), ...this.#runs]);
  }

  /** The value of the option `companion` for a process of this name. */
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

/** A test with a crew of its own. */
export function crewTest(name: string, run: (crew: Crew) => Promise<void>): void {
  plainTest(name, async () => {
    const crew = new Crew();
    await run(crew).finally(() => crew.close());
  });
}

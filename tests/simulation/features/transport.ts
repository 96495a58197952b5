/**
 * The transport between a client and the broker of a history of features.
 *
 * @module
 */

import { memory } from "@bq/core";
import {
  type Delivery,
  markFull,
  type SettleEntry,
  type SettleResult,
  SettleWriteError,
  type SubscribeOptions,
  type Subscription,
  type Transport,
} from "@bq/core/transport";
import type { Entry } from "../time.ts";
import type { Taken } from "./broker.ts";
import type { Client } from "./client.ts";
import type { World } from "./world.ts";

const CAPABILITIES = memory().capabilities;

/** The longest interval at which an ended consumer looks for an idle one, in milliseconds. */
const HAND_OVER_MS = 1_000;

export function transportOf(world: World, client: Client): Transport {
  const { kind, broker } = world;
  const size = world.isFair && !world.has("no size");
  const done = (): Promise<void> => Promise.resolve();
  return {
    name: kind.policy.broker,
    policy: kind.policy,
    capabilities: { ...kind.capabilities ?? CAPABILITIES, keys: true, peek: false, size },
    forCompanion: kind.forCompanion ?? {},
    open: done,
    close: done,
    [Symbol.asyncDispose]: done,
    publish(_queue, messages) {
      if (!client.isAlive) return new Promise(() => {});
      if (world.isFair && client !== world.producer && world.isIn(broker.full)) {
        const error = markFull(new Error("no room"));
        return Promise.resolve(messages.map(() => ({ status: "failed", error })));
      }
      for (const message of messages) broker.put(message);
      return Promise.resolve(messages.map(() => ({ status: "confirmed" })));
    },
    async size() {
      const ready = [...broker.items].filter(({ state }) => state === "ready").length;
      await client.clock.sleep(client.latencyMs);
      return { ready, delayed: 0, inFlight: 0 };
    },
    subscribe: (_queue, options) =>
      Promise.resolve(new Consumer(world, client, options).subscription),
  };
}

interface Receive {
  readonly max: number;
  readonly timeOut: Entry;
  resolve(deliveries: readonly Delivery[]): void;
}

/** One subscription. A call has its effect at once, and its answer comes after the latency. */
export class Consumer {
  readonly client: Client;
  readonly subscription: Subscription;
  /** True when it may have several deliveries of an ordering unit. */
  readonly runsAhead: boolean;
  /** True when it passes on what it has left, once it has ended. */
  readonly handsOver: boolean;
  /** True when it was ended by a pause or a stop, and not by the worker's own will. */
  wasInterrupted = false;
  /** The time of its last receive. */
  askedAtMs = 0;
  readonly #world: World;
  readonly #options: SubscribeOptions;
  readonly #unsettled: Map<Delivery, Taken> = new Map();
  readonly #receives: Receive[] = [];
  readonly #answers: (() => void)[] = [];
  #window: number;

  constructor(world: World, client: Client, options: SubscribeOptions) {
    const { kind, broker, log } = this.#world = world;
    this.client = client;
    this.#options = options;
    this.#window = options.window ?? options.prefetch;
    this.runsAhead = kind.runsAhead === "always" ||
      (kind.runsAhead === "forBatches" && (options.batchSize ?? 1) > 1);
    this.handsOver = kind.handsOver === true && !options.ordersKeys;
    this.subscription = {
      maxConcurrentReceives: 1,
      ...kind.subscription,
      ...(kind.pushes && { resize: (window) => this.#resize(window) }),
      receive: (max, waitMs) => this.#receive(max, waitMs),
      ...(world.isFair && { runsAlone: (delivery, isAlone) => this.#runsAlone(delivery, isAlone) }),
      settle: (batch) => this.#settle(batch),
      close: () => Promise.resolve(this.#close()),
    };
    log.step(client.name, "subscribes");
    broker.consumers.add(this);
    options.receiving.addEventListener("abort", () => {
      log.step(client.name, "stops receiving");
      this.wasInterrupted = client.isPaused || client.isStopping;
      for (const receive of [...this.#receives]) this.#give(receive, []);
      if (this.handsOver) this.#handOver();
    });
  }

  /** As `transports/pulsar/receiving/hand_over.ts`: copies replace what is left here, once another consumer is idle. */
  #handOver(): void {
    const { broker, time, log } = this.#world;
    time.at(HAND_OVER_MS, () => {
      if (!this.client.isAlive || !broker.consumers.has(this)) return;
      const items = [...broker.items];
      const isWanted = !items.some(({ state }) => state === "ready") &&
        [...broker.consumers].some((other) => other.#receives.length > 0);
      const spare = items.filter(({ state, taken }) =>
        state === "left" && taken!.consumer === this
      );
      for (const item of isWanted ? spare : []) {
        log.step(this.client.name, `hands over ${item.work}`);
        broker.replace(item);
      }
      this.#handOver();
    });
  }

  get hasStopped(): boolean {
    return this.#options.receiving.aborted;
  }

  /** Answers the open receives for which there are messages. */
  serve(): void {
    const { kind, broker } = this.#world;
    while (this.#receives.length > 0) {
      const receive = this.#receives[0]!;
      const room = kind.keepsWindow ? this.#window - this.#unsettled.size : Infinity;
      const taken = broker.take(this, Math.min(receive.max, room));
      if (taken.length === 0) return;
      this.#give(receive, taken);
    }
  }

  #runsAlone(delivery: Delivery, isAlone = true): Promise<void> {
    const taken = this.#unsettled.get(delivery);
    if (taken) taken.isAlone = isAlone;
    return Promise.resolve();
  }

  #resize(window: number): void {
    this.#window = window;
    this.#world.broker.wake();
  }

  #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return new Promise((resolve) => {
      if (!this.client.isAlive) return;
      const timeOut = this.#world.time.at(waitMs, () => this.#give(receive, []));
      const receive = { max, timeOut, resolve };
      this.#receives.push(receive);
      this.askedAtMs = this.#world.time.nowMs;
      if (this.hasStopped) this.#give(receive, []);
      else this.serve();
    });
  }

  #give(receive: Receive, all: readonly Taken[]): void {
    const { time, log } = this.#world;
    time.cancel(receive.timeOut);
    this.#receives.splice(this.#receives.indexOf(receive), 1);
    if (all.length === 0) return this.client.isAlive ? receive.resolve([]) : undefined;
    for (const taken of all) {
      this.#unsettled.set(taken.delivery, taken);
      this.client.held.set(taken.delivery.headers, taken);
      this.#world.tell((rule) => rule.delivered?.(taken));
    }
    this.#answer(() => {
      if (log.traced) log.step(this.client.name, `receives ${all.map(({ work }) => work.n)}`);
      receive.resolve(all.map(({ delivery }) => delivery));
    });
  }

  /** Answers keep their order, as on one connection. */
  #answer(answer: () => void): void {
    this.#answers.push(answer);
    this.#world.time.at(this.client.latencyMs, () => {
      if (this.client.isAlive) this.#answers.shift()!();
    });
  }

  #settle(batch: readonly SettleEntry[]): Promise<SettleResult>[] {
    if (!this.client.isAlive) return batch.map(() => new Promise(() => {}));
    const requeued: Taken[] = [];
    const results = batch.map((entry) => this.#settleOne(entry, requeued));
    for (const taken of requeued) this.#rewind(taken);
    const answered = new Promise<void>((resolve) => this.#answer(resolve));
    return results.map(async (result) => {
      await answered;
      if (result instanceof Error) throw result;
      return result;
    });
  }

  #settleOne({ delivery, settlement }: SettleEntry, requeued: Taken[]): SettleResult | Error {
    const { broker, log } = this.#world;
    const taken = this.#unsettled.get(delivery);
    if (taken === undefined) return "expired";
    const { kind } = settlement;
    const isRefused = (kind === "retry" || kind === "release") && this.#world.isIn(broker.full);
    if (log.traced) {
      log.step(this.client.name, `settles ${taken.work}: ${kind}${isRefused ? ", refused" : ""}`);
    }
    if (isRefused) {
      return new SettleWriteError("Cannot write", { cause: markFull(new Error("no room")) });
    }
    this.#forget(taken);
    broker.settle(taken, settlement);
    this.#world.tell((rule) => rule.settled?.(taken, settlement));
    if (kind === "return" || kind === "leave") {
      requeued.push(taken);
      if (this.client.isPastDeadline) this.#world.tell((rule) => rule.cutOff?.(taken));
    }
    return "settled";
  }

  /** A delivery that goes back to its place takes the later ones of its ordering unit with it. */
  #rewind({ item }: Taken): void {
    if (!this.runsAhead) return;
    const line = [...this.#world.broker.items].filter(({ unit }) => unit === item.unit);
    for (const { taken } of line.slice(line.indexOf(item) + 1).reverse()) {
      if (taken === undefined || !this.#unsettled.has(taken.delivery)) continue;
      this.#world.log.step(this.client.name, `loses ${taken.work}`);
      this.#forget(taken);
      this.#world.tell((rule) => rule.cutOff?.(taken));
      this.#world.broker.settle(taken, { kind: "return" });
      this.#options.lost(taken.delivery, new Error("its unit is delivered again"));
    }
  }

  #forget({ delivery }: Taken): void {
    this.#unsettled.delete(delivery);
    this.client.held.delete(delivery.headers);
  }

  #close(): void {
    if (!this.client.isAlive) return;
    this.#world.log.step(this.client.name, "closes a subscription");
    for (const taken of [...this.#unsettled.values()]) {
      this.#forget(taken);
      this.#world.tell((rule) => rule.settled?.(taken, undefined));
    }
    this.#world.broker.release(this, 0);
  }
}

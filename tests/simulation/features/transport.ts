/**
 * Connects a real client to the simulated broker in `broker.ts`, and reports deliveries and
 * settlements to the rules. `world.brokerKind` says which real broker to imitate. An _item_ is a message
 * in the broker, and a `DeliveryRecord` is one delivery of it. A killed client's publishes, receives and
 * settles never return.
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
import type { DeliveryRecord } from "./broker.ts";
import type { Client } from "./client.ts";
import type { World } from "./world.ts";

const DEFAULT_CAPABILITIES = memory().capabilities;

/** How often a consumer that has stopped receiving checks whether another consumer is idle. */
const HAND_OVER_INTERVAL_MS = 1_000;

export function transportOf(world: World, client: Client): Transport {
  const { brokerKind: kind, broker } = world;
  const supportsSize = (world.isFair || world.has("priority")) && !world.has("no size");
  const noop = (): Promise<void> => Promise.resolve();
  return {
    name: kind.policy.broker,
    policy: kind.policy,
    capabilities: {
      ...kind.capabilities ?? DEFAULT_CAPABILITIES,
      keys: true,
      peek: false,
      size: supportsSize,
    },
    forCompanion: kind.forCompanion ?? {},
    open: noop,
    close: noop,
    [Symbol.asyncDispose]: noop,
    publish(_queue, messages) {
      if (!client.isAlive) return new Promise(() => {});
      if (world.isFair && client !== world.producer && world.isDuring(broker.full)) {
        const error = markFull(new Error("no room"));
        return Promise.resolve(messages.map(() => ({ status: "failed", error })));
      }
      for (const message of messages) broker.put(message);
      return Promise.resolve(messages.map(() => ({ status: "confirmed" })));
    },
    async size(queue) {
      const readyCount = broker.itemsOf(queue).filter(({ state }) => state === "ready").length;
      await client.clock.sleep(client.latencyMs);
      return { ready: readyCount, delayed: 0, inFlight: 0 };
    },
    subscribe: (queue, options) =>
      Promise.resolve(new Consumer(world, client, queue, options).subscription),
  };
}

interface PendingReceive {
  readonly max: number;
  /** The timer that completes the receive with no deliveries. */
  readonly timeOut: Entry;
  resolve(deliveries: readonly Delivery[]): void;
}

/** One subscription. A call takes effect immediately, and its reply arrives after the latency. */
export class Consumer {
  readonly client: Client;
  readonly queue: string;
  readonly subscription: Subscription;
  /** True if it may hold several deliveries of one ordering unit, such as a partition or key. */
  readonly runsAhead: boolean;
  /** True if, after it stops receiving, it hands its leftover messages over to other consumers. */
  readonly handsOver: boolean;
  /** True if it stopped receiving because the user paused or stopped the client. */
  wasInterrupted = false;
  /** When `receive` was last called. */
  lastReceiveAtMs = 0;
  readonly #world: World;
  readonly #options: SubscribeOptions;
  readonly #unsettled: Map<Delivery, DeliveryRecord> = new Map();
  readonly #pendingReceives: PendingReceive[] = [];
  readonly #pendingReplies: (() => void)[] = [];
  /** The maximum number of unsettled deliveries, if the broker enforces one (`keepsWindow`). */
  #window: number;

  constructor(world: World, client: Client, queue: string, options: SubscribeOptions) {
    const { brokerKind: kind, broker, log } = this.#world = world;
    this.client = client;
    this.queue = queue;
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
      ...(world.isFair &&
        { runsAlone: (delivery, isAlone) => this.#setAlone(delivery, isAlone) }),
      settle: (batch) => this.#settle(batch),
      close: () => Promise.resolve(this.#close()),
    };
    log.step(client.name, "subscribes");
    broker.consumers.add(this);
    options.receiving.addEventListener("abort", () => {
      log.step(client.name, "stops receiving");
      this.wasInterrupted = client.isPaused || client.isStopping;
      for (const receive of [...this.#pendingReceives]) this.#completeReceive(receive, []);
      if (this.handsOver) this.#scheduleHandOver();
    });
  }

  /**
   * Imitates `transports/pulsar/receiving/hand_over.ts`. The broker redelivers an item in the state
   * `left` only when this consumer closes. So once another consumer is idle, republish those items.
   */
  #scheduleHandOver(): void {
    const { broker, time, log } = this.#world;
    time.schedule(HAND_OVER_INTERVAL_MS, () => {
      if (!this.client.isAlive || !broker.consumers.has(this)) return;
      const items = broker.itemsOf(this.queue);
      const shouldHandOver = !items.some(({ state }) => state === "ready") &&
        [...broker.consumers].some((other) =>
          other.queue === this.queue && other.#pendingReceives.length > 0
        );
      const leftovers = items.filter(({ state, taken }) =>
        state === "left" && taken!.consumer === this
      );
      for (const item of shouldHandOver ? leftovers : []) {
        log.step(this.client.name, `hands over ${item.work}`);
        broker.replace(item);
      }
      this.#scheduleHandOver();
    });
  }

  get hasStopped(): boolean {
    return this.#options.receiving.aborted;
  }

  /** Completes pending receives, oldest first, while the broker has messages for them. */
  serve(): void {
    const { brokerKind: kind, broker } = this.#world;
    while (this.#pendingReceives.length > 0) {
      const receive = this.#pendingReceives[0]!;
      const room = kind.keepsWindow ? this.#window - this.#unsettled.size : Infinity;
      const batch = broker.take(this, Math.min(receive.max, room));
      if (batch.length === 0) return;
      this.#completeReceive(receive, batch);
    }
  }

  #setAlone(delivery: Delivery, isAlone = true): Promise<void> {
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
      const timeOut = this.#world.time.schedule(waitMs, () => this.#completeReceive(receive, []));
      const receive = { max, timeOut, resolve };
      this.#pendingReceives.push(receive);
      this.lastReceiveAtMs = this.#world.time.nowMs;
      if (this.hasStopped) this.#completeReceive(receive, []);
      else this.serve();
    });
  }

  #completeReceive(receive: PendingReceive, batch: readonly DeliveryRecord[]): void {
    const { time, log } = this.#world;
    time.cancel(receive.timeOut);
    this.#pendingReceives.splice(this.#pendingReceives.indexOf(receive), 1);
    if (batch.length === 0) return this.client.isAlive ? receive.resolve([]) : undefined;
    for (const taken of batch) {
      this.#unsettled.set(taken.delivery, taken);
      this.client.held.set(taken.delivery.headers, taken);
      this.#world.notifyRules((rule) => rule.delivered?.(taken));
    }
    this.#sendReply(() => {
      if (log.traced) log.step(this.client.name, `receives ${batch.map(({ work }) => work.n)}`);
      receive.resolve(batch.map(({ delivery }) => delivery));
    });
  }

  /** Sends a reply after the latency. Replies keep their order, as on a single connection. */
  #sendReply(reply: () => void): void {
    this.#pendingReplies.push(reply);
    this.#world.time.schedule(this.client.latencyMs, () => {
      if (this.client.isAlive) this.#pendingReplies.shift()!();
    });
  }

  #settle(batch: readonly SettleEntry[]): Promise<SettleResult>[] {
    if (!this.client.isAlive) return batch.map(() => new Promise(() => {}));
    const requeued: DeliveryRecord[] = [];
    const results = batch.map((entry) => this.#settleOne(entry, requeued));
    for (const taken of requeued) this.#rewindUnit(taken);
    const replyArrival = new Promise<void>((resolve) => this.#sendReply(resolve));
    return results.map(async (result) => {
      await replyArrival;
      if (result instanceof Error) throw result;
      return result;
    });
  }

  #settleOne(
    { delivery, settlement }: SettleEntry,
    requeued: DeliveryRecord[],
  ): SettleResult | Error {
    const { broker, log } = this.#world;
    const taken = this.#unsettled.get(delivery);
    if (taken === undefined) return "expired";
    const { kind } = settlement;
    const isRefused = (kind === "retry" || kind === "release") && this.#world.isDuring(broker.full);
    if (log.traced) {
      log.step(this.client.name, `settles ${taken.work}: ${kind}${isRefused ? ", refused" : ""}`);
    }
    if (isRefused) {
      return new SettleWriteError("Cannot write", { cause: markFull(new Error("no room")) });
    }
    this.#forget(taken);
    broker.settle(taken, settlement);
    this.#world.notifyRules((rule) => rule.settled?.(taken, settlement));
    if (kind === "return" || kind === "leave") {
      requeued.push(taken);
      if (this.client.isPastDeadline) this.#world.notifyRules((rule) => rule.cutOff?.(taken));
    }
    return "settled";
  }

  /** After an item is requeued, takes back the later deliveries of its ordering unit too. */
  #rewindUnit({ item }: DeliveryRecord): void {
    if (!this.runsAhead) return;
    const unitItems = [...this.#world.broker.items].filter(({ unit }) => unit === item.unit);
    for (const { taken } of unitItems.slice(unitItems.indexOf(item) + 1).reverse()) {
      if (taken === undefined || !this.#unsettled.has(taken.delivery)) continue;
      this.#world.log.step(this.client.name, `loses ${taken.work}`);
      this.#forget(taken);
      this.#world.notifyRules((rule) => rule.cutOff?.(taken));
      this.#world.broker.settle(taken, { kind: "return" });
      this.#options.lost(taken.delivery, new Error("its unit is delivered again"));
    }
  }

  #forget({ delivery }: DeliveryRecord): void {
    this.#unsettled.delete(delivery);
    this.client.held.delete(delivery.headers);
  }

  #close(): void {
    if (!this.client.isAlive) return;
    this.#world.log.step(this.client.name, "closes a subscription");
    for (const taken of [...this.#unsettled.values()]) {
      this.#forget(taken);
      this.#world.notifyRules((rule) => rule.settled?.(taken, undefined));
    }
    // Requeue everything that this consumer still has, with no delay.
    this.#world.broker.release(this, 0);
  }
}

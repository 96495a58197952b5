/**
 * The broker of the feature simulation. It never loses or duplicates a message. It has one queue, or
 * several with `priority`, whose items it keeps in one list.
 * `world.brokerKind` decides how it orders messages and counts deliveries.
 *
 * A `Work` describes one message id. Each publish of that id adds a new `Item` to the queue, and
 * each delivery of an item is a `DeliveryRecord`. An _ordering unit_ is a partition or a key, whose items
 * are delivered in order. A _fair_ worker shares its handlers evenly among tenants.
 *
 * @module
 */

import type { Delivery, Outgoing, Settlement } from "@bq/core/transport";
import type { Client } from "./client.ts";
import type { Consumer } from "./transport.ts";
import type { Work } from "./work.ts";
import { type Period, QUEUE, type World } from "./world.ts";

const PARTITION_COUNT = 3;

/** The delay before an abandoned message, such as a killed worker's, is redelivered. */
export const LEASE_MS = 3_000;

/** One copy of a message in the queue. */
export interface Item {
  readonly work: Work;
  readonly body: Uint8Array;
  readonly key: string;
  /** The item's ordering unit, or undefined if the broker does not keep order. */
  readonly unit: string | undefined;
  deliveries: number;
  /** The number of workers that died holding it, and how many of them were running it alone. */
  crashes: number;
  crashesAlone: number;
  /** A `left` item is redelivered only when its consumer closes or replaces it with a copy. */
  state: "ready" | "delayed" | "taken" | "left" | "gone";
  taken?: DeliveryRecord; // The item's most recent delivery.
}

/** One delivery of an item. */
export interface DeliveryRecord {
  readonly item: Item;
  readonly work: Work;
  readonly consumer: Consumer;
  readonly client: Client;
  readonly delivery: Delivery;
  /** True while the user's handler or hook is running for this delivery. */
  isRunning: boolean;
  /** True while a fair worker still buffers the delivery in its _intake_. */
  isInIntake: boolean;
  /** When the intake passed the delivery on to the worker. */
  passedOnAtMs?: number;
  /** True while the worker runs it alone, so that a crash would count against it. */
  isAlone?: boolean;
}

/** The initial fields of an item. It counts as `gone` until `#makeReady` adds it to the queue. */
const NEW_ITEM_FIELDS = { deliveries: 0, crashes: 0, crashesAlone: 0, state: "gone" } as const;

export class Broker {
  /** The queue, in delivery order. An item keeps its position while it is in flight. */
  readonly items: Set<Item> = new Set();
  readonly consumers: Set<Consumer> = new Set();
  readonly deadLetters: Set<Pick<Item, "work" | "body" | "key">> = new Set();
  /** The period in which the queue is full, so that workers cannot publish copies. */
  full: Period | undefined;
  readonly #world: World;
  #isWakeScheduled = false;

  constructor(world: World) {
    this.#world = world;
  }

  /**
   * True if the queue is fair and a message has been in at least two crashes. A worker may then
   * delay other messages to run that one alone.
   */
  get hasSuspect(): boolean {
    return this.#world.isFair && this.items.values().some(({ crashes }) => crashes >= 2);
  }

  itemsOf(queue: string): Item[] {
    return [...this.items].filter(({ work }) => work.queue === queue);
  }

  put({ body: paddedBody, key, delayMs = 0 }: Outgoing): void {
    const { byId, works, brokerKind: kind, log } = this.#world;
    const body = withoutPadding(paddedBody);
    const { data, meta } = JSON.parse(new TextDecoder().decode(body));
    // Find the `Work` by its message id or, on its first publish, by its index in `data.n`. A
    // message that matches neither was published by a schedule.
    const work = byId.get(meta.id) ?? works[data.n] ?? this.#addTick(data.durationMs);
    byId.set(work.id = meta.id, work);
    work.hasArrived = true;
    work.isInLine = false;
    const keyName = typeof key === "string" ? key : work.key;
    const unitName = kind.unit === "partition" ? `partition ${partitionOf(keyName)}` : keyName;
    const unit = kind.unit && (work.queue === QUEUE ? unitName : `${unitName} of ${work.queue}`);
    const item: Item = { work, body, key: keyName, unit, ...NEW_ITEM_FIELDS };
    if (log.traced) log.step("broker", `gets ${work} ${unit ?? ""} in ${delayMs} ms`);
    // A delayed message takes its position in the queue only when it is due.
    if (delayMs > 0) this.#world.plan(delayMs, () => this.#makeReady(item));
    else this.#makeReady(item);
  }

  /** Delivers up to `max` ready items to a consumer, respecting the order within each unit. */
  take(consumer: Consumer, max: number): DeliveryRecord[] {
    const batch: DeliveryRecord[] = [];
    const blockedUnits = new Set<string>();
    for (const item of this.items) {
      if (batch.length >= max) break;
      if (item.work.queue !== consumer.queue) continue;
      const { unit } = item;
      if (unit !== undefined && blockedUnits.has(unit)) continue;
      if (item.state === "ready") batch.push(this.#deliver(item, consumer));
      // An item blocks the rest of its unit, unless this consumer has it and may take several.
      const mayTakeNextInUnit = consumer.runsAhead && item.state === "taken" &&
        item.taken!.consumer === consumer;
      if (unit !== undefined && !mayTakeNextInUnit) blockedUnits.add(unit);
    }
    return batch;
  }

  settle({ item, consumer }: DeliveryRecord, settlement: Settlement): void {
    const { counts, policy } = this.#world.brokerKind;
    // Under this policy, the broker gets unfinished messages back only when the consumer closes.
    const waitsForClose = policy.shutdown === "leave";
    switch (settlement.kind) {
      case "retry":
      case "release": {
        // A broker that counts deliveries retries in place. The others get a delayed copy.
        if (counts) return this.requeue(item, settlement.delayMs);
        const { retryDelay } = policy;
        const isRetry = settlement.kind === "retry";
        const delayMs = retryDelay.kind === "tiers"
          ? retryDelay.waitsMs!(isRetry ? settlement.attempts : 1)
          : settlement.delayMs;
        this.put({ body: isRetry ? settlement.body : item.body, key: item.key, delayMs });
        return this.#remove(item);
      }
      case "return":
        if (waitsForClose && consumer.hasStopped) item.state = "left";
        else this.requeue(item, 0);
        return;
      case "leave":
        if (waitsForClose) item.state = "left";
        else this.requeue(item, LEASE_MS);
        return;
      case "deadLetter":
        return this.#deadLetter(item, settlement.record);
      case "deadLetterNatively":
        return this.#deadLetter(item, item.body);
      case "ack":
        item.work.isDropped ||= item.work.hasFailedForGood;
        return this.#remove(item);
    }
  }

  /** Puts a copy at the end of the queue, and removes the original. */
  replace(item: Item): void {
    this.put({ body: item.body, key: item.key });
    this.#remove(item);
  }

  /** Makes an item deliverable again after `delayMs`. It keeps its position. */
  requeue(item: Item, delayMs: number): void {
    if (delayMs <= 0) return this.#makeReady(item);
    item.state = "delayed";
    this.#world.time.schedule(delayMs, () => this.#makeReady(item));
  }

  /**
   * Removes a consumer and requeues its items. If the broker has a delivery limit, it dead-letters
   * a message that has crashed that many workers.
   */
  release(consumer: Consumer, delayMs: number): void {
    this.consumers.delete(consumer);
    for (const item of this.items) {
      const isHeld = item.state === "taken" || item.state === "left";
      if (!isHeld || item.taken!.consumer !== consumer) continue;
      if (
        item.work.crashesWorker &&
        item.crashes >= (this.#world.brokerKind.maxDeliveries ?? Infinity)
      ) {
        this.#deadLetter(item, item.body);
      } else this.requeue(item, delayMs);
    }
  }

  /** Offers messages to the pending receives, in a microtask after the current call. */
  wake(): void {
    if (this.#isWakeScheduled) return;
    this.#isWakeScheduled = true;
    queueMicrotask(() => {
      this.#isWakeScheduled = false;
      const consumers = [...this.consumers];
      // A fair worker with `perKey` is always receiving, so in a fixed order it would get every
      // message. Serve first the consumer whose last receive is the oldest.
      if (this.#world.isFair) consumers.sort((a, b) => a.lastReceiveAtMs - b.lastReceiveAtMs);
      for (const consumer of consumers) consumer.serve();
    });
  }

  #makeReady(item: Item): void {
    item.state = "ready";
    this.items.add(item);
    this.wake();
  }

  #deadLetter(item: Item, body: Uint8Array): void {
    item.work.isDeadLettered = true;
    this.deadLetters.add({ work: item.work, body: withoutPadding(body), key: item.key });
    this.#remove(item);
  }

  #remove(item: Item): void {
    item.state = "gone";
    this.items.delete(item);
    this.wake();
  }

  #deliver(item: Item, consumer: Consumer): DeliveryRecord {
    const { work, key, unit } = item;
    const priorCount = item.deliveries++;
    const delivery: Delivery = {
      queue: work.queue,
      body: work.bytes > 0 ? withFakeLength(work.bytes, item.body) : item.body,
      // The simulation finds a handler's delivery by the identity of this object.
      headers: Object.create(null),
      counting: this.#world.brokerKind.counts && priorCount > 0 ? { floor: priorCount } : {},
      ...(this.#world.isFair && this.#crashEvidence(item)),
      ...(unit !== undefined && { key }),
      ...(consumer.runsAhead && { orderingUnit: unit! }),
    };
    item.state = "taken";
    const { client } = consumer;
    return item.taken = {
      item,
      work,
      consumer,
      client,
      delivery,
      isRunning: false,
      isInIntake: client.isFair,
    };
  }

  /** Returns the evidence of crashes for a broker that does not count every delivery. */
  #crashEvidence({ deliveries, crashes, crashesAlone }: Item): Partial<Delivery> {
    const { counts, flagsRedelivery } = this.#world.brokerKind;
    if (flagsRedelivery) return deliveries > 1 ? { redelivered: true } : {};
    if (counts || crashes === 0) return {};
    // From the second crash on, report 1, plus 1 for each crash in which the item ran alone.
    return { crashes: crashes === 1 ? 0 : 1 + crashesAlone };
  }

  /** Registers a _tick_: a message that a schedule has published. */
  #addTick(durationMs: number): Work {
    const work = this.#world.addWork("small", this.#world.time.nowMs, durationMs);
    work.kind = "tick";
    return work;
  }
}

function partitionOf(key: string): number {
  return [...key].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % PARTITION_COUNT;
}

/** Fakes a large body by overriding `length`, because parsing real megabytes would be slow. */
function withFakeLength(fakeLength: number, body: Uint8Array): Uint8Array {
  return Object.defineProperty(body.slice(), "length", { value: fakeLength });
}

/** Removes the trailing zeros that a body gains when it is copied according to its fake length. */
export function withoutPadding(body: Uint8Array): Uint8Array {
  const end = body.indexOf(0);
  return new Uint8Array(body.buffer, body.byteOffset, end < 0 ? body.byteLength : end).slice();
}

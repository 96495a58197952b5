/**
 * A broker with one queue, which keeps ordering units and counts deliveries as its kind says. It makes no mistakes.
 *
 * @module
 */

import type { Delivery, Outgoing, Settlement } from "@bq/core/transport";
import type { Client } from "./client.ts";
import type { Consumer } from "./transport.ts";
import type { Work } from "./work.ts";
import { type Period, QUEUE, type World } from "./world.ts";

const PARTITIONS = 3;

/** A message that nobody settles comes again after so many milliseconds. */
export const LEASE_MS = 3_000;

/** One copy of a message in the queue. */
export interface Item {
  readonly work: Work;
  readonly body: Uint8Array;
  readonly key: string;
  readonly unit: string | undefined;
  deliveries: number;
  /** The workers that died with it, and those of them that ran it alone. */
  crashes: number;
  crashesAlone: number;
  /** A `left` one comes back only when its consumer closes or hands it over. */
  state: "ready" | "delayed" | "taken" | "left" | "gone";
  /** Its last delivery. */
  taken?: Taken;
}

/** One delivery of an item. */
export interface Taken {
  readonly item: Item;
  readonly work: Work;
  readonly consumer: Consumer;
  readonly client: Client;
  readonly delivery: Delivery;
  /** True while the user's handler or hook has it. */
  isRunning: boolean;
  /** True while it is in the intake of a fair worker, which has not passed it on. */
  isInIntake: boolean;
  passedOnAtMs?: number;
  /** True while a crash would count against it. */
  isAlone?: boolean;
}

const UNDELIVERED = { deliveries: 0, crashes: 0, crashesAlone: 0, state: "gone" } as const;

export class Broker {
  /** The items that are not gone, in their order. */
  readonly items: Set<Item> = new Set();
  readonly consumers: Set<Consumer> = new Set();
  readonly deadLetters: Set<Pick<Item, "work" | "body" | "key">> = new Set();
  /** The period in which it refuses copies for lack of room. */
  full: Period | undefined;
  readonly #world: World;
  #isWaking = false;

  constructor(world: World) {
    this.#world = world;
  }

  /** True while a worker may keep other messages waiting, to run one alone. */
  get hasSuspect(): boolean {
    return this.#world.isFair && this.items.values().some(({ crashes }) => crashes >= 2);
  }

  put({ body: given, key, delayMs = 0 }: Outgoing): void {
    const { byId, works, kind, log } = this.#world;
    const body = withoutPadding(given);
    const { data, meta } = JSON.parse(new TextDecoder().decode(body));
    const work = byId.get(meta.id) ?? works[data.n] ?? this.#tick(data.durationMs);
    byId.set(work.id = meta.id, work);
    work.hasArrived = true;
    const name = typeof key === "string" ? key : work.key;
    const unit = kind.unit === "partition" ? `partition ${partitionOf(name)}` : kind.unit && name;
    const item: Item = { work, body, key: name, unit, ...UNDELIVERED };
    if (log.traced) log.step("broker", `gets ${work} ${unit ?? ""} in ${delayMs} ms`);
    // A delayed copy has no place in its unit before it is due.
    if (delayMs > 0) this.#world.plan(delayMs, () => this.#ready(item));
    else this.#ready(item);
  }

  /** Takes the messages that a consumer may have now. */
  take(consumer: Consumer, max: number): Taken[] {
    const taken: Taken[] = [];
    const busy = new Set<string>();
    for (const item of this.items) {
      if (taken.length >= max) break;
      const { unit } = item;
      if (unit !== undefined && busy.has(unit)) continue;
      if (item.state === "ready") taken.push(this.#deliver(item, consumer));
      const mayFollow = consumer.runsAhead && item.state === "taken" &&
        item.taken!.consumer === consumer;
      if (unit !== undefined && !mayFollow) busy.add(unit);
    }
    return taken;
  }

  settle({ item, consumer }: Taken, settlement: Settlement): void {
    const { counts, policy } = this.#world.kind;
    const waitsForClose = policy.shutdown === "leave";
    switch (settlement.kind) {
      case "retry":
      case "release": {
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

  /** Delivers an item again, from its place. */
  requeue(item: Item, delayMs: number): void {
    if (delayMs <= 0) return this.#ready(item);
    item.state = "delayed";
    this.#world.time.at(delayMs, () => this.#ready(item));
  }

  /** Takes back all that a consumer has. A broker with a limit of deliveries ends a crash loop itself. */
  release(consumer: Consumer, delayMs: number): void {
    this.consumers.delete(consumer);
    for (const item of this.items) {
      const has = item.state === "taken" || item.state === "left";
      if (!has || item.taken!.consumer !== consumer) continue;
      if (item.work.crashesWorker && item.crashes >= (this.#world.kind.maxDeliveries ?? Infinity)) {
        this.#deadLetter(item, item.body);
      } else this.requeue(item, delayMs);
    }
  }

  /** Lets the open receives look again, after the present call. */
  wake(): void {
    if (this.#isWaking) return;
    this.#isWaking = true;
    queueMicrotask(() => {
      this.#isWaking = false;
      const consumers = [...this.consumers];
      // A fair worker with `perKey` always receives, and would get everything.
      if (this.#world.isFair) consumers.sort((a, b) => a.askedAtMs - b.askedAtMs);
      for (const consumer of consumers) consumer.serve();
    });
  }

  #ready(item: Item): void {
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

  #deliver(item: Item, consumer: Consumer): Taken {
    const { work, key, unit } = item;
    const floor = item.deliveries++;
    const delivery: Delivery = {
      queue: QUEUE,
      body: work.bytes > 0 ? claiming(work.bytes, item.body) : item.body,
      // Each delivery has its own object, by which a handler finds it.
      headers: Object.create(null),
      counting: this.#world.kind.counts && floor > 0 ? { floor } : {},
      ...(this.#world.isFair && this.#evidenceOf(item)),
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

  /** What a broker that does not count every delivery shows of crashes. */
  #evidenceOf({ deliveries, crashes, crashesAlone }: Item): Partial<Delivery> {
    const { counts, flagsRedelivery } = this.#world.kind;
    if (flagsRedelivery) return deliveries > 1 ? { redelivered: true } : {};
    return !counts && crashes >= 2 ? { crashes: 1 + crashesAlone } : {};
  }

  #tick(durationMs: number): Work {
    const work = this.#world.addWork("small", this.#world.time.nowMs, durationMs);
    work.kind = "tick";
    return work;
  }
}

function partitionOf(key: string): number {
  return [...key].reduce((sum, letter) => sum + letter.charCodeAt(0), 0) % PARTITIONS;
}

/** A small body that reports a large `length`, because real megabytes would be parsed at every run. */
function claiming(bytes: number, body: Uint8Array): Uint8Array {
  return Object.defineProperty(body.slice(), "length", { value: bytes });
}

/** A copy of such a body is filled up with zeros. */
export function withoutPadding(body: Uint8Array): Uint8Array {
  const end = body.indexOf(0);
  return new Uint8Array(body.buffer, body.byteOffset, end < 0 ? body.byteLength : end).slice();
}

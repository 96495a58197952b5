/**
 * A store in the memory of one process.
 *
 * @module
 */

import { type Clock, systemClock } from "../../core/clock.ts";
import { checkOptions, integer, refuseOption } from "../../internal/util/option_checks.ts";
import type { ClaimingStore, ClaimResult } from "./store.ts";
import { EXACT, idOfVersion, versionedStores } from "./versions.ts";

/** Options of {@linkcode InMemoryStore}. */
export interface InMemoryStoreOptions {
  /**
   * Maximum number of ids. Beyond it, the oldest are evicted first.
   *
   * @default {100000}
   */
  readonly maxIds?: number;
  /**
   * The source of the current time.
   *
   * @default {the system's clock}
   */
  readonly clock?: Clock;
}

/** The entry of an id: a claim has a token, a mark has none. */
interface Entry {
  readonly token?: string;
  /** By `Clock.elapsed`; Infinity = forever. */
  readonly untilMs: number;
}

const MAX_IDS = 100_000;
/** Most live claims that are passed over in search of something to forget. */
const MAX_PASSED = 100;

/**
 * Stores the ids of handled messages in this process. Use it for tests, or for a single worker
 * whose duplicates arrive soon. Other processes do not share it.
 *
 * @example Handle a message once
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { idempotent, InMemoryStore } from "@bq/core/idempotency";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
 * bq.use(idempotent(new InMemoryStore(), { ttlMs: 86_400_000 }));
 * let runs = 0;
 * bq.handle("urn:babel:orders:created", () => void runs++);
 * await bq.publish("urn:babel:orders:created", {});
 * for await (const { body } of bq.peek("orders")) await bq.publishRaw("orders", body);
 * assert.equal((await bq.consume({ waitMs: 0 })).handled, 2);
 * assert.equal(runs, 1);
 * await bq.close();
 * ```
 */
// Contract: C207.
export class InMemoryStore implements ClaimingStore {
  readonly #entries: Map<string, Entry> = new Map();
  /** The keys of the versions of each cancelable message. */
  readonly #versions: Map<string, Set<string>> = new Map();
  readonly #maxIds: number;
  readonly #clock: Clock;

  /**
   * Creates a store for `idempotent` that keeps the ids of handled messages in memory. Other
   * processes do not share it and a restart empties it, so use it for tests or a single worker.
   *
   * @param options Capacity and clock.
   * @throws {BabelQueueError} `invalid_option` for an option that is unknown or out of bounds.
   */
  constructor(options: InMemoryStoreOptions = {}) {
    const { maxIds = MAX_IDS, clock = systemClock } = checkOptions(options, {
      maxIds: integer(1),
      clock: (name, value) => {
        if (typeof (value as Clock | null)?.elapsed !== "function") {
          refuseOption(name, value, "a clock");
        }
      },
    });
    this.#maxIds = maxIds;
    this.#clock = clock;
    versionedStores.add(this);
  }

  /** Number of stored ids. */
  get size(): number {
    return this.#entries.size;
  }

  /** {@inheritDoc Store.seen} */
  seen(id: string): boolean;
  seen(id: string, scope?: unknown): boolean {
    return (scope === EXACT ? [id] : this.#keysOf(id)).some((key) => {
      const entry = this.#live(key);
      return entry !== undefined && entry.token === undefined;
    });
  }

  /** {@inheritDoc Store.remember} */
  remember(id: string, ttlMs: number = 0): void {
    this.#keep(id, { untilMs: ttlMs > 0 ? this.#clock.elapsed() + ttlMs : Infinity });
  }

  /** {@inheritDoc Store.forget} */
  forget(id: string): void {
    for (const key of this.#keysOf(id)) this.#delete(key);
  }

  /** {@inheritDoc ClaimingStore.claim} */
  claim(id: string, token: string, leaseMs: number): ClaimResult {
    const entry = this.#live(id);
    if (entry === undefined) {
      this.#keep(id, { token, untilMs: this.#clock.elapsed() + leaseMs });
      return { kind: "claimed" };
    }
    if (entry.token === undefined) return { kind: "done" };
    return { kind: "inProgress", forMs: entry.untilMs - this.#clock.elapsed() };
  }

  /** {@inheritDoc ClaimingStore.extend} */
  extend(id: string, token: string, leaseMs: number): boolean {
    if (this.#entries.get(id)?.token !== token) return false;
    this.#keep(id, { token, untilMs: this.#clock.elapsed() + leaseMs });
    return true;
  }

  /** {@inheritDoc ClaimingStore.release} */
  release(id: string, token: string): void {
    if (this.#entries.get(id)?.token === token) this.#delete(id);
  }

  #live(id: string): Entry | undefined {
    const entry = this.#entries.get(id);
    if (entry === undefined || entry.untilMs > this.#clock.elapsed()) return entry;
    this.#delete(id);
    return undefined;
  }

  #keep(id: string, entry: Entry): void {
    // The order of the map is that of the last write, so the oldest stand in front.
    this.#delete(id);
    if (this.#entries.size >= this.#maxIds) this.#forgetOldest();
    this.#entries.set(id, entry);
    const owner = idOfVersion(id);
    if (owner === undefined) return;
    this.#versions.set(owner, (this.#versions.get(owner) ?? new Set<string>()).add(id));
  }

  #keysOf(id: string): string[] {
    return [id, ...this.#versions.get(id) ?? []];
  }

  #delete(key: string): void {
    this.#entries.delete(key);
    const owner = idOfVersion(key);
    if (owner === undefined) return;
    const keys = this.#versions.get(owner);
    if (keys?.delete(key) && keys.size === 0) this.#versions.delete(owner);
  }

  /** A live claim is given up only when there is nothing but claims. */
  #forgetOldest(): void {
    const nowMs = this.#clock.elapsed();
    let oldest: string | undefined;
    let passed = 0;
    for (const [id, { token, untilMs }] of this.#entries) {
      oldest ??= id;
      if (token === undefined || untilMs <= nowMs) return void this.#delete(id);
      if (++passed === MAX_PASSED) break;
    }
    if (oldest !== undefined) this.#delete(oldest);
  }
}

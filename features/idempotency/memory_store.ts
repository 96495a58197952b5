/**
 * An idempotency store in the memory of one process. For each id it keeps a _claim_ while the
 * message is being handled, and a _mark_ afterwards.
 *
 * @module
 */

import { type Clock, systemClock } from "../../core/clock.ts";
import { checkOptions, integer, refuseOption } from "../../internal/util/option_checks.ts";
import { type ClaimingStore, type ClaimResult, doneBy } from "./store.ts";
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

/** A claim if it has a token, and otherwise a mark. */
interface Entry {
  readonly token?: string;
  /** The consumer that a mark names, if any. */
  readonly consumer?: number | undefined;
  /** The expiry time on `Clock.elapsed`; Infinity means never. */
  readonly untilMs: number;
}

const DEFAULT_MAX_IDS = 100_000;
/** Maximum number of live claims that an eviction skips in search of a better entry to delete. */
const MAX_SKIPPED_CLAIMS = 100;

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
 * const bq = new BabelQueue(memory(), { queue: "orders" });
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
// A store has `seen`, `remember` and `forget`. Contract: C207.
export class InMemoryStore implements ClaimingStore {
  readonly #entries: Map<string, Entry> = new Map();
  /** Maps a message's id to the keys of its stored versions, which are `<id>@<version>`. */
  readonly #versionKeys: Map<string, Set<string>> = new Map();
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
    const { maxIds = DEFAULT_MAX_IDS, clock = systemClock } = checkOptions(options, {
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
    // `scope` is an internal argument. With `EXACT`, marks of the id's versions do not count.
    return (scope === EXACT ? [id] : this.#keysWithVersions(id)).some((key) => {
      const entry = this.#getUnexpired(key);
      return entry !== undefined && entry.token === undefined;
    });
  }

  /** {@inheritDoc Store.remember} */
  remember(id: string, ttlMs: number = 0, consumer?: number): void {
    this.#put(id, { consumer, untilMs: ttlMs > 0 ? this.#clock.elapsed() + ttlMs : Infinity });
  }

  /** {@inheritDoc Store.forget} */
  forget(id: string): void {
    for (const key of this.#keysWithVersions(id)) this.#delete(key);
  }

  /** {@inheritDoc ClaimingStore.claim} */
  claim(id: string, token: string, leaseMs: number): ClaimResult {
    const entry = this.#getUnexpired(id);
    if (entry === undefined) {
      this.#put(id, { token, untilMs: this.#clock.elapsed() + leaseMs });
      return { kind: "claimed" };
    }
    if (entry.token === undefined) return doneBy(entry.consumer);
    return { kind: "inProgress", forMs: entry.untilMs - this.#clock.elapsed() };
  }

  /** {@inheritDoc ClaimingStore.extend} */
  extend(id: string, token: string, leaseMs: number): boolean {
    if (this.#entries.get(id)?.token !== token) return false;
    this.#put(id, { token, untilMs: this.#clock.elapsed() + leaseMs });
    return true;
  }

  /** {@inheritDoc ClaimingStore.release} */
  release(id: string, token: string): void {
    if (this.#entries.get(id)?.token === token) this.#delete(id);
  }

  /** Returns the entry for `id`, unless it has expired, in which case it is deleted. */
  #getUnexpired(id: string): Entry | undefined {
    const entry = this.#entries.get(id);
    if (entry === undefined || entry.untilMs > this.#clock.elapsed()) return entry;
    this.#delete(id);
    return undefined;
  }

  #put(givenId: string, entry: Entry): void {
    // An id is usually a slice of its message's text, and would keep all of that text alive.
    const id: string = JSON.parse(JSON.stringify(givenId));
    // Deleting first moves the key to the end, so the map stays ordered by last write.
    this.#delete(id);
    if (this.#entries.size >= this.#maxIds) this.#evictOne();
    this.#entries.set(id, entry);
    const messageId = idOfVersion(id);
    if (messageId === undefined) return;
    this.#versionKeys.set(
      messageId,
      (this.#versionKeys.get(messageId) ?? new Set<string>()).add(id),
    );
  }

  #keysWithVersions(id: string): string[] {
    return [id, ...this.#versionKeys.get(id) ?? []];
  }

  #delete(key: string): void {
    this.#entries.delete(key);
    const messageId = idOfVersion(key);
    if (messageId === undefined) return;
    const keys = this.#versionKeys.get(messageId);
    if (keys === undefined) return;
    const wasListed = keys.delete(key);
    if (wasListed && keys.size === 0) this.#versionKeys.delete(messageId);
  }

  /** Deletes the oldest mark or expired claim or, if the search finds none, the oldest claim. */
  #evictOne(): void {
    const nowMs = this.#clock.elapsed();
    let oldestId: string | undefined;
    let skippedClaims = 0;
    for (const [id, { token, untilMs }] of this.#entries) {
      oldestId ??= id;
      if (token === undefined || untilMs <= nowMs) return this.#delete(id);
      skippedClaims++;
      if (skippedClaims === MAX_SKIPPED_CLAIMS) break;
    }
    if (oldestId !== undefined) this.#delete(oldestId);
  }
}

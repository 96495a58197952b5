/**
 * Rule 2: no period has more starts than its rate limit allows, and the limit is charged only for
 * handlers that run, except for duplicates. Charges are visible only for a shared limit, as the
 * _grants_ of its store. Without a store, wasted charges show up as waits that break rule 4.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { Taken } from "../broker.ts";
import type { Client } from "../client.ts";
import type { Limit, Rule, World } from "../world.ts";

/** A start follows its grant by at most this many one-way trips to a healthy store. */
const MAX_TRIPS_AFTER_GRANT = 12;

/**
 * A _start_ is the moment when the user's code begins: the middleware if there is one, or else the
 * handler. In a run that follows a wait for an idempotency claim, it is always the handler.
 */
export class Starts implements Rule {
  readonly #world: World;
  /** Recent start times per limit, split by worker unless it is shared, and by tenant if keyed. */
  readonly #startTimes: Map<string, number[]> = new Map();
  /** The deliveries whose current run is not counted yet, and the point at which it will be. */
  readonly #countsAt: Map<Taken, "userCode" | "handler"> = new Map();
  readonly #deliveries: Taken[] = [];
  /**
   * Counts the duplicates that waited for a claim and then got no start at the handler. Such a
   * duplicate requests a grant before its next run, and that run may not reach the handler.
   */
  #refusedAtHandler = 0;
  /** Backlog messages that were requeued while a slow store may have been granting their start. */
  #deferredWhileSlow = 0;
  #grants = 0;
  #handlerRuns = 0;
  /** The number of pauses. Each may keep a worker from using the grants that it was waiting for. */
  #interruptions = 0;

  constructor(world: World) {
    this.#world = world;
  }

  runBegins(taken: Taken, metClaim: boolean): void {
    if (!metClaim && this.#countsAt.get(taken) === "handler") this.#refusedAtHandler++;
    this.#countsAt.set(taken, metClaim ? "handler" : "userCode");
  }

  middlewareBegins(taken: Taken): void {
    if (this.#countsAt.get(taken) !== "userCode") return;
    this.#countsAt.delete(taken);
    this.#recordStart(taken);
  }

  handlerBegins(taken: Taken): void {
    this.#handlerRuns++;
    if (this.#countsAt.delete(taken)) this.#recordStart(taken);
    if (this.#world.has("shared limit") && this.#handlerRuns > this.#grants) {
      this.#world.broken("2 a start has a grant", String(taken.work));
    }
  }

  #recordStart({ client, work }: Taken): void {
    const { settings, time: { nowMs } } = this.#world;
    for (const limit of settings.limits) {
      const name = [limit.isShared ? "" : client.name, limit.name, limit.isKeyed ? work.tenant : ""]
        .join(" ").trim();
      const sinceMs = nowMs - limit.perMs + this.#maxLagMs(limit);
      const times = [...this.#startTimes.get(name) ?? [], nowMs].filter((atMs) => atMs > sinceMs);
      this.#startTimes.set(name, times);
      if (times.length <= limit.max) continue;
      this.#world.broken(
        "2 starts keep to their limit",
        `${name}: ${times.length} of ${limit.max}`,
      );
    }
  }

  /** Returns how far a start may lag behind its grant. Only the grants are limited exactly. */
  #maxLagMs({ isShared, perMs }: Limit): number {
    const { outages, latencyMs } = this.#world.stores;
    if (!isShared) return 0;
    return outages.some(({ how }) => how === "slow") ? perMs : MAX_TRIPS_AFTER_GRANT * latencyMs;
  }

  granted(count: number): void {
    this.#grants += count;
  }

  delivered(taken: Taken): void {
    this.#deliveries.push(taken);
  }

  event(_client: Client, event: BabelQueueEvent): void {
    const isKeyPause = event.type === "deferred" && event.error instanceof Error &&
      event.error.name === "RateLimitError";
    if (event.type === "paused" || isKeyPause) this.#interruptions++;
    const isSlow = this.#world.isFair && this.#world.stores.outageOf("limits")?.how === "slow";
    if (isSlow && event.type === "deferred") this.#deferredWhileSlow++;
  }

  end(): void {
    const { settings: { limits, concurrency, batchSize }, workers, stores } = this.#world;
    // A second limit may refuse what the first has granted.
    if (limits.length !== 1 || !limits[0]!.isShared) return;
    const hasOutage = stores.hasFailed("companion") || stores.hasFailed("claims");
    // Each such delivery may be charged once before it finds that it must wait, or need not run.
    const mayWasteOne =
      this.#deliveries.filter(({ work }) => work.mayBeSkipped || hasOutage).length;
    // A worker may waste one round of grants when it exits, and one before it sees a cancelled job.
    const rounds = this.#interruptions + workers.length * (this.#world.has("cancel") ? 2 : 1);
    const allowed = mayWasteOne + this.#refusedAtHandler + this.#deferredWhileSlow +
      rounds * concurrency * batchSize;
    const unused = this.#grants - this.#handlerRuns;
    if (unused <= allowed) return;
    this.#world.broken(
      "2 only a handler pays",
      `${unused} grants had no handler, ${allowed} are excused`,
    );
  }
}

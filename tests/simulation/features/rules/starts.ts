/**
 * Rule 2: no period has more starts than its rate limit allows, and the limit is charged only for
 * handlers that run, except for duplicates. Charges are visible only for a shared limit, whose
 * store gives a _grant_ per start. Other wasted charges show up as long waits in `progress.ts`.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { DeliveryRecord } from "../broker.ts";
import type { Client } from "../client.ts";
import type { Limit, Rule, World } from "../world.ts";

/** A start follows its grant by at most this many one-way trips to a healthy store. */
const MAX_TRIPS_AFTER_GRANT = 12;
/** A grant whose call took no longer than this is never late. */
const MIN_LATENESS_MS = 250;

/**
 * A _start_ is the moment when the user's code begins: the middleware if there is one, or else the
 * handler. In a run that follows a wait for an idempotency claim, it is always the handler.
 */
export class Starts implements Rule {
  readonly #world: World;
  /** Recent start times per limit, split by worker unless it is shared, and by tenant if keyed. */
  readonly #startTimes: Map<string, number[]> = new Map();
  /** For each delivery whose run has not been counted yet, the point that counts as its start. */
  readonly #pendingStarts: Map<DeliveryRecord, "userCode" | "handler"> = new Map();
  readonly #deliveries: DeliveryRecord[] = [];
  /**
   * Counts the duplicates that waited for a claim and then got no start at the handler. Such a
   * duplicate requests a grant before its next run, and that run may not reach the handler.
   */
  #refusedAtHandler = 0;
  /** How many messages a fair queue deferred while a slow store may have been granting a start. */
  #deferredWhileSlow = 0;
  #grantCount = 0;
  /** The grants that a worker may discard, because their answer may count as late. */
  #lateGrants = 0;
  #handlerRuns = 0;
  /** Each pause may keep a worker from using the grants that it was waiting for. */
  #pauseCount = 0;

  constructor(world: World) {
    this.#world = world;
  }

  runBegins(taken: DeliveryRecord, metClaim: boolean): void {
    if (!metClaim && this.#pendingStarts.get(taken) === "handler") this.#refusedAtHandler++;
    this.#pendingStarts.set(taken, metClaim ? "handler" : "userCode");
  }

  middlewareBegins(taken: DeliveryRecord): void {
    if (this.#pendingStarts.get(taken) !== "userCode") return;
    this.#pendingStarts.delete(taken);
    this.#recordStart(taken);
  }

  handlerBegins(taken: DeliveryRecord): void {
    this.#handlerRuns++;
    if (this.#pendingStarts.delete(taken)) this.#recordStart(taken);
    if (this.#world.has("shared limit") && this.#handlerRuns > this.#grantCount) {
      this.#world.reportViolation("2 a start has a grant", String(taken.work));
    }
  }

  #recordStart({ client, work }: DeliveryRecord): void {
    const { settings, time: { nowMs } } = this.#world;
    for (const limit of settings.limits) {
      const key = [limit.isShared ? "" : client.name, limit.name, limit.isKeyed ? work.tenant : ""]
        .join(" ").trim();
      const sinceMs = nowMs - limit.perMs + this.#maxLagMs(limit);
      const times = [...this.#startTimes.get(key) ?? [], nowMs].filter((atMs) => atMs > sinceMs);
      this.#startTimes.set(key, times);
      if (times.length <= limit.max) continue;
      this.#world.reportViolation(
        "2 starts keep to their limit",
        `${key}: ${times.length} of ${limit.max}`,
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
    this.#grantCount += count;
  }

  grantAnswered(count: number, roundTripMs: number): void {
    if (roundTripMs > MIN_LATENESS_MS) this.#lateGrants += count;
  }

  delivered(taken: DeliveryRecord): void {
    this.#deliveries.push(taken);
  }

  event(_client: Client, event: BabelQueueEvent): void {
    const isKeyPause = event.type === "deferred" && event.error instanceof Error &&
      event.error.name === "RateLimitError";
    if (event.type === "paused" || isKeyPause) this.#pauseCount++;
    const isSlow = this.#world.isFair && this.#world.stores.outageOf("limits")?.how === "slow";
    if (isSlow && event.type === "deferred") this.#deferredWhileSlow++;
  }

  checkAtEnd(): void {
    const { settings: { limits, concurrency, batchSize }, workers, stores } = this.#world;
    // Check only a single, shared limit, because a second limit may refuse what the first granted.
    if (limits.length !== 1 || !limits[0]!.isShared) return;
    const hasOutage = stores.hasFailed("companion") || stores.hasFailed("claims");
    // A possible duplicate, or any delivery if a store failed, may get one grant and then not run.
    const wastefulDeliveries =
      this.#deliveries.filter(({ work }) => work.mayBeSkipped || hasOutage).length;
    // A worker may waste a round of grants at a pause, at exit, and before it sees a cancellation.
    const wastedRounds = this.#pauseCount + workers.length * (this.#world.has("cancel") ? 2 : 1);
    const maxUnusedGrants = wastefulDeliveries + this.#refusedAtHandler + this.#deferredWhileSlow +
      this.#lateGrants + wastedRounds * concurrency * batchSize;
    const unusedGrants = this.#grantCount - this.#handlerRuns;
    if (unusedGrants <= maxUnusedGrants) return;
    this.#world.reportViolation(
      "2 only a handler pays",
      `${unusedGrants} grants had no handler, ${maxUnusedGrants} are excused`,
    );
  }
}

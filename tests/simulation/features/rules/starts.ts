/**
 * Rule 2: no period has more starts than its limit allows, and no start is paid for a handler that does not run,
 * apart from duplicates. Only a store shows what was paid; without one, waste breaks rule 4.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { Taken } from "../broker.ts";
import type { Client } from "../client.ts";
import type { Limit, Rule, World } from "../world.ts";

/** A start follows its grant by at most so many ways to a healthy store. */
const WAYS = 12;

/**
 * A start is the moment at which the user's code begins: the middleware, or else the handler. In a run that follows a
 * wait for a claim, it is the handler.
 */
export class Starts implements Rule {
  readonly #world: World;
  /** The times of the starts, by the name under which they count. */
  readonly #times: Map<string, number[]> = new Map();
  /** The deliveries whose present run has not counted yet. */
  readonly #countsAt: Map<Taken, "userCode" | "handler"> = new Map();
  readonly #deliveries: Taken[] = [];
  /** The duplicates that got no start after a wait for a claim, and so have asked before their next run. */
  #refusedAtHandler = 0;
  /** The messages of a backlog that were requeued while a slow store may have been granting their start. */
  #deferredWhileSlow = 0;
  #grants = 0;
  #handlers = 0;
  /** The number of times that a worker could not use the grants which it was waiting for. */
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
    this.#start(taken);
  }

  handlerBegins(taken: Taken): void {
    this.#handlers++;
    if (this.#countsAt.delete(taken)) this.#start(taken);
    if (this.#world.has("shared limit") && this.#handlers > this.#grants) {
      this.#world.broken("2 a start has a grant", String(taken.work));
    }
  }

  #start({ client, work }: Taken): void {
    const { settings, time: { nowMs } } = this.#world;
    for (const limit of settings.limits) {
      const name = [limit.isShared ? "" : client.name, limit.name, limit.isKeyed ? work.tenant : ""]
        .join(" ").trim();
      const sinceMs = nowMs - limit.perMs + this.#lateMs(limit);
      const times = [...this.#times.get(name) ?? [], nowMs].filter((atMs) => atMs > sinceMs);
      this.#times.set(name, times);
      if (times.length <= limit.max) continue;
      this.#world.broken(
        "2 starts keep to their limit",
        `${name}: ${times.length} of ${limit.max}`,
      );
    }
  }

  /** A limit with a store is exact in its grants. */
  #lateMs({ isShared, perMs }: Limit): number {
    const { outages, latencyMs } = this.#world.stores;
    if (!isShared) return 0;
    return outages.some(({ how }) => how === "slow") ? perMs : WAYS * latencyMs;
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
    // Each of these may pay once before it learns that it must wait, or need not run.
    const mayPayOnce = this.#deliveries.filter(({ work }) => work.mayBeSkipped || hasOutage).length;
    // A worker loses one round of grants at its end, and one until it has met a cancelled job.
    const rounds = this.#interruptions + workers.length * (this.#world.has("cancel") ? 2 : 1);
    const allowed = mayPayOnce + this.#refusedAtHandler + this.#deferredWhileSlow +
      rounds * concurrency * batchSize;
    const unused = this.#grants - this.#handlers;
    if (unused <= allowed) return;
    this.#world.broken(
      "2 only a handler pays",
      `${unused} grants had no handler, ${allowed} are excused`,
    );
  }
}

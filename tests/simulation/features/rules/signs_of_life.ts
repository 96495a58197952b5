/**
 * Rule 9: a busy worker does not report a stall while one of its jobs keeps reporting progress.
 *
 * @module
 */

import type { BabelQueueEvent } from "@bq/core";
import type { DeliveryRecord } from "../broker.ts";
import type { Client } from "../client.ts";
import type { Rule, World } from "../world.ts";

/** The workers' `stallAfterMs` when long jobs report progress. Those jobs run for longer. */
export const STALL_AFTER_MS = 10_000;

export class SignsOfLife implements Rule {
  readonly #world: World;
  readonly #lastProgressAtMs: Map<DeliveryRecord, number> = new Map();

  constructor(world: World) {
    this.#world = world;
  }

  progressed(taken: DeliveryRecord): void {
    this.#lastProgressAtMs.set(taken, this.#world.time.nowMs);
  }

  event(client: Client, event: BabelQueueEvent): void {
    if (event.type !== "stalled" || event.reason !== "handlersBusy") return;
    const world = this.#world;
    world.log.seen.add("stall behind silent handlers");
    for (const taken of client.held.values()) {
      const lastProgressMs = this.#lastProgressAtMs.get(taken) ?? -Infinity;
      if (!taken.isRunning || world.time.nowMs - lastProgressMs >= STALL_AFTER_MS) continue;
      world.reportViolation("9 progress is a sign of life", `${client.name} runs ${taken.work}`);
    }
  }
}

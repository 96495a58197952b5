/**
 * Rule 14: the queues in `priority` together never have more handler calls in a worker than its
 * `concurrency`. A batch counts once, and an aborted handler counts until it returns.
 * `progress.ts` checks that the order leaves no slot idle for long.
 *
 * @module
 */

import type { Client } from "../client.ts";
import type { Rule, World } from "../world.ts";

export class Slots implements Rule {
  readonly #world: World;

  constructor(world: World) {
    this.#world = world;
  }

  callBegins({ name, calls, held }: Client): void {
    const { settings: { priority, concurrency }, log } = this.#world;
    if (priority === undefined || calls.size < concurrency) return;
    const running = [...held.values()].filter(({ isRunning }) => isRunning);
    if (new Set(running.map(({ work }) => work.queue)).size > 1) {
      log.seen.add("several queues fill the slots");
    }
    if (calls.size === concurrency) return;
    this.#world.reportViolation(
      "14 queues share their slots",
      `${name}: ${calls.size} calls of ${concurrency}`,
    );
  }
}

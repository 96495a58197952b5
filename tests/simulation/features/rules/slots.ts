/**
 * Rule 14: the queues in `priority` together never have more handler calls in a worker than its
 * `concurrency`, nor more for one tenant than its `perKey`. A batch counts once, and an aborted handler counts until it returns.
 * `progress.ts` checks that the order leaves no slot idle for long.
 *
 * @module
 */

import type { Client } from "../client.ts";
import type { HandlerCall, Rule, World } from "../world.ts";

export class Slots implements Rule {
  readonly #world: World;

  constructor(world: World) {
    this.#world = world;
  }

  callBegins({ name, calls, held }: Client, { tenants }: HandlerCall): void {
    const { settings: { priority, concurrency, perKey }, log } = this.#world;
    if (priority === undefined) return;
    for (const tenant of tenants) {
      const { length } = [...calls].filter((call) => call.tenants.has(tenant));
      if (length <= (perKey?.perKey ?? Infinity)) continue;
      this.#world.reportViolation(
        "14 queues share perKey",
        `${name}: ${length} calls of ${tenant}`,
      );
    }
    if (calls.size < concurrency) return;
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

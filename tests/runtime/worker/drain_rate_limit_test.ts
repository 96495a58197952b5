/**
 * Tests when `drain()` ends a worker on a fake clock (`endIfWaiting` in `runtime/worker/worker.ts`).
 *
 * A rate-limited message would wait for ever, so the worker ends, but only after its other work.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { drain } from "@bq/core/testing";
import { systemClock } from "../../../core/clock.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** `drain()` tries to end the worker in every turn of the event loop. Five turns are a margin. */
async function passEventLoopTurns(): Promise<void> {
  for (let turn = 0; turn < 5; turn++) await systemClock.sleep(0);
}

for (const slowStep of ["handler", "receive", "acknowledgement"]) {
  test(`drain() handles the other keys while one is rate-limited, despite a slow ${slowStep}`, () =>
    withClient({
      concurrency: 1,
      rateLimit: { max: 1, perMs: 1_000, key: ({ data }) => String(data.tenant) },
    }, async ({ bq, transport }) => {
      const subscribe = transport.subscribe.bind(transport);
      transport.subscribe = async (...args) => {
        const subscription = await subscribe(...args);
        const receive = subscription.receive.bind(subscription);
        const settle = subscription.settle.bind(subscription);
        subscription.receive = async (_max, waitMs) => {
          if (slowStep === "receive") await passEventLoopTurns();
          return await receive(1, waitMs);
        };
        if (slowStep === "acknowledgement") {
          subscription.settle = (batch) =>
            settle(batch).map((result) => result.finally(passEventLoopTurns));
        }
        return subscription;
      };
      const handled: unknown[] = [];
      bq.handle(URN, async (data) => {
        if (slowStep === "handler") await passEventLoopTurns();
        handled.push(data.tenant);
      });
      for (const tenant of ["a", "a", "b", "c", "d", "e"]) await bq.publish(URN, { tenant });

      await drain(bq);
      assert.deepEqual(handled, ["a", "b", "c", "d", "e"]);
    }));
}

/**
 * Tests how long a shutdown waits for a call that hangs (`runtime/worker/`,
 * `runtime/publish/publisher.ts` and `features/companion/`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { FakeClock } from "@bq/core/testing";
import { defineCompanion } from "../../../features/companion/companion.ts";
import { MemoryCompanionStore } from "../../../features/companion/store/memory_store.ts";
import { advanceUntilSettled, latch, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

function hang(): Promise<never> {
  return new Promise(() => {});
}

/** Advances the clock until `work` resolves, and returns the exact time that it took. */
function measureMs(work: Promise<unknown>, clock: FakeClock): Promise<number> {
  const startMs = clock.elapsed();
  return advanceUntilSettled(work.then(() => clock.elapsed() - startMs), clock);
}

// A handler gets all but the time for cleanup, which is a tenth of the timeout, up to 1 s.
// A publish gets half of a handler's time, up to 5 s.
const TIMEOUTS = [
  { shutdownTimeoutMs: 4_000, publishWaitMs: 1_800, handlerWaitMs: 3_600 },
  { shutdownTimeoutMs: 20_000, publishWaitMs: 5_000, handlerWaitMs: 19_000 },
];

for (const { shutdownTimeoutMs, publishWaitMs, handlerWaitMs } of TIMEOUTS) {
  test(`close() gives a pending publish ${publishWaitMs} ms of a ${shutdownTimeoutMs} ms shutdown`, () =>
    withClient({ shutdownTimeoutMs }, async ({ bq, clock, transport }) => {
      transport.publish = hang;
      const rejection = assert.rejects(bq.publish(URN, {}));
      await clock.advance(0);

      assert.equal(await measureMs(bq.close(), clock), publishWaitMs);
      await advanceUntilSettled(rejection, clock);
    }));

  test(`close() aborts a handler after ${handlerWaitMs} ms of a ${shutdownTimeoutMs} ms shutdown`, () =>
    withClient({ shutdownTimeoutMs }, async ({ bq, clock }) => {
      const aborted = latch();
      bq.handle(URN, (_, { signal }) => {
        signal.addEventListener("abort", aborted.open);
        return aborted.opened;
      });
      await bq.publish(URN, {});
      void bq.run();
      await clock.advance(0);

      void bq.close();
      assert.equal(await measureMs(aborted.opened, clock), handlerWaitMs);
    }));
}

test("consume() waits 1 s for a subscription whose close() hangs", () =>
  withClient({}, async ({ bq, clock, transport }) => {
    const subscribe = transport.subscribe.bind(transport);
    transport.subscribe = async (...args) => {
      const subscription = await subscribe(...args);
      const close = subscription.close.bind(subscription);
      subscription.close = (options) => {
        subscription.close = close;
        return close(options).then(hang);
      };
      return subscription;
    };
    bq.handle(URN, () => {});

    assert.equal(await measureMs(bq.consume({ waitMs: 0 }), clock), 1_000);
  }));

test("a stopping worker waits until shutdownTimeoutMs for its last report to the companion", () => {
  const store = new MemoryCompanionStore();
  // The timeout is shorter than the 5 s after which the call to the store would be aborted anyway.
  const options = { companion: defineCompanion(store), shutdownTimeoutMs: 3_000 };
  return withClient(options, async ({ bq, clock }) => {
    bq.handle(URN, () => {});
    const stop = new AbortController();
    const running = bq.run({ signal: stop.signal });
    await clock.advance(0);

    store.report = hang;
    stop.abort();
    assert.equal(await measureMs(running, clock), 3_000);
  });
});

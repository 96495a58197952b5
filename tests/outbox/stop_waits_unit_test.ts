/**
 * Tests how long a stopping relay waits for its store (`outbox/relay.ts`, `outbox/relay_stop.ts`).
 *
 * A relay _marks_ each row that it has published. An unmarked row is published again later.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { advanceUntilSettled, latch, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

test("a stopping relay pauses before it retries its last mark, and so outlasts a 60 ms outage", () =>
  withClient({}, async ({ bq, clock, transport }) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, URN, {});
    const outageEndsAtMs = clock.elapsed() + 60;
    const markPublished = store.markPublished.bind(store);
    const stop = new AbortController();
    store.markPublished = (ids) => {
      stop.abort();
      const isDown = clock.elapsed() < outageEndsAtMs;
      return isDown ? Promise.reject(new Error("the store is down")) : markPublished(ids);
    };

    await advanceUntilSettled(new OutboxRelay(bq, store).run({ signal: stop.signal }), clock);
    assert.equal(store.pendingCount(), 0);
    assert.equal((await transport.size("shop")).ready, 1);
  }));

test("a forced stop waits 2 s for a mark that hangs", () =>
  withClient({}, async ({ bq, clock }) => {
    const store = new InMemoryOutboxStore();
    await new Outbox(bq, store).publish(null, URN, {});
    store.markPublished = () => latch().opened;
    const force = new AbortController();
    const running = new OutboxRelay(bq, store).run({ forceSignal: force.signal });
    await clock.advance(0);

    const startMs = clock.elapsed();
    force.abort();
    const waitedMs = await advanceUntilSettled(
      running.then(() => clock.elapsed() - startMs),
      clock,
    );
    assert.equal(waitedMs, 2_000);
  }));

/**
 * Tests that a worker is the same after a pause or an outage as before it: its handlers keep their
 * async context (`runtime/worker/worker.ts`), and it prefetches again (`runtime/flow/prefetch.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { DependencyError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { REDIS } from "../traits/brokers.ts";
import { withBroker } from "../traits/fixture.ts";

test("after a request calls resume(), handlers run in the context that called run()", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, start }) => {
    const user = new AsyncLocalStorage<string>();
    const usersSeen: unknown[] = [];
    await user.run("worker", () => start(() => usersSeen.push(user.getStore())));
    user.run("admin", () => bq.pause());
    await clock.advance(1_000);
    broker.put(2);

    user.run("admin", () => bq.resume());
    await clock.advance(1_000);

    assert.deepEqual(usersSeen, ["worker", "worker"]);
  }));

test("a fixed prefetch is off during a dependency's outage, and returns after it", () =>
  withBroker(REDIS, { prefetch: 50 }, async ({ bq, broker, clock, start }) => {
    let isDown = true;
    broker.put(10);
    await start(() => {
      if (isDown) throw new DependencyError("the database is restarting");
    });
    // The window has shrunk to the ten messages that the worker already has.
    assert.equal(bq.health().queues[0]!.window, 10);

    isDown = false;
    await clock.advance(60_000);

    assert.equal(bq.health().queues[0]!.window, 50);
  }));

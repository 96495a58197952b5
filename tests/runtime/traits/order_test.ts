/**
 * Tests that the worker keeps the order of a key or partition, or reports that it cannot
 * (`runtime/flow/order.ts`, `runtime/worker/delivery_manager.ts`, `runtime/api/flow_options.ts`).
 *
 * `ONE_KEY` gives all messages the same key, with `perKey: 1`. `keyed("aa")` is two messages with
 * the key "a". Messages are numbered from 0.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, DependencyError, memory } from "@bq/core";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA, SQS } from "./brokers.ts";
import { keyed, ONE_KEY, withBroker } from "./fixture.ts";

test("SQS: on a standard queue, the worker warns that a retry breaks its key's order", () =>
  withBroker(SQS, { concurrency: ONE_KEY }, async ({ broker, start, warnings }) => {
    broker.put(1);
    await start(() => Promise.reject(new Error("no")));
    assert.deepEqual(warnings(), ["promiseLimited"]);
  }));

test("the constructor rejects concurrency.fair on a broker that orders messages by key", () => {
  const capabilities = { ...memory().capabilities, order: "key" as const };
  const concurrency = { max: 2, fair: true, key: () => "one" };
  assert.throws(
    () =>
      new BabelQueue(Object.assign(memory(), { capabilities }), { companion: true, concurrency }),
    /delivers messages in order/,
  );
});

test("Kafka: a late batch item does not overtake an earlier record that waits for a dependency", () =>
  withBroker(KAFKA, {}, async ({ bq, broker, clock, start }) => {
    const calls: unknown[][] = [];
    bq.use(async (ctx, next) => {
      // A batch waits 1 s for an item that is still in a plugin, so record 1 misses the first call.
      if (calls.length === 0 && (ctx.data as { n: number }).n === 1) await clock.sleep(1_010);
      await next();
    });
    bq.handleBatch(URN, (items) => {
      calls.push(items.map(({ data }) => data.n));
      if (calls.length === 1) throw new DependencyError("the database is down");
    }, { maxSize: 2 });
    broker.put(keyed("aa"));
    await start();
    await clock.advance(10_000);
    assert.deepEqual(calls, [[0], [0, 1]]);
  }));

test("SQS: the worker reports a message that is lost while it waits for its key", () =>
  withBroker(SQS, { concurrency: ONE_KEY }, async ({ broker, clock, seen, start }) => {
    broker.put(2);
    await start(() => clock.sleep(100));
    broker.lose(1);
    assert.equal(seen.of("leaseLost").length, 1);
  }));

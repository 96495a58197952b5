/**
 * The order of a key or a partition holds, or the worker says that it does not.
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

test("SQS: on a standard queue, the worker warns that a retry leaves the order of its key", () =>
  withBroker(SQS, { concurrency: ONE_KEY }, async ({ broker, start, warnings }) => {
    broker.put(1);
    await start(() => Promise.reject(new Error("no")));
    assert.deepEqual(warnings(), ["promiseLimited"]);
  }));

test("a broker that keeps the order of keys refuses a fair queue", () => {
  const capabilities = { ...memory().capabilities, order: "key" as const };
  const concurrency = { max: 2, fair: true, key: () => "one" };
  assert.throws(
    () =>
      new BabelQueue(Object.assign(memory(), { capabilities }), { companion: true, concurrency }),
    /delivers messages in order/,
  );
});

test("Kafka: a late item of a batch does not pass an earlier record that waits for a dependency", () =>
  withBroker(KAFKA, {}, async ({ bq, broker, clock, start }) => {
    const calls: unknown[][] = [];
    bq.use(async (ctx, next) => {
      // The call waits a second for an item that is still in a plugin.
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

/**
 * Tests the example transport in `examples/transport_skeleton/` against an in-memory broker. Runs
 * the transport suite, then checks behaviour that the suite cannot require of every broker.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { recorder, testTransport } from "@bq/core/testing";
import { skeleton } from "../../../examples/transport_skeleton/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { SkeletonBroker } from "../../fixtures/skeleton_broker.ts";

testTransport(
  test,
  "skeleton",
  () => {
    const broker = new SkeletonBroker();
    let queues = 0;
    return {
      transport: () => skeleton({ client: broker }),
      queue: () => `queue-${queues++}`,
      restartBroker: () => Promise.resolve(broker.restart()),
      failWrites: (on) => {
        broker.isFull = (queue) => on && queue.endsWith(".dlq");
      },
      close: () => assert.equal(broker.sessions, 0, "sessions are open after close()"),
    };
  },
  { restartBroker: true, failWrites: true, clockMs: 20, quietMs: 20 },
);

test("skeleton: an invalid option throws an error that names it", () => {
  assert.throws(() => skeleton({} as never), /Cannot set option 'client' to undefined/);
  assert.throws(() => skeleton({ client: {} } as never), { code: "invalid_option" });
  const client = new SkeletonBroker();
  assert.throws(() => skeleton({ client, connectTimeoutMs: 0 }), /'connectTimeoutMs' to 0/);
});

test("skeleton: connect() rejects with a fatal error if the broker refuses the login", async () => {
  const client = new SkeletonBroker();
  client.refusesLogins = true;
  const bq = new BabelQueue(skeleton({ client }));
  await assert.rejects(bq.connect(), { code: "connection", fatal: true });
  await bq.close();
});

test("skeleton: publish() rejects with publish_failed if the queue is full", async () => {
  const client = new SkeletonBroker();
  client.isFull = () => true;
  const bq = new BabelQueue(skeleton({ client }));
  await assert.rejects(bq.publish("urn:babel:orders:created", {}), { code: "publish_failed" });
  await bq.close();
});

test("skeleton: a broker restart aborts the handler, and the message is redelivered", async () => {
  const client = new SkeletonBroker();
  const seen = recorder();
  const bq = new BabelQueue(skeleton({ client }), { deadLetter: true, onEvent: seen });
  const abortedPerDelivery: boolean[] = [];
  bq.handle("urn:babel:orders:created", (_, ctx) => {
    if (abortedPerDelivery.length === 0) client.restart();
    abortedPerDelivery.push(ctx.signal.aborted);
  });
  await bq.publish("urn:babel:orders:created", {});
  const stopping = new AbortController();
  const running = bq.run({ signal: stopping.signal });
  await seen.waitFor("handled");
  stopping.abort();
  await running;
  await bq.close();
  assert.deepEqual(abortedPerDelivery, [true, false]);
  assert.equal(seen.of("leaseLost").length, 1);
  assert.equal(client.sessions, 0);
});

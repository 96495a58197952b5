/**
 * Connections that a proxy cuts, stalls and leaves half-open. Contract: P20.
 *
 * @module
 */

import { BabelQueue, PublishUncertainError } from "@bq/core";
import { fakeClock, settleOne } from "@bq/core/testing";
import { pulsar } from "@bq/pulsar";
import assert from "node:assert/strict";
import { proxyTest } from "../../../fixtures/chaos/fixture.ts";
import { URN } from "../../../fixtures/chaos/plan.ts";
import { pulsarFixture } from "../scenario.ts";
import {
  cutOverAndOver,
  socketTests,
  stalledSnapshotTest,
} from "../../../fixtures/chaos/socket_suite.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { snapshotOf } from "../../../fixtures/queue_fixture.ts";
import { openTransport } from "../harness.ts";
import { backlog } from "../peer.ts";
import { broker, ignore } from "../shared_broker.ts";

const fixture = pulsarFixture(ignore, broker);

proxyTest(
  fixture,
  "a worker whose connection was cut, over and over, loses nothing",
  (scenario, proxy) => cutOverAndOver(scenario, 100, () => proxy.cut()),
);

proxyTest(
  fixture,
  "a cut is one lost lease for a busy key, and none for the messages behind it",
  async ({ url, queue }, proxy) => {
    const events: string[] = [];
    const worker = new BabelQueue(pulsar({ url, subscriptionType: "KeyShared" }), {
      queue,
      concurrency: 2,
      onEvent: ({ type }) => void events.push(type),
    });
    const busy = Promise.withResolvers<void>();
    const handled: unknown[] = [];
    worker.handle(URN, async ({ n }, { signal }) => {
      await busy.promise;
      if (!signal.aborted) handled.push(n);
    });
    const run = worker.run();
    for (const n of [1, 2, 3]) await worker.publish(URN, { n }, { key: "a" });
    await eventually(() => worker.health().queues[0]?.inFlight === 3);
    proxy.cut();
    await eventually(() => events.includes("leaseLost"));
    busy.resolve();
    await eventually(() => handled.length === 3);
    await worker.close();
    await run;
    assert.deepEqual(handled, [1, 2, 3]);
    assert.equal(events.filter((type) => type === "leaseLost").length, 1);
  },
);

socketTests(fixture, {
  cut: "an idle worker whose connections were cut",
  stalled: "its connections were stalled",
  broker: "broker",
});

proxyTest(
  fixture,
  "half-open connections are replaced",
  async (scenario, proxy) => {
    const gone = Promise.withResolvers<void>();
    const worker = new BabelQueue(pulsar({ url: scenario.url, keepAliveMs: 2_000 }), {
      queue: scenario.queue,
      onEvent: ({ type }) => type === "disconnected" && gone.resolve(),
    });
    const handled: number[] = [];
    worker.handle(URN, ({ n }) => {
      handled.push(Number(n));
    });
    const run = worker.run();
    await worker.publish(URN, { n: 1 });
    await eventually(() => handled.length === 1);
    proxy.stall();
    proxy.resumeNew();
    await gone.promise;
    await eventually(() => worker.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await eventually(() => handled.includes(2));
    await worker.close();
    await run;
  },
);

proxyTest(
  fixture,
  "a publish without an answer is uncertain, and is stored once",
  async (scenario, proxy) => {
    // The check for a subscription goes past the proxy, so that the cut meets the publish.
    const { adminUrl } = broker();
    const client = new BabelQueue(pulsar({ url: scenario.url, adminUrl, keepAliveMs: 2_000 }), {
      queue: scenario.queue,
      onEvent: () => {},
    });
    let stored = 0;
    for (const how of ["cut", "silence"] as const) {
      // This opens the producer, so that the proxy cuts a confirmation and not the handshake.
      await client.publish(URN, { n: 0 });
      stored += 2;
      const cut = how === "cut" ? proxy.cutAnswer() : Promise.resolve(proxy.delay(0, 60_000));
      await assert.rejects(
        client.publish(URN, { n: 1 }, { timeoutMs: 600_000 }),
        (error: unknown) => error instanceof PublishUncertainError,
      );
      await cut;
      proxy.delay(0, 0);
      // The broker has it; the publisher may not say that it failed, nor send it again.
      await eventually(async () => assert.equal(await scenario.size(), stored));
    }
    await eventually(() => client.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await client.close();
  },
);

proxyTest(
  fixture,
  "a full window on a half-open socket is uncertain, and the rest uses a new socket",
  async (scenario, proxy) => {
    const transport = await openTransport({ url: scenario.url, keepAliveMs: 2_000 });
    const message = { body: new Uint8Array(1) };
    await transport.publish(scenario.queue, [message]);
    proxy.stall();
    proxy.resumeNew();
    const outcomes = await transport.publish(scenario.queue, Array(510).fill(message));
    await transport.close();
    assert.deepEqual(outcomes.map(({ status }) => status), [
      ...Array(500).fill("uncertain"),
      ...Array(10).fill("confirmed"),
    ]);
  },
);

stalledSnapshotTest(fixture, 3_000);

proxyTest(fixture, "a snapshot waits for a message on a slow socket", async (scenario, proxy) => {
  // The HTTP interface answers at once, and counts the message as delivered.
  const transport = await openTransport({ url: scenario.url, adminUrl: broker().adminUrl });
  await transport.publish(scenario.queue, [{ body: new Uint8Array(1) }]);
  const subscription = await snapshotOf(transport, scenario.queue);
  proxy.delay(0, 3_000);
  const deliveries = await subscription.receive(1, 60_000);
  proxy.delay(0, 0);
  await transport.close();
  assert.equal(deliveries.length, 1);
});

for (
  const { title, acknowledges, silentMs, waits } of [
    {
      title: "a close waits for a broker that pauses before it has read an acknowledgement",
      acknowledges: true,
      silentMs: 10_000,
      waits: true,
    },
    {
      title: "a close gives up on an acknowledgement after keepAliveMs",
      acknowledges: true,
      silentMs: 16_000,
      waits: false,
    },
    {
      title: "a close without an acknowledgement does not wait for a silent broker",
      acknowledges: false,
      silentMs: 2_000,
      waits: false,
    },
  ]
) {
  proxyTest(fixture, title, async ({ url, queue }, proxy) => {
    const clock = fakeClock();
    const transport = await openTransport({ url, adminUrl: broker().adminUrl }, { clock });
    try {
      const receiving = new AbortController().signal;
      const subscription = await transport.subscribe(queue, { prefetch: 2, receiving, lost() {} });
      await transport.publish(queue, [{ body: new Uint8Array(1) }]);
      const [delivery] = await subscription.receive(1, 60_000);
      proxy.stall();
      if (acknowledges) await settleOne(subscription, delivery!, { kind: "ack" });
      let isClosed = false;
      const closing = subscription.close().then(() => isClosed = true);
      await clock.advance(silentMs);
      assert.equal(isClosed, !waits);
      proxy.resume();
      if (waits) await eventually(async () => assert.equal(await backlog(broker(), queue), 0));
      await clock.advance(10_000);
      await closing;
    } finally {
      await transport.close({ signal: AbortSignal.abort() });
    }
  });
}

/**
 * Tests network faults between the transport and the broker (`connection.ts`, `publisher.ts` and
 * `clients/websocket.ts` in `transports/pulsar`).
 *
 * A proxy _cuts_ a connection by closing it, or _stalls_ it by forwarding nothing. A _half-open_
 * connection stays stalled while new ones work. The broker redelivers the unacknowledged messages
 * of a lost consumer (P20). A _snapshot_ subscription receives only as many messages as were ready
 * when it began.
 *
 * @module
 */

import { BabelQueue, PublishUncertainError } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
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
  "a worker loses nothing if its connection is cut repeatedly",
  (scenario, proxy) => cutOverAndOver(scenario, 100, () => proxy.cut()),
);

proxyTest(
  fixture,
  "a cut emits 'leaseLost' for a key's running message, but not for its waiting messages",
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
  "a worker reports half-open connections as a disconnect, and replaces them",
  async (scenario, proxy) => {
    const disconnected = Promise.withResolvers<void>();
    const worker = new BabelQueue(pulsar({ url: scenario.url, keepAliveMs: 2_000 }), {
      queue: scenario.queue,
      onEvent: ({ type }) => type === "disconnected" && disconnected.resolve(),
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
    await disconnected.promise;
    await eventually(() => worker.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await eventually(() => handled.includes(2));
    await worker.close();
    await run;
  },
);

proxyTest(
  fixture,
  "a publish whose confirmation never arrives is uncertain, and its message is stored once",
  async (scenario, proxy) => {
    // The subscription check bypasses the proxy, so that the cut hits the publish.
    const { adminUrl } = broker();
    const client = new BabelQueue(pulsar({ url: scenario.url, adminUrl, keepAliveMs: 2_000 }), {
      queue: scenario.queue,
      onEvent: () => {},
    });
    let expectedSize = 0;
    for (const fault of ["cut", "silence"] as const) {
      // This opens the producer, so that the proxy cuts a confirmation and not the handshake.
      await client.publish(URN, { n: 0 });
      // Each round stores the message above and the uncertain message below.
      expectedSize += 2;
      const cut = fault === "cut" ? proxy.cutAnswer() : Promise.resolve(proxy.delay(0, 60_000));
      await assert.rejects(
        client.publish(URN, { n: 1 }, { timeoutMs: 600_000 }),
        PublishUncertainError,
        `the publish must be uncertain after a ${fault}`,
      );
      await cut;
      proxy.delay(0, 0);
      // The broker has the message, so the publisher must neither report a failure nor resend it.
      await eventually(async () => {
        const size = await scenario.size();
        assert.equal(size, expectedSize, `${size} messages after a ${fault}, not ${expectedSize}`);
      });
    }
    await eventually(() => client.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await client.close();
  },
);

proxyTest(
  fixture,
  "publishes in flight on a half-open socket are uncertain, and the rest are confirmed on a new socket",
  async (scenario, proxy) => {
    const transport = await openTransport({ url: scenario.url, keepAliveMs: 2_000 });
    const message = { body: new Uint8Array(1) };
    await transport.publish(scenario.queue, [message]);
    proxy.stall();
    proxy.resumeNew();
    const outcomes = await transport.publish(scenario.queue, Array(510).fill(message));
    await transport.close();
    // At most 500 messages are in flight, so the last 10 were never sent on the old socket.
    assert.deepEqual(outcomes.map(({ status }) => status), [
      ...Array(500).fill("uncertain"),
      ...Array(10).fill("confirmed"),
    ]);
  },
);

stalledSnapshotTest(fixture, 3_000);

proxyTest(fixture, "a snapshot waits for a message on a slow socket", async (scenario, proxy) => {
  // The admin API bypasses the proxy, so it immediately counts the message as delivered.
  const transport = await openTransport({ url: scenario.url, adminUrl: broker().adminUrl });
  await transport.publish(scenario.queue, [{ body: new Uint8Array(1) }]);
  const subscription = await snapshotOf(transport, scenario.queue);
  // The delay exceeds the 2 s after which a snapshot asks the admin API whether messages are left.
  proxy.delay(0, 3_000);
  const deliveries = await subscription.receive(1, 60_000);
  proxy.delay(0, 0);
  await transport.close();
  assert.equal(deliveries.length, 1);
});

// `close()` waits for the broker until `keepAliveMs` (15 s by default) after the last
// acknowledgement. Without an acknowledgement, it waits only 1 s.
const SILENT_CLOSES = [
  {
    title: "close() waits for a broker that pauses before it has read an acknowledgement",
    acknowledges: true,
    silentMs: 10_000,
    waits: true,
  },
  {
    title: "close() gives up on an acknowledgement after keepAliveMs",
    acknowledges: true,
    silentMs: 16_000,
    waits: false,
  },
  {
    title: "close() without an acknowledgement does not wait for a silent broker",
    acknowledges: false,
    silentMs: 2_000,
    waits: false,
  },
];

for (const { title, acknowledges, silentMs, waits } of SILENT_CLOSES) {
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

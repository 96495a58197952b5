/**
 * Tests the _native client_ (`transports/pulsar/clients/native.ts`) on the real npm addon
 * `pulsar-client`. `cases/programs.ts` starts this program on Node. It runs the transport suite,
 * the imported cases, and the tests below.
 *
 * Arguments: the addon's folder, the broker's binary URL and `--parent-broker`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { createRequire, registerHooks } from "node:module";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { after } from "node:test";
import { testTransport } from "@bq/core/testing";
import { pulsar, type PulsarClient } from "@bq/pulsar";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { snapshotOf } from "../../../fixtures/queue_fixture.ts";
import "../cases/contract.ts";
import "../cases/deleted_partitions.ts";
import "../cases/foreign_messages.ts";
import "../cases/key_shared_faults.ts";
import "../cases/prefetch.ts";
import "../cases/topic_policies.ts";
import "../cases/window.ts";
import { Fixture } from "../fixture.ts";
import { FEATURES, pulsarHarness } from "../harness.ts";
import { callAdminApi, topicPath } from "../peer.ts";
import { broker, it } from "../shared_broker.ts";

const [addon = "", serviceUrl] = process.argv.slice(2);
const { Client } = createRequire(import.meta.url)(addon);
const client = new Client({ serviceUrl });
Fixture.address = ({ adminUrl }) => ({ client, adminUrl });
after(() => client.close());
// The addon is not installed in this repository, so resolve its name to the given folder.
registerHooks({
  resolve: (name, context, next) =>
    next(name === "pulsar-client" ? pathToFileURL(`${addon}/index.js`).href : name, context),
});

// The addon prefetches one message, which the broker counts as in flight. So a test below
// replaces the suite's tests of `size()`.
const testExceptSize: typeof test = (name, ...rest) => {
  if (!name.includes("size() counts")) test(name, ...rest);
};

testTransport(testExceptSize, "pulsar-client", () => {
  // The addon retries a send that a topic policy refuses. So to make a write fail, this client
  // substitutes a message that exceeds the addon's own size limit.
  let failsDeadLetters = false;
  const faultyClient: PulsarClient = Object.create(client);
  faultyClient.createProducer = async (config) => {
    const producer = await client.createProducer(config);
    const fails = (): boolean => failsDeadLetters && config.topic.endsWith(".dlq");
    return {
      send: (message) => producer.send(fails() ? { data: Buffer.alloc(6_000_000) } : message),
      close: () => producer.close(),
    };
  };
  return {
    ...pulsarHarness(broker(), () => pulsar({ client: faultyClient, adminUrl: broker().adminUrl })),
    failWrites: (on) => {
      failsDeadLetters = on;
      return Promise.resolve();
    },
  };
}, { ...FEATURES, restartBroker: false });

it("the native and WebSocket clients send a key to the same partition", async (fixture) => {
  await callAdminApi(fixture.place, "PUT", `${topicPath(fixture.queue)}/partitions`, 3);
  const messages = [..."abcdefghijkl"].map((key) => ({ body: bytes(key), key }));
  const overWebSocket = await fixture.opened(pulsar(broker().url));
  await overWebSocket.publish(fixture.queue, messages);
  await (await fixture.transport()).publish(fixture.queue, messages);
  const firstPartition = await Array.fromAsync(overWebSocket.peek(`${fixture.queue}-partition-0`));
  // Four of the twelve keys hash to this partition, and each client has sent all four.
  assert.equal(firstPartition.length, 8);
  const sent = firstPartition.map(({ body, key }) => ({ body, key }));
  assert.deepEqual(sent.slice(4), sent.slice(0, 4));
});

it("without adminUrl, a large message is handled, an oversized publish fails, and size() is unsupported", async (fixture) => {
  const { bq } = fixture.client({}, pulsar({ client }));
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, { text: "x".repeat(1_000_000) });
  await eventually(async () => (await bq.consume({ maxMessages: 1 })).handled === 1);
  await assert.rejects(bq.publish(SAMPLE_URN, { text: "x".repeat(6_000_000) }), {
    code: "publish_failed",
  });
  await assert.rejects(bq.size(fixture.queue), { code: "unsupported" });
});

it("a pulsar:// URL loads the addon, and the transport closes its client", async (fixture) => {
  const { bq } = fixture.client({}, pulsar({ url: serviceUrl!, adminUrl: broker().adminUrl }));
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.size(fixture.queue)).ready, 1);
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);

  // The transport has created its own client, so observe `close()` through the prototype.
  const { close } = Client.prototype;
  const closed: unknown[] = [];
  Client.prototype.close = function (): unknown {
    closed.push(this);
    return close.call(this);
  };
  await bq.close().finally(() => Client.prototype.close = close);
  assert.equal(closed.length, 1);
  await fixture.holds(fixture.queue, 0);
});

it("size() reports the prefetched message as in flight", async (fixture) => {
  const transport = await fixture.transport({ receiverQueueSize: 1 });
  await transport.publish(
    fixture.queue,
    [0, 0, 0, 600_000].map((delayMs) => ({ body: bytes("x"), delayMs })),
  );
  await (await fixture.subscribe(transport)).receive(1, 30_000);
  // Of the three undelayed messages, one is delivered and one is in the receiver queue.
  await eventually(async () =>
    assert.deepEqual(await transport.size(fixture.queue), { ready: 1, delayed: 1, inFlight: 2 })
  );
});

it("a snapshot subscription finishes with a warning if a message that the broker has sent never arrives", async (fixture) => {
  const stalledClient: PulsarClient = Object.create(client);
  stalledClient.subscribe = async (config) => {
    const consumer = await client.subscribe(config);
    const receive = () => new Promise(() => {});
    return new Proxy(consumer, {
      get: (_, name) => name === "receive" ? receive : consumer[name]?.bind(consumer),
    });
  };
  await fixture.createSubscription();
  await fixture.send("{}");
  const warnings: string[] = [];
  const transport = await fixture.transport({ client: stalledClient }, {
    emit: (event) => {
      if (event.type === "warning") warnings.push(event.message);
    },
  });
  const subscription = await snapshotOf(transport, fixture.queue);
  assert.deepEqual(await subscription.receive(1, 3_600_000), []);
  assert.match(warnings.join(), /this run missed 1 of the messages/);
});

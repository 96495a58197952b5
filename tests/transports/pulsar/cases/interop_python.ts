/**
 * Tests that `transports/pulsar` can share a subscription with the _peer_, which is the Python SDK.
 * We connect over WebSocket, and the peer uses its native client.
 *
 * `pythonTests` registers the tests that all brokers share. An _exchange_ gives one test its queue
 * and access to both sides.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { RunningPulsar } from "../../../fixtures/brokers/mod.ts";
import { DATA, TRACE, URN } from "../../../fixtures/interop/messages.ts";
import type { Peer } from "../../../fixtures/interop/peer.ts";
import { absentPython } from "../../../fixtures/interop/python.ts";
import {
  type Exchange,
  peerFails,
  pythonTests,
  wePublish,
  weWork,
} from "../../../fixtures/interop/python_suite.ts";
import { type Fixture, withFixture } from "../fixture.ts";
import { backlog, callAdminApi, nativeText, takeFrames, topicPath } from "../peer.ts";
import { broker, ignore } from "../shared_broker.ts";

/** An exchange with access to the native messages. */
interface PulsarExchange extends Exchange {
  readonly fixture: Fixture;
}

async function createExchange(fixture: Fixture, peer: Peer): Promise<PulsarExchange> {
  const { place, queue, dead } = fixture;
  // Create the subscriptions first, because the peer would start them at the latest message.
  for (const name of [queue, dead]) {
    await callAdminApi(place, "PUT", topicPath(name));
    await callAdminApi(place, "PUT", `${topicPath(name)}/subscription/babelqueue`);
  }
  const transport = await fixture.transport();
  const readNextBody = async (name: string, settling: "acknowledge" | "look"): Promise<string> =>
    nativeText((await takeFrames(place, name, 1, settling))[0]!);
  return {
    fixture,
    peer,
    queue,
    dead,
    client: (options) => fixture.client(options),
    ready: async (name) => (await transport.size(name)).ready,
    size: async (name) => (await backlog(place, name))!,
    holds: (name, count) => fixture.holds(name, count),
    take: (name) => readNextBody(name, "acknowledge"),
    look: (name) => readNextBody(name, "look"),
  };
}

const exchangeTest = pythonTests<RunningPulsar, PulsarExchange>({
  name: "Pulsar",
  client: "pulsar",
  ignore: ignore || await absentPython("pulsar"),
  // The peer uses the binary protocol, and the shared broker outlives these tests.
  start: () => Promise.resolve({ ...broker(), url: broker().binaryUrl, stop: async () => {} }),
  enter: (_, peer, act) =>
    withFixture(broker().url, async (fixture) => act(await createExchange(fixture, peer))),
});

exchangeTest(
  "the peer handles a message that we publish, with or without headers",
  async (exchange) => {
    for (const headers of [{}, { tenant: "7", "bq-replay-bypass": "1" }]) {
      const id = await wePublish(exchange, headers);
      const { handled } = await exchange.peer.work({
        queue: exchange.queue,
        urns: [URN],
        count: 1,
      });
      assert.ok(handled[0], `the peer handled nothing with the headers ${JSON.stringify(headers)}`);
      const { headers: _, ...message } = handled[0];
      assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });
    }
    await exchange.holds(exchange.queue, 0);
  },
);

exchangeTest("we write the same properties as the peer for the same body", async (exchange) => {
  const { fixture, peer, queue } = exchange;
  await peer.publish({ queue, job: URN, data: DATA, traceId: TRACE });
  const [theirs] = await fixture.take();
  const transport = await fixture.transport();
  await transport.publish(queue, [{ body: Buffer.from(theirs!.payload, "base64") }]);
  const [ours] = await fixture.take();
  assert.equal(nativeText(ours!), nativeText(theirs!));
  assert.deepEqual(ours!.properties, theirs!.properties);
});

exchangeTest(
  "a message that fails in the peer and then in our worker returns to the peer with 2 attempts",
  async (exchange) => {
    const id = await wePublish(exchange);
    await peerFails(exchange, 5);
    await weWork(exchange, { fail: true, maxAttempts: 5 });
    const { handled } = await exchange.peer.work({
      queue: exchange.queue,
      urns: [URN],
      count: 1,
      tries: 5,
    });
    assert.deepEqual(handled.map(({ id, attempts, data }) => ({ id, attempts, data })), [{
      id,
      attempts: 2,
      data: DATA,
    }]);
    await exchange.holds(exchange.queue, 0);
  },
);

exchangeTest(
  "our retry copy has the same attempt count, URN, data and trace id as the peer's",
  async (exchange) => {
    const copies: unknown[] = [];
    for (const side of ["ours", "theirs"]) {
      await exchange.peer.publish({ queue: exchange.queue, job: URN, data: DATA, traceId: TRACE });
      if (side === "ours") await weWork(exchange, { fail: true });
      else await peerFails(exchange, 3);
      const [copy] = await exchange.fixture.take();
      const body = Buffer.from(copy!.payload, "base64").toString("utf8");
      const { attempts, data, trace_id: traceId } = JSON.parse(body);
      const { "bq-attempts": property, "bq-job": job } = copy!.properties;
      copies.push({ attempts, property, job, data, traceId });
    }
    const [ourCopy, theirCopy] = copies;
    assert.deepEqual(ourCopy, { attempts: 1, property: "1", job: URN, data: DATA, traceId: TRACE });
    assert.deepEqual(theirCopy, ourCopy);
  },
);

/**
 * Tests that `transports/sqs/` exchanges messages with the published Python SDK on ElasticMQ. An
 * exchange's `peer` is the Python process, whereas `fixture.peer` is a plain SQS client.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { absentSqs, type RunningBroker, startSqs } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { DATA, TRACE, URN } from "../../fixtures/interop/messages.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython } from "../../fixtures/interop/python.ts";
import { type Exchange, pythonTests, wePublish } from "../../fixtures/interop/python_suite.ts";
import { type Fixture, withFixture } from "./fixture.ts";

/** An exchange that also exposes its SQS fixture. */
interface SqsExchange extends Exchange {
  readonly fixture: Fixture;
}

function exchangeOf(fixture: Fixture, peer: Peer): SqsExchange {
  const size = async (queue: string): Promise<number> =>
    (await fixture.peer.count(queue)).reduce((sum, part) => sum + part, 0);
  return {
    fixture,
    peer,
    queue: fixture.queue,
    dead: fixture.dead,
    retryKeepsHeaders: true,
    client: (options) => fixture.client(options),
    ready: async (queue) => (await fixture.peer.size(queue)).ready,
    size,
    holds: (queue, count) => eventually(async () => assert.equal(await size(queue), count, queue)),
    take: async (queue) => (await fixture.take(queue)).Body,
    look: async (queue) => {
      const [message] = await fixture.peer.receive(queue, 1, 0);
      return message?.Body ?? "";
    },
  };
}

const address = (broker: RunningBroker): string => `http://127.0.0.1:${broker.port}`;

const exchangeTest = pythonTests<RunningBroker, SqsExchange>({
  name: "SQS",
  client: "sqs",
  ignore: await absentSqs({ own: true }) || await absentPython("sqs"),
  async start() {
    const broker = await startSqs({ own: true, stores: false });
    // The Python SDK takes the endpoint as part of an `sqs://` URL.
    return { ...broker, url: `sqs://us-east-1?endpoint=${encodeURIComponent(broker.url)}` };
  },
  enter: (broker, peer, act) =>
    withFixture(address(broker), (fixture) => act(exchangeOf(fixture, peer))),
});

exchangeTest("a Python worker handles a message that this library publishes", async (exchange) => {
  const id = await wePublish(exchange);
  const { handled } = await exchange.peer.work({ queue: exchange.queue, urns: [URN], count: 1 });
  const [{ headers: _, ...message } = { headers: {} }] = handled;
  assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });
  await exchange.holds(exchange.queue, 0);
});

exchangeTest("both SDKs write the same attributes for the same body", async ({ fixture, peer }) => {
  await peer.publish({ queue: fixture.queue, job: URN, data: DATA, traceId: TRACE });
  const theirs = await fixture.take();
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(theirs.Body) }]);
  const ours = await fixture.take();
  assert.equal(ours.Body, theirs.Body);
  assert.deepEqual(ours.MessageAttributes, theirs.MessageAttributes);
});

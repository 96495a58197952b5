/**
 * Exchanges messages with the published Python SDK on ElasticMQ.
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

/** An exchange, with a bare client at hand. */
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
    client: (options) => fixture.client(options),
    ready: async (queue) => (await fixture.peer.count(queue))[0],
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

const exchange = pythonTests<RunningBroker, SqsExchange>({
  name: "SQS",
  client: "sqs",
  ignore: await absentSqs({ own: true }) || await absentPython("sqs"),
  headers: { tenant: "7" },
  async start() {
    const broker = await startSqs({ own: true, stores: false });
    // As the SDK takes it.
    return { ...broker, url: `sqs://us-east-1?endpoint=${encodeURIComponent(broker.url)}` };
  },
  enter: (broker, peer, act) =>
    withFixture(address(broker), (fixture) => act(exchangeOf(fixture, peer))),
});

exchange("the peer handles what we publish", async (x) => {
  const id = await wePublish(x);
  const { handled } = await x.peer.work({ queue: x.queue, urns: [URN], count: 1 });
  const [{ headers: _, ...message } = { headers: {} }] = handled;
  assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });
  await x.holds(x.queue, 0);
});

exchange("both sides write the same attributes beside the same body", async ({ fixture, peer }) => {
  await peer.publish({ queue: fixture.queue, job: URN, data: DATA, traceId: TRACE });
  const theirs = await fixture.take();
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(theirs.Body) }]);
  const ours = await fixture.take();
  assert.equal(ours.Body, theirs.Body);
  assert.deepEqual(ours.MessageAttributes, theirs.MessageAttributes);
});

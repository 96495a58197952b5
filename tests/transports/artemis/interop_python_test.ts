/**
 * Tests that `transports/artemis/` can share a queue with the published Python SDK.
 *
 * To retry a message, Python publishes a copy with a higher `attempts`, whereas our worker requeues
 * it and the broker counts the delivery. The bytes differ, but handlers see the same attempt.
 *
 * An _exchange_ is one test's queues and clients. Its `peer` is the Python SDK, and `fixture.peer`
 * is a plain AMQP client. _Slots_ are the AMQP fields that repeat parts of the envelope.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";
import { absentArtemis, type RunningArtemis, startArtemis } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { DATA, TRACE, URN } from "../../fixtures/interop/messages.ts";
import {
  type Exchange,
  peerFails,
  pythonTests,
  wePublish,
  weWork,
} from "../../fixtures/interop/python_suite.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython } from "../../fixtures/interop/python.ts";

/** An exchange that also gives access to the raw AMQP messages. */
interface ArtemisExchange extends Exchange {
  readonly fixture: Fixture;
}

async function createExchange(fixture: Fixture, peer: Peer): Promise<ArtemisExchange> {
  const transport = await fixture.transport();
  const size = async (queue: string): Promise<number> => {
    const { ready, delayed, inFlight } = await transport.size(queue);
    return ready + delayed + inFlight;
  };
  const receiveBody = async (queue: string, settling: "accept" | "release"): Promise<string> => {
    const [message = {}] = await fixture.peer.receive(queue, 1, settling);
    return nativeText(message);
  };
  return {
    fixture,
    peer,
    queue: fixture.queue,
    dead: fixture.dead,
    client: (options) => fixture.client(options),
    ready: async (queue) => (await transport.size(queue)).ready,
    size,
    // The broker's counts lag a moment behind a settlement.
    holds: (queue, count) =>
      eventually(async () => {
        const actual = await size(queue);
        assert.equal(actual, count, `'${queue}' has ${actual} messages, not ${count}`);
      }),
    take: (queue) => receiveBody(queue, "accept"),
    look: (queue) => receiveBody(queue, "release"),
  };
}

const exchangeTest = pythonTests<RunningArtemis, ArtemisExchange>({
  name: "Artemis",
  client: "artemis",
  ignore: await absentArtemis({ own: true }) || await absentPython("artemis"),
  start: () => startArtemis({ own: true }),
  enter: (broker, peer, act) =>
    withFixture(broker.url, async (fixture) => act(await createExchange(fixture, peer))),
});

exchangeTest(
  "Python handles a message that we publish, with or without headers",
  async (exchange) => {
    for (const headers of [{}, { tenant: "7", "bq-replay-bypass": "1" }]) {
      const id = await wePublish(exchange, headers);
      const { handled } = await exchange.peer.work({
        queue: exchange.queue,
        urns: [URN],
        count: 1,
      });
      const [{ headers: _, ...message } = { headers: {} }] = handled;
      assert.deepEqual(message, { id, urn: URN, data: DATA, attempts: 0, traceId: TRACE });
    }
    await exchange.holds(exchange.queue, 0);
  },
);

exchangeTest("we write the same slots as Python for the same body", async ({ fixture, peer }) => {
  await peer.publish({ queue: fixture.queue, job: URN, data: DATA, traceId: TRACE });
  const [theirs = {}] = await fixture.peer.receive(fixture.queue);
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(nativeText(theirs)) }]);
  const [ours = {}] = await fixture.peer.receive(fixture.queue);
  assert.equal(nativeText(ours), nativeText(theirs));
  assert.deepEqual({ ...ours.application_properties }, { ...theirs.application_properties });
  assert.deepEqual({ ...ours.message_annotations }, { ...theirs.message_annotations });
  assert.equal(ours.correlation_id, theirs.correlation_id);
  // Python converts the time from fractional seconds, so rounding can change it by 1 ms.
  const differenceMs = Number(ours.creation_time) - Number(theirs.creation_time);
  assert.ok(Math.abs(differenceMs) <= 1, `the creation times differ by ${differenceMs} ms`);
});

exchangeTest(
  "Python sees two earlier attempts after it fails a message and we fail it again",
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
  "our retry raises the broker's delivery count, and Python's raises the body's attempts",
  async (exchange) => {
    const { fixture } = exchange;
    await wePublish(exchange);
    await weWork(exchange, { fail: true });
    const [ours = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(JSON.parse(nativeText(ours)).attempts, 0);
    assert.equal(ours.delivery_count, 1);

    await wePublish(exchange);
    await peerFails(exchange, 3);
    const [theirs = {}] = await fixture.peer.receive(fixture.queue);
    const { attempts } = JSON.parse(nativeText(theirs));
    assert.equal(attempts, 1);
    assert.equal(theirs.delivery_count ?? 0, 0);
  },
);

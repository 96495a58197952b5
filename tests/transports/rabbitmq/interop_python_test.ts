/**
 * Tests that `transports/rabbitmq/` interoperates with the published Python SDK, the _peer_.
 *
 * An `Exchange` is the fixture through which both sides share a queue. It is not an AMQP exchange.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRabbitmq, type RunningRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import type { Admin } from "./admin.ts";
import { bodyOf, type Fixture, headersOf, propertiesOf, withFixture } from "./fixture.ts";
import { DATA, TRACE, URN } from "../../fixtures/interop/messages.ts";
import {
  type Exchange,
  HEADERS,
  pythonTests,
  withOurs,
} from "../../fixtures/interop/python_suite.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython } from "../../fixtures/interop/python.ts";

/** Adds direct access to the broker, for comparing AMQP properties and headers. */
interface RabbitmqExchange extends Exchange {
  readonly admin: Admin;
}

function exchangeOf(
  broker: RunningRabbitmq,
  { admin, queue, client }: Fixture,
  peer: Peer,
): RabbitmqExchange {
  return {
    admin,
    peer,
    queue,
    dead: `${queue}.dlq`,
    client: (options) => client(options),
    ready: async (name) => await admin.count(name) ?? 0,
    async size(name) {
      const columns = ["name", "messages_ready", "messages_unacknowledged"];
      const table = await broker.ctl("list_queues", ...columns);
      const row = table.split("\n").find((line) => line.startsWith(`${name}\t`)) ?? "";
      const [ready = NaN, unacknowledged = NaN] = row.split("\t").slice(1).map(Number);
      return ready + unacknowledged;
    },
    holds: async (name, count) => assert.equal(await admin.count(name) ?? 0, count, name),
    // The peer publishes without confirmations: what it published may not be on the queue yet.
    take: async (name) => bodyOf(await admin.next(name)),
    async look(name) {
      const message = await admin.next(name);
      await admin.put(name, message.content, message.properties);
      return bodyOf(message);
    },
  };
}

const interopTest = pythonTests<RunningRabbitmq, RabbitmqExchange>({
  name: "RabbitMQ",
  client: "rabbitmq",
  ignore: await absentRabbitmq({ own: true }) || await absentPython("rabbitmq"),
  start: () => startRabbitmq({ own: true }),
  enter: (broker, peer, act) =>
    withFixture(broker, (fixture) => act(exchangeOf(broker, fixture, peer))),
});

interopTest(
  "both sides write the same properties and headers for the same body",
  async (exchange) => {
    const { peer, admin, queue } = exchange;
    await peer.publish({ queue, job: URN, data: DATA, traceId: TRACE, headers: HEADERS });
    const theirs = await admin.next(queue);
    await withOurs(
      exchange,
      {},
      (bq) => bq.publishRaw(queue, theirs.content, { headers: HEADERS }),
    );
    const ours = await admin.take(queue);
    assert.equal(bodyOf(ours), bodyOf(theirs));
    assert.deepEqual(propertiesOf(ours), propertiesOf(theirs));
    assert.deepEqual(headersOf(ours), headersOf(theirs));
  },
);

interopTest(
  "a message that we release for an unknown URN reaches the peer unchanged, with no attempt used",
  async (exchange) => {
    const { peer, admin, queue } = exchange;
    const id = await peer.publish({ queue, job: "urn:babel:shop:unknown", data: DATA });
    const before = await admin.next(queue);
    await admin.put(queue, before.content, before.properties);
    await withOurs(exchange, { onUnknownUrn: "release" }, async (bq) => {
      await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    });
    const after = await admin.take(queue);
    assert.equal(bodyOf(after), bodyOf(before));
    assert.deepEqual(headersOf(after), headersOf(before));
    await admin.put(queue, after.content, after.properties);
    const { handled } = await peer.work({ queue, urns: ["urn:babel:shop:unknown"], count: 1 });
    assert.deepEqual(handled.map(({ id, attempts }) => ({ id, attempts })), [{ id, attempts: 0 }]);
  },
);

/**
 * Tests that `transports/azure-service-bus/` exchanges messages with the published BabelQueue SDK
 * for Python, on the simulated service in `peer/`. The shared tests are in
 * `tests/fixtures/interop/python_suite.ts`, whose `peer` argument is the Python side.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { RunningBroker } from "../../fixtures/brokers/broker.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { DATA, TRACE, URN } from "../../fixtures/interop/messages.ts";
import { absentPython } from "../../fixtures/interop/python.ts";
import { type Exchange, pythonTests } from "../../fixtures/interop/python_suite.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";

const interopTest = pythonTests<RunningBroker, Exchange & { readonly fixture: Fixture }>({
  name: "Service Bus",
  client: "asb",
  ignore: absentPeer() || await absentPython("asb"),
  start: () => startPeer(),
  enter: ({ url }, peer, act) =>
    withFixture(url, (fixture) => {
      const { queue, dead, call } = fixture;
      const size = async (name: string): Promise<number> => (await call("state", name)).size;
      return act({
        fixture,
        peer,
        queue,
        dead,
        // Python SDK 1.29 undercounts deliveries by one. It treats the AMQP header field, which
        // starts at 0, as `DeliveryCount`, which starts at 1 (A11).
        missesFirstRetry: true,
        client: (options) => fixture.client(options),
        ready: (name) => call("state", name).then(({ size, locked }) => size - locked),
        size,
        holds: (name, count) => eventually(async () => assert.equal(await size(name), count)),
        take: async (name) => (await call("take", name)).body,
        look: async (name) => (await fixture.bodies(name))[0]!,
      });
    }),
});

interopTest(
  "for the same body, this library writes the same AMQP fields and properties as Python",
  async ({ fixture, peer, queue }) => {
    await peer.publish({ queue, job: URN, data: DATA, traceId: TRACE });
    const theirs = await fixture.call("take", queue);
    await fixture.client().bq.publishRaw(queue, bytes(theirs.body));
    const ours = await fixture.call("take", queue);
    assert.deepEqual(ours.fields, theirs.fields);
    assert.deepEqual(ours.properties, theirs.properties);
  },
);

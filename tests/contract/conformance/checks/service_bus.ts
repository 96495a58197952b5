/**
 * Checks the conformance sections `asb` and `version_gate_asb` against
 * `transports/azure-service-bus/`. The Azure SDK connects to the _peer_, a local stand-in for
 * Service Bus.
 *
 * The _version gate_ checks a message's `bq-schema-version` property. A message with an unsupported
 * version is _gated_, and never reaches a handler. `settle.ts` defines the outcomes.
 *
 * Contract: A21.
 *
 * @module
 */

import assert from "node:assert/strict";
import { type Delivery, reconcile, versionGate } from "@bq/core/transport";
import rhea from "rhea";
import { text } from "../../../fixtures/bytes.ts";
import { type Fixture, withFixture } from "../../../transports/azure-service-bus/fixture.ts";
import { SAMPLE_BODY } from "../../vectors.ts";
import { assertSameJson, number, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck, type Servers } from "../run.ts";
import { checkGate, checkServiceBusAttempts } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

async function withPeer(
  servers: Servers | undefined,
  work: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const url = await servers?.serviceBus?.();
  if (url === undefined) throw new AbsentServer("no Service Bus peer");
  await withFixture(url, work);
}

async function receive(fixture: Fixture): Promise<Delivery> {
  const subscription = await fixture.subscribe(await fixture.transport());
  return (await subscription.receive(1, 30_000))[0]!;
}

/** A published envelope is stored unchanged, with the expected fields and typed properties. */
export const checkServiceBusProjection: CaseCheck = ({ value }, suite, servers) =>
  withPeer(servers, async (fixture) => {
    const body = suite.read(string(value, "envelope_file"));
    await (await fixture.transport()).publish(fixture.queue, [{ body }]);
    const stored = await fixture.call("take", fixture.queue);
    assert.equal(stored.body, text(body));
    assert.deepEqual(stored.fields, { ...record(value, "message") });
    assert.deepEqual(stored.properties, { ...record(value, "application_properties") });
  });

/**
 * A delivery count gives the expected attempts, both directly and on a received message. The AMQP
 * header field is one lower than the suite's `delivery_count`.
 */
export const checkServiceBusCount: CaseCheck = async (item, suite, servers) => {
  await checkServiceBusAttempts(item, suite, servers);
  const { value } = item;
  await withPeer(servers, async (fixture) => {
    await fixture.store(SAMPLE_BODY, {}, Math.max(0, number(value, "delivery_count") - 1));
    const { counting } = await receive(fixture);
    assert.equal(
      reconcile(number(value, "body_attempts"), counting),
      number(value, "expected_attempts"),
    );
  });
};

/**
 * The version gate gives the expected result for a version, both directly and on a received
 * message. An integer is sent in both its 32-bit and 64-bit AMQP encodings.
 */
export const checkServiceBusGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, absent, expect } = item.value;
  const encodings = typeof value === "number" && Number.isInteger(value)
    ? [rhea.types.wrap_int(value), rhea.types.wrap_long(value)]
    : [value];
  for (const [index, encoded] of encodings.entries()) {
    await withPeer(servers, async (fixture) => {
      await fixture.store(
        SAMPLE_BODY,
        absent ? {} : { application_properties: { "bq-schema-version": encoded } },
      );
      const { schemaVersion } = await receive(fixture);
      assertSameJson(
        versionGate(schemaVersion),
        expect === "decode" ? "pass" : "gated",
        `the gate's result for encoding ${index + 1} of ${encodings.length}`,
      );
    });
  }
};

/**
 * A worker leaves gated messages only in the queue that the outcome implies, and none stays locked.
 */
export const checkServiceBusVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("asb")(item, suite, servers);
  const bodies = gatedBodies(item);
  const outcome = string(record(item.value, "expect"), "outcome");
  await withPeer(servers, async (fixture) => {
    const { queue, dead, subQueue } = fixture;
    for (const body of bodies) {
      await fixture.store(body, { application_properties: { "bq-schema-version": 2 } });
    }
    await fixture.call("configure", dead, { sendDisabled: item.value["dlq_write"] === "fails" });
    const { bq, seen } = fixture.client(gatedOptions(item.value));
    await bq.consume({ maxMessages: bodies.length, waitMs: 30_000 });
    await bq.close();

    assertSameJson(seen.of("gated").length, bodies.length, "the number of 'gated' events");
    const entityByOutcome = { unsettled: queue, dlq_raw: dead, native: subQueue };
    for (const [entityOutcome, entity] of Object.entries(entityByOutcome)) {
      assertSameJson(
        (await fixture.bodies(entity)).sort(),
        entityOutcome === outcome ? bodies.toSorted() : [],
        `the content of ${entity} (outcome '${entityOutcome}')`,
      );
    }
    const { locked } = await fixture.call("state", queue);
    assert.equal(locked, 0, `${locked} messages are still locked`);
  });
};

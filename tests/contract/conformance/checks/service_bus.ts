/**
 * The sections `asb` and `version_gate_asb`, through the Azure SDK and the test peer. Contract: A21.
 *
 * @module
 */

import assert from "node:assert/strict";
import { type Delivery, reconcile, versionGate } from "@bq/core/transport";
import rhea from "rhea";
import { text } from "../../../fixtures/bytes.ts";
import { type Fixture, withFixture } from "../../../transports/azure-service-bus/fixture.ts";
import { SAMPLE_BODY } from "../../vectors.ts";
import { number, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck, type Servers } from "../run.ts";
import { checkGate, checkServiceBusAttempts } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

async function onPeer(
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

/** Checks the fields and the typed properties of a published envelope. */
export const checkServiceBusProjection: CaseCheck = ({ value }, suite, servers) =>
  onPeer(servers, async (fixture) => {
    const body = suite.read(string(value, "envelope_file"));
    await (await fixture.transport()).publish(fixture.queue, [{ body }]);
    const stored = await fixture.call("take", fixture.queue);
    assert.equal(stored.body, text(body));
    assert.deepEqual(stored.fields, { ...record(value, "message") });
    assert.deepEqual(stored.properties, { ...record(value, "application_properties") });
  });

/** Checks the count as a value, and as the AMQP header field, which is one lower. */
export const checkServiceBusCount: CaseCheck = async (item, suite, servers) => {
  await checkServiceBusAttempts(item, suite, servers);
  const { value } = item;
  await onPeer(servers, async (fixture) => {
    await fixture.store(SAMPLE_BODY, {}, Math.max(0, number(value, "delivery_count") - 1));
    const { counting } = await receive(fixture);
    assert.equal(
      reconcile(number(value, "body_attempts"), counting),
      number(value, "expected_attempts"),
    );
  });
};

/** Checks the gate on a value, and on its AMQP forms. An integer is sent with 32 and with 64 bits. */
export const checkServiceBusGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, absent, expect } = item.value;
  const forms = typeof value === "number" && Number.isInteger(value)
    ? [rhea.types.wrap_int(value), rhea.types.wrap_long(value)]
    : [value];
  for (const form of forms) {
    await onPeer(servers, async (fixture) => {
      await fixture.store(
        SAMPLE_BODY,
        absent ? {} : { application_properties: { "bq-schema-version": form } },
      );
      const { schemaVersion } = await receive(fixture);
      assert.equal(versionGate(schemaVersion), expect === "decode" ? "pass" : "gated");
    });
  }
};

/** Checks where a worker puts gated messages. */
export const checkServiceBusVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("asb")(item, suite, servers);
  const bodies = gatedBodies(item);
  const outcome = string(record(item.value, "expect"), "outcome");
  await onPeer(servers, async (fixture) => {
    const { queue, dead, subQueue } = fixture;
    for (const body of bodies) {
      await fixture.store(body, { application_properties: { "bq-schema-version": 2 } });
    }
    await fixture.call("configure", dead, { sendDisabled: item.value["dlq_write"] === "fails" });
    const { bq, seen } = fixture.client(gatedOptions(item.value));
    await bq.consume({ maxMessages: bodies.length, waitMs: 30_000 });
    await bq.close();
    assert.equal(seen.of("gated").length, bodies.length);
    for (
      const [place, entity] of Object.entries({ unsettled: queue, dlq_raw: dead, native: subQueue })
    ) {
      assert.deepEqual(
        (await fixture.bodies(entity)).sort(),
        place === outcome ? bodies.toSorted() : [],
        place,
      );
    }
    assert.equal((await fixture.call("state", queue)).locked, 0);
  });
};

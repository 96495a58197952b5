/**
 * Checks the conformance sections `pulsar` and `version_gate_pulsar` against `transports/pulsar/`
 * on a live broker.
 *
 * The _version gate_ checks a message's `bq-schema-version` property. A message with an unsupported
 * version is _gated_, and never reaches a handler. `settle.ts` defines the outcomes.
 *
 * Contract: P1, P16, P17.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { text } from "../../../fixtures/bytes.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../../../transports/pulsar/fixture.ts";
import { nativeText } from "../../../transports/pulsar/peer.ts";
import { assertSameJson, type JsonRecord, member, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck } from "../run.ts";
import { checkGate } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

/** Another client receives a published envelope unchanged, with the expected properties. */
export const checkPulsarProjection: CaseCheck = async ({ value }, suite, servers) => {
  const url = await servers?.pulsar?.();
  if (url === undefined) throw new AbsentServer("without a Pulsar broker");
  const body = suite.read(string(value, "envelope_file"));
  await withFixture(url, async (fixture) => {
    const transport = await fixture.transport();
    const [outcome] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const [message] = await fixture.take();
    assert.deepEqual(
      { body: Buffer.from(message!.payload, "base64") },
      { body: Buffer.from(body) },
    );
    assert.deepEqual(
      { properties: message!.properties },
      { properties: { ...record(value, "properties") } },
    );
  });
};

/**
 * The version gate gives the expected result for a version, both directly and after another client
 * sends it through the broker.
 */
export const checkPulsarGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, parent } = item;
  const url = await servers?.pulsar?.();
  if (url === undefined) return;
  const property = string(parent, "property");
  const body = text(suite.read(string(parent, "fixture")));
  const version = member(value, "value");
  // Pulsar properties are strings, so a version of any other type cannot be sent.
  if (value["absent"] !== true && typeof version !== "string") return;
  await withFixture(url, async (fixture) => {
    const properties: Record<string, string> = typeof version === "string"
      ? { [property]: version }
      : {};
    await fixture.send(body, { properties });
    const subscription = await fixture.subscribe(await fixture.transport());
    const [delivery] = await subscription.receive(1, 10_000);
    assert.ok(delivery !== undefined, "no message arrived within 10 s");
    const expected = string(value, "expect") === "decode" ? "pass" : "gated";
    assertSameJson(
      versionGate(delivery.schemaVersion),
      expected,
      "the gate's result for the delivery",
    );
    await settleOne(subscription, delivery, { kind: "ack" });
  });
};

/** Gated messages have the expected outcome, both in `decide()` and with a live worker. */
export const checkPulsarVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("pulsar")(item, suite, servers);
  const url = await servers?.pulsar?.();
  if (url === undefined) return;
  await withFixture(
    url,
    (fixture) => assertWorkerSettlesGated(fixture, item.value, gatedBodies(item)),
  );
};

async function assertWorkerSettlesGated(
  fixture: Fixture,
  value: JsonRecord,
  bodies: readonly string[],
): Promise<void> {
  const attempts = member(value, "bq_attempts");
  // The fixture takes one character per byte, so pass each body's UTF-8 bytes as Latin-1.
  const sent = bodies.map((body) => Buffer.from(body).toString("latin1"));
  for (const body of sent) {
    await fixture.send(body, {
      properties: {
        "bq-schema-version": "2",
        ...(typeof attempts === "string" ? { "bq-attempts": attempts } : {}),
      },
    });
  }
  const writesFail = member(value, "dlq_write") === "fails";
  if (writesFail) await fixture.forbidDead();
  const { bq, seen } = fixture.client(gatedOptions(value));
  await bq.consume({ maxMessages: bodies.length, waitMs: 10_000 });
  await bq.close();

  const gated = seen.of("gated").length;
  assert.ok(gated >= bodies.length, `${gated} 'gated' events for ${bodies.length} messages`);
  const outcome = string(record(value, "expect"), "outcome");
  switch (outcome) {
    case "ack":
      await eventually(async () => assert.equal(await fixture.size(), 0));
      assertSameJson(await fixture.size(fixture.dead), 0, "the number of dead letters");
      return;
    case "dlq_raw": {
      const records = await fixture.take(fixture.dead, bodies.length);
      assert.deepEqual(
        { deadLetters: records.map(nativeText).sort() },
        { deadLetters: [...sent].sort() },
      );
      await eventually(async () => assert.equal(await fixture.size(), 0));
      return;
    }
    case "unsettled": {
      const failures = seen.of("writeFailed").length;
      assert.ok(
        failures >= bodies.length,
        `${failures} 'writeFailed' events for ${bodies.length} messages`,
      );
      const remaining = await fixture.take(fixture.queue, bodies.length);
      assert.deepEqual(
        { remaining: remaining.map(nativeText).sort() },
        { remaining: [...sent].sort() },
      );
      return;
    }
    default:
      assert.fail(`unknown outcome '${outcome}'`);
  }
}

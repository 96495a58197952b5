/**
 * Checks `transports/artemis/` on a live broker against the conformance sections `artemis` and
 * `version_gate_artemis`. Contract: X1, X11, X14, X15.
 *
 * A _projection_ is the broker metadata that the transport derives from an envelope. A message is
 * _gated_ if that metadata names an unsupported schema version. `fixture.peer` is a plain AMQP
 * client, and `fixture.dead` is the dead-letter queue.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { text } from "../../../fixtures/bytes.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../../../transports/artemis/fixture.ts";
import { type JsonRecord, member, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck } from "../run.ts";
import { checkGate } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

/** Checks the body and the metadata that a plain AMQP client receives for a published envelope. */
export const checkArtemisProjection: CaseCheck = async ({ value }, suite, servers) => {
  const url = await servers?.artemis?.();
  if (url === undefined) throw new AbsentServer("without an Artemis broker");
  const body = suite.read(string(value, "envelope_file"));
  await withFixture(url, async (fixture) => {
    const transport = await fixture.transport();
    const [outcome] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const [message = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(message.body, text(body), `the body is ${message.body}`);
    const jmsType = message.message_annotations?.[string(value, "jms_type_annotation")];
    assert.equal(jmsType, string(value, "jms_type"), `the JMS type annotation is ${jmsType}`);
    assert.equal(
      message.correlation_id,
      string(value, "correlation_id"),
      `the correlation id is ${message.correlation_id}`,
    );
    const createdAtMs = JSON.parse(text(body)).meta.created_at;
    assert.deepEqual(message.creation_time, new Date(createdAtMs));
    const properties = { ...record(value, "properties") };
    assert.deepEqual({ ...message.application_properties }, properties);
  });
};

/**
 * Checks the version gate on the case's value. If a broker is available, also checks the gate after
 * another client has sent the value through the broker.
 */
export const checkArtemisGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, parent } = item;
  const url = await servers?.artemis?.();
  if (url === undefined) return;
  const property = string(parent, "property");
  const body = text(suite.read(string(parent, "fixture")));
  const properties = value["absent"] === true ? {} : { [property]: member(value, "value") };
  await withFixture(url, async (fixture) => {
    await fixture.peer.send(fixture.queue, { body, application_properties: properties });
    const subscription = await fixture.subscribe(await fixture.transport());
    const [delivery] = await subscription.receive(1, 10_000);
    assert.ok(delivery !== undefined, "no message arrived within 10 s");
    const expected = string(value, "expect") === "decode" ? "pass" : "gated";
    assert.equal(
      versionGate(delivery.schemaVersion),
      expected,
      `the delivered version '${String(delivery.schemaVersion)}' should give '${expected}'`,
    );
    await settleOne(subscription, delivery, { kind: "ack" });
  });
};

/**
 * Checks which settlement the library chooses for gated messages. If a broker is available, also
 * checks that a worker settles them that way.
 */
export const checkArtemisVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("artemis")(item, suite, servers);
  const url = await servers?.artemis?.();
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
  for (const body of bodies) {
    await fixture.peer.send(fixture.queue, {
      body,
      application_properties: {
        bq_schema_version: "2",
        ...(attempts === undefined ? {} : { bq_attempts: attempts }),
      },
    });
  }
  const writesFail = member(value, "dlq_write") === "fails";
  if (writesFail) await fixture.forbidDead();
  const { bq, seen } = fixture.client(gatedOptions(value));
  if (writesFail && value["dead_letter"] === "on") {
    // The worker keeps the messages that it cannot dead-letter until it is closed.
    const run = bq.run();
    await eventually(() => seen.of("writeFailed").length >= bodies.length);
    await bq.close();
    await run;
  } else {
    await bq.consume({ maxMessages: bodies.length, waitMs: 10_000 });
    await bq.close();
  }

  const gatedCount = seen.of("gated").length;
  assert.equal(gatedCount, bodies.length, `${gatedCount} of ${bodies.length} messages were gated`);
  const readyCount = async (queue: string): Promise<number> =>
    (await (await fixture.transport()).size(queue)).ready;
  const expectedOutcome = string(record(value, "expect"), "outcome");
  switch (expectedOutcome) {
    case "ack":
      // The broker updates the queue's size shortly after an acknowledgement.
      await eventually(async () => await readyCount(fixture.queue) === 0);
      assert.equal(await readyCount(fixture.dead), 0, "the dead-letter queue is not empty");
      return;
    case "dlq_raw": {
      const records = await fixture.peer.receive(fixture.dead, bodies.length);
      assert.deepEqual(records.map(nativeText), bodies);
      await eventually(async () => await readyCount(fixture.queue) === 0);
      return;
    }
    case "unsettled": {
      const failedWrites = seen.of("writeFailed").length;
      assert.ok(
        failedWrites >= bodies.length,
        `only ${failedWrites} writeFailed events for ${bodies.length} messages`,
      );
      const remaining = await fixture.peer.receive(fixture.queue, bodies.length);
      assert.deepEqual(remaining.map(nativeText).sort(), [...bodies].sort());
      const deliveryCounts = remaining.map((message) => message.delivery_count ?? 0);
      assert.deepEqual(
        deliveryCounts,
        bodies.map(() => 0),
        `the delivery counts are ${deliveryCounts.join(", ")}`,
      );
      return;
    }
    default:
      assert.fail(`the case expects the unknown outcome '${expectedOutcome}'`);
  }
}

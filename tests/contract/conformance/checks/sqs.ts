/**
 * The sections `sqs`, `delay` and `version_gate_sqs` on a live stand-in of the service: what a bare
 * client sees, and what our side calls. Contract: S1, S4, S21, S27, S28.
 *
 * @module
 */

import assert from "node:assert/strict";
import { fakeClock, settleOne } from "@bq/core/testing";
import { text } from "../../../fixtures/bytes.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import { BabelQueueError } from "@bq/core";
import { type Fixture, withFixture } from "../../../transports/sqs/fixture.ts";
import { SAMPLE_BODY } from "../../vectors.ts";
import { isRecord, member, number, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck, type Servers } from "../run.ts";
import { checkGate } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

async function urlOf(servers: Servers | undefined): Promise<string> {
  const url = await servers?.sqs?.();
  if (url === undefined) throw new AbsentServer("no stand-in of SQS");
  return url;
}

/** Checks whether the service takes a text: it must not be empty, nor hold what XML cannot. */
function carried(text: string): boolean {
  // deno-lint-ignore no-control-regex
  return text !== "" && !/[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/.test(text);
}

/** Attributes and body of a published envelope. */
export const checkSqsProjection: CaseCheck = async ({ value }, suite, servers) => {
  const body = suite.read(string(value, "envelope_file"));
  await withFixture(await urlOf(servers), async (fixture) => {
    const transport = await fixture.transport();
    const [outcome] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const { Body, MessageAttributes = {} } = await fixture.take();
    assert.equal(Body, text(body), "the body");
    const seen = Object.entries(MessageAttributes)
      .map(([name, { DataType, StringValue }]) => [name, { DataType, StringValue }]);
    assert.deepEqual(Object.fromEntries(seen), { ...record(value, "message_attributes") });
  });
};

/** The gate on a value, and on what comes of it through the service. */
export const checkSqsGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, parent } = item;
  const version = member(value, "value");
  if (value["absent"] !== true && (typeof version !== "string" || !carried(version))) return;
  const body = text(suite.read(string(parent, "fixture")));
  await withFixture(await urlOf(servers), async (fixture) => {
    await fixture.peer.send(
      fixture.queue,
      body,
      value["absent"] === true
        ? {}
        : { "bq-schema-version": { DataType: "String", StringValue: version as string } },
    );
    const subscription = await fixture.subscribe(await fixture.transport());
    const [delivery] = await subscription.receive(1, 10_000);
    assert.ok(delivery !== undefined, "nothing came");
    const expected = string(value, "expect") === "decode" ? "pass" : "gated";
    assert.equal(versionGate(delivery.schemaVersion), expected, "the gate behind the service");
    await settleOne(subscription, delivery, { kind: "ack" });
  });
};

/** The delay of a publish, as the call carries it. */
export const checkSqsDelay: CaseCheck = async ({ value }, _suite, servers) => {
  const fifo = string(value, "queue_type") === "fifo";
  const delayMs = number(value, "delay_seconds") * 1_000;
  await withFixture(await urlOf(servers), async (fixture) => {
    const { bq } = fixture.client();
    const publish = bq.publish("urn:babel:orders:created", {}, { delayMs });
    const expected = member(value, "expect");
    if (expected === "reject") {
      await assert.rejects(publish, BabelQueueError);
      assert.deepEqual(fixture.inputsOf("SendMessageBatch"), [], "a call was made");
      return;
    }
    await publish;
    const [{ Entries } = {}] = fixture.inputsOf("SendMessageBatch");
    const [entry = {}] = Entries as Record<string, unknown>[];
    assert.ok(isRecord(expected));
    assert.equal(entry["DelaySeconds"], expected["delay_seconds_attribute"]);
  }, { fifo });
};

/** The visibility timeout of a release. */
export const checkSqsRelease: CaseCheck = async ({ value }, _suite, servers) => {
  await withFixture(await urlOf(servers), async (fixture) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    // The limit of 12 hours counts from the receive, so the clock stands still.
    const transport = await fixture.transport(fixture.make(), { clock: fakeClock() });
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    const delayMs = number(value, "delay_seconds") * 1_000;
    assert.equal(await settleOne(subscription, delivery!, { kind: "release", delayMs }), "settled");
    const [{ Entries } = {}] = fixture.inputsOf("ChangeMessageVisibilityBatch");
    const [entry = {}] = Entries as Record<string, unknown>[];
    assert.equal(entry["VisibilityTimeout"], record(value, "expect")["visibility_timeout"]);
  });
};

/** A worker on gated messages, beside what the library decides of them. */
export const checkSqsVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("sqs")(item, suite, servers);
  const url = await urlOf(servers);
  const bodies = gatedBodies(item).filter(carried);
  await withFixture(url, (fixture) => settleGated(fixture, item.value, bodies));
};

async function settleGated(
  fixture: Fixture,
  value: Readonly<Record<string, unknown>>,
  bodies: readonly string[],
): Promise<void> {
  const { queue, dead, peer } = fixture;
  const version = { "bq-schema-version": { DataType: "String", StringValue: "2" } };
  for (const body of bodies) await peer.send(queue, body, version);
  if (value["dlq_write"] === "fails") await peer.forbidDead(queue, true);
  const { bq, seen } = fixture.client(gatedOptions(value));
  await bq.consume({ maxMessages: bodies.length, waitMs: 5_000 });
  await bq.close();
  assert.equal(seen.of("gated").length, bodies.length, "the gated messages");
  const [ready, , inFlight] = await peer.count(queue);
  const { outcome } = value["expect"] as { readonly outcome: string };
  switch (outcome) {
    case "ack":
      assert.deepEqual([ready, inFlight], [0, 0], "what is left");
      assert.deepEqual(await peer.count(dead), [0, 0, 0], "records");
      return;
    case "dlq_raw": {
      assert.deepEqual([ready, inFlight], [0, 0], "what is left");
      const records = await Promise.all(bodies.map(() => fixture.take(dead)));
      assert.deepEqual(records.map(({ Body }) => Body).sort(), [...bodies].sort(), "the records");
      for (const { MessageAttributes } of records) {
        assert.equal(MessageAttributes?.["bq-schema-version"]?.StringValue, "2", "its version");
      }
      return;
    }
    case "native":
    case "unsettled":
      assert.deepEqual(fixture.inputsOf("DeleteMessageBatch"), [], "a message was deleted");
      // On closing, what was left alone is not touched either.
      assert.equal(ready + inFlight, bodies.length, "what is left");
      if (outcome === "unsettled") {
        assert.ok(seen.of("writeFailed").length >= bodies.length, "the reported failures");
      } else {
        assert.deepEqual(
          fixture.inputsOf("ChangeMessageVisibilityBatch"),
          [],
          "visibility was changed",
        );
      }
      return;
    default:
      assert.fail(`an outcome that the runner does not know: '${outcome}'`);
  }
}

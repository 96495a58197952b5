/**
 * Checks the conformance sections `sqs`, `delay` and `version_gate_sqs` against `transports/sqs/`,
 * on a local stand-in for SQS. The checks inspect the transport's API calls, and the messages that
 * a plain client receives.
 *
 * The _version gate_ checks a message's `bq-schema-version` attribute. A message with an
 * unsupported version is _gated_, and never reaches a handler. `settle.ts` defines the outcomes.
 *
 * Contract: S1, S4, S21, S27, S28.
 *
 * @module
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { text } from "../../../fixtures/bytes.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import { BabelQueueError } from "@bq/core";
import { type Fixture, withFixture } from "../../../transports/sqs/fixture.ts";
import { SAMPLE_BODY } from "../../vectors.ts";
import { assertSameJson, isRecord, member, number, record, string } from "../json.ts";
import { AbsentServer, type CaseCheck, type Servers } from "../run.ts";
import { checkGate } from "./counting.ts";
import { checkVersionGate, gatedBodies, gatedOptions } from "./settle.ts";

async function urlOf(servers: Servers | undefined): Promise<string> {
  const url = await servers?.sqs?.();
  if (url === undefined) throw new AbsentServer("no stand-in of SQS");
  return url;
}

/** SQS rejects empty strings, and characters that are not allowed in XML. */
function isSendable(text: string): boolean {
  // deno-lint-ignore no-control-regex
  return text !== "" && !/[\u0000-\u0008\u000b\u000c\u000e-\u001f\ufffe\uffff]/.test(text);
}

/** A plain client receives a published envelope unchanged, with the expected attributes. */
export const checkSqsProjection: CaseCheck = async ({ value }, suite, servers) => {
  const body = suite.read(string(value, "envelope_file"));
  await withFixture(await urlOf(servers), async (fixture) => {
    const transport = await fixture.transport();
    const [outcome] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(outcome?.status, "confirmed");
    const { Body, MessageAttributes = {} } = await fixture.take();
    assertSameJson(Body, text(body), "the body");
    const attributes = Object.entries(MessageAttributes)
      .map(([name, { DataType, StringValue }]) => [name, { DataType, StringValue }]);
    assert.deepEqual(Object.fromEntries(attributes), { ...record(value, "message_attributes") });
  });
};

/**
 * The version gate gives the expected result for a version, both directly and, if SQS can carry the
 * version, on a received message.
 */
export const checkSqsGate: CaseCheck = async (item, suite, servers) => {
  await checkGate(item, suite, servers);
  const { value, parent } = item;
  const version = member(value, "value");
  if (value["absent"] !== true && (typeof version !== "string" || !isSendable(version))) return;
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

/** A delayed publish either sends the expected `DelaySeconds`, or rejects and sends nothing. */
export const checkSqsDelay: CaseCheck = async ({ value }, _suite, servers) => {
  const fifo = string(value, "queue_type") === "fifo";
  const delayMs = number(value, "delay_seconds") * 1_000;
  await withFixture(await urlOf(servers), async (fixture) => {
    const { bq } = fixture.client();
    const publish = bq.publish("urn:babel:orders:created", {}, { delayMs });
    const expected = member(value, "expect");
    if (expected === "reject") {
      await assert.rejects(publish, BabelQueueError);
      assert.deepEqual({ sendCalls: fixture.inputsOf("SendMessageBatch") }, { sendCalls: [] });
      return;
    }
    await publish;
    const [{ Entries } = {}] = fixture.inputsOf("SendMessageBatch");
    const [entry = {}] = Entries as Record<string, unknown>[];
    assert.ok(isRecord(expected), `unknown expectation ${JSON.stringify(expected)}`);
    assert.equal(entry["DelaySeconds"], expected["delay_seconds_attribute"]);
  }, { fifo });
};

/** Releasing a message with a delay sets the expected `VisibilityTimeout`. */
export const checkSqsRelease: CaseCheck = async ({ value }, _suite, servers) => {
  await withFixture(await urlOf(servers), async (fixture) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    // The 12-hour visibility limit counts from the receive, so freeze the clock for an exact value.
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

/** Gated messages have the expected outcome, both in `decide()` and with a live worker. */
export const checkSqsVersionGate: CaseCheck = async (item, suite, servers) => {
  await checkVersionGate("sqs")(item, suite, servers);
  const url = await urlOf(servers);
  const bodies = gatedBodies(item).filter(isSendable);
  await withFixture(url, (fixture) => assertWorkerSettlesGated(fixture, item.value, bodies));
};

async function assertWorkerSettlesGated(
  fixture: Fixture,
  value: Readonly<Record<string, unknown>>,
  bodies: readonly string[],
): Promise<void> {
  const { queue, dead, peer } = fixture;
  const version = { "bq-schema-version": { DataType: "String", StringValue: "2" } };
  for (const body of bodies) await peer.send(queue, body, version);
  if (value["dlq_write"] === "fails") fixture.forbidDead();
  const { bq, seen } = fixture.client(gatedOptions(value));
  await bq.consume({ maxMessages: bodies.length, waitMs: 5_000 });
  await bq.close();
  assertSameJson(seen.of("gated").length, bodies.length, "the number of 'gated' events");
  const [ready, , inFlight] = await peer.count(queue);
  const { outcome } = value["expect"] as { readonly outcome: string };
  switch (outcome) {
    case "ack":
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
      assertSameJson(
        await peer.count(dead),
        [0, 0, 0],
        "the dead-letter queue's [ready, delayed, inFlight] count",
      );
      return;
    case "dlq_raw": {
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
      const records = await Promise.all(bodies.map(() => fixture.take(dead)));
      assert.deepEqual(
        { deadLetters: records.map(({ Body }) => Body).sort() },
        { deadLetters: [...bodies].sort() },
      );
      for (const { MessageAttributes } of records) {
        assertSameJson(
          MessageAttributes?.["bq-schema-version"]?.StringValue,
          "2",
          "the dead letter's bq-schema-version",
        );
      }
      return;
    }
    case "native":
    case "unsettled":
      assert.deepEqual(
        { deleteCalls: fixture.inputsOf("DeleteMessageBatch") },
        { deleteCalls: [] },
      );
      // The messages are still on the queue after `close()`.
      assertSameJson(ready + inFlight, bodies.length, "the number of messages still on the queue");
      if (outcome === "unsettled") {
        const failures = seen.of("writeFailed").length;
        assert.ok(
          failures >= bodies.length,
          `${failures} 'writeFailed' events for ${bodies.length} messages`,
        );
        // Neither the failed write nor `close()` requeues a message. A lease renewal is allowed.
        const requeues = fixture.inputsOf("ChangeMessageVisibilityBatch")
          .flatMap(({ Entries }) => Entries as Record<string, unknown>[])
          .filter((entry) => entry["VisibilityTimeout"] === 0);
        assert.deepEqual({ requeues }, { requeues: [] });
      } else {
        assert.deepEqual(
          { visibilityCalls: fixture.inputsOf("ChangeMessageVisibilityBatch") },
          { visibilityCalls: [] },
        );
      }
      return;
    default:
      assert.fail(`an outcome that the runner does not know: '${outcome}'`);
  }
}

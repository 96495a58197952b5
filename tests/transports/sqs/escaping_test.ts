/**
 * Tests bodies with U+FFFE or U+FFFF, which JSON allows but SQS forbids (`escapeNoncharacters` in
 * `transports/sqs/message.ts`). An envelope is sent with escapes, and other bodies are refused.
 *
 * @module
 * @level short
 * @portable short
 */

import { EnvelopeCodec } from "@bq/core/codec";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const URN = "urn:babel:documents:page";
/** The backslash must not combine with the escape that follows it. */
const PDF_TEXT = "a hy\ufffephen, and a path C:\\\uffff";

function sqsTest(title: string, run: (fixture: Fixture) => Promise<void>): void {
  test(`sqs: ${title}`, () => withFixture(broker().url, run), { ignore });
}

function envelopeWith(text: string): string {
  return EnvelopeCodec.encode(EnvelopeCodec.make(URN, { text }));
}

async function assertPdfTextArrives(fixture: Fixture): Promise<void> {
  const { Body, MessageAttributes } = await fixture.take();
  assert.equal(JSON.parse(Body).data.text, PDF_TEXT);
  assert.equal(MessageAttributes?.["bq-job"]?.StringValue, URN);
}

sqsTest("publish() sends text with U+FFFE and U+FFFF", async (fixture) => {
  await fixture.client().bq.publish(URN, { text: PDF_TEXT });
  await assertPdfTextArrives(fixture);
});

sqsTest("a relay sends an outbox row with U+FFFE and U+FFFF", async (fixture) => {
  const { bq } = fixture.client();
  const store = new InMemoryOutboxStore();
  await new Outbox(bq, store).publish(null, URN, { text: PDF_TEXT });
  await new OutboxRelay(bq, store).drain();
  await assertPdfTextArrives(fixture);
});

sqsTest("publishRaw() sends an envelope with U+FFFE and U+FFFF", async (fixture) => {
  await fixture.client().bq.publishRaw(fixture.queue, bytes(envelopeWith(PDF_TEXT)));
  await assertPdfTextArrives(fixture);
});

sqsTest("publishRaw() does not change an envelope with similar characters", async (fixture) => {
  const body = envelopeWith("\ufffd \ufeff \uff01 \u{1ffff} \\uffff");
  await fixture.client().bq.publishRaw(fixture.queue, bytes(body));
  assert.equal((await fixture.take()).Body, body);
});

const OTHER_BODIES = [
  { what: "plain text", body: "plain \uffff text" },
  { what: "JSON that is not an envelope", body: '{"text":"\uffff"}' },
];

for (const { what, body } of OTHER_BODIES) {
  sqsTest(`publishRaw() refuses U+FFFF in ${what}`, async (fixture) => {
    const { bq } = fixture.client();
    await assert.rejects(bq.publishRaw(fixture.queue, bytes(body)), /U\+FFFF, which SQS refuses/);
  });
}

sqsTest("a verbatim copy with U+FFFE is refused instead of changed", async (fixture) => {
  const transport = await fixture.transport();
  const copy = { body: bytes(envelopeWith(PDF_TEXT)), verbatim: true } as const;
  const [outcome] = await transport.publish(fixture.queue, [copy]);
  assert.equal(outcome?.status, "failed");
  assert.match(outcome.error.message, /U\+FFFE, which SQS refuses/);
});

sqsTest("the escapes count towards maxMessageBytes", async (fixture) => {
  const { bq } = fixture.client({}, fixture.make({ maxMessageBytes: 5_000 }));
  // Both texts take 3,000 bytes in UTF-8, but the second takes 6,000 as escapes.
  await bq.publish(URN, { text: "\ufffd".repeat(1_000) });
  await assert.rejects(bq.publish(URN, { text: "\uffff".repeat(1_000) }), /limit 5000/);
});

/**
 * Tests which metadata a copy inherits from its original (`transports/artemis/message.ts`).
 *
 * A _copy_ is a message that is published from a received one, such as a delayed retry or a dead
 * letter. _Slots_ are the AMQP fields and `bq_*` properties that repeat parts of the envelope. The
 * _replay marker_ is the header that sets `ctx.replay`. The _peer_ is a plain AMQP client.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RetryAfterError } from "@bq/core";
import { settleOne } from "../../../features/testing/settle_one.ts";
import rhea from "rhea";
import { toDelivery, toMessage } from "../../../transports/artemis/message.ts";
import { Received } from "../../../transports/artemis/wire/decode.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import {
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";
import type { NativeMessage } from "./peer.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** AMQP fields that the contract does not use, and that a copy must keep. */
const AMQP_FIELDS = {
  priority: 7,
  message_id: "m-1",
  reply_to: "answers",
  group_id: "g-1",
  content_type: "application/json",
} as const;
const USER_PROPERTIES = {
  traceparent: SAMPLE_TRACEPARENT,
  tenant: "größe 7",
  answer: 42,
  flag: true,
  "x-hyphen": "h",
};

/**
 * Sends a message with the metadata above, and lets a worker fail it once. Its correlation id and
 * JMS type are "another", so that they differ from the values in the envelope.
 */
async function sendAndFailOnce(
  fixture: Fixture,
  body: string,
  retryDelayMs: number,
): Promise<void> {
  const { bq } = fixture.client({ maxAttempts: 10, retry: { baseMs: retryDelayMs } });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("fails");
  });
  await fixture.peer.send(fixture.queue, {
    body,
    correlation_id: "another",
    ...AMQP_FIELDS,
    message_annotations: { "x-opt-jms-type": "another", "x-opt-own": "kept" },
    application_properties: { ...USER_PROPERTIES, bq_replay_bypass: "1", _AMQ_DUPL_ID: "once" },
  });
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).retried, 1);
  await bq.close();
}

function assertHasAmqpFields(message: NativeMessage): void {
  assert.deepEqual({ ...message }, { ...message, ...AMQP_FIELDS });
}

// Contract: X5.
brokerTest(
  "a delayed retry is a scheduled copy with one more attempt and the original's metadata",
  async (fixture) => {
    await sendAndFailOnce(fixture, SAMPLE_BODY, 600_000);
    const transport = await fixture.transport();
    await eventually(async () => assert.equal((await transport.size(fixture.queue)).delayed, 1));

    // Make the broker deliver the copy now, so that the peer can read it.
    await fixture.peer.manage(`queue.${fixture.queue}`, "deliverScheduledMessages", "");
    const [copy = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(copy.body, sampleBodyWith({ attempts: '"attempts":1' }));
    assert.equal(copy.delivery_count ?? 0, 0);
    assertHasAmqpFields(copy);
    assert.equal(copy["subject"], SAMPLE_URN);
    assert.equal(copy.correlation_id, "another");
    const { "x-opt-delivery-time": dueAtMs, ...annotations } = { ...copy.message_annotations };
    assert.equal(typeof dueAtMs, "number");
    assert.deepEqual(annotations, { "x-opt-jms-type": "another", "x-opt-own": "kept" });
    // `_AMQ_DUPL_ID` is gone, because the broker would drop the copy as a duplicate.
    assert.deepEqual({ ...copy.application_properties }, {
      ...USER_PROPERTIES,
      "bq-replay-bypass": "1",
      bq_replay_bypass: "1",
      bq_schema_version: "1",
      bq_source_lang: "go",
      bq_attempts: "1",
      bq_app_id: "babelqueue",
      bq_delay: "600000",
    });
  },
);

for (const spelling of ["bq-replay-bypass", "bq_replay_bypass"]) {
  brokerTest(
    `${spelling} sets ctx.replay, and a retry's copy has both spellings of the marker`,
    async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 5, retry: { baseMs: 50 } });
      const replays: boolean[] = [];
      bq.handle(SAMPLE_URN, (_, { replay }) => {
        replays.push(replay);
        throw new Error("fails");
      });
      // The first message has the marker, and the second does not.
      for (const properties of [{ [spelling]: "1" }, {}]) {
        await fixture.peer.send(fixture.queue, {
          body: SAMPLE_BODY,
          application_properties: properties,
        });
        assert.equal((await bq.consume({ maxMessages: 1, waitMs: 10_000 })).retried, 1);
        const [copy = {}] = await fixture.peer.receive(fixture.queue);
        const { bq_replay_bypass, "bq-replay-bypass": hyphenated } = copy.application_properties!;
        const marker = spelling in properties ? "1" : undefined;
        assert.equal(bq_replay_bypass, marker);
        assert.equal(hyphenated, marker);
      }
      assert.deepEqual(replays, [true, false]);
    },
  );
}

brokerTest(
  "an immediate retry is a copy if the body counts more attempts than the broker",
  async (fixture) => {
    // The larger count applies, so raising the broker's from 0 to 1 would not count this attempt.
    await sendAndFailOnce(fixture, sampleBodyWith({ attempts: '"attempts":4' }), 0);
    const [copy = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(copy.body, sampleBodyWith({ attempts: '"attempts":5' }));
    assert.equal(copy.delivery_count ?? 0, 0);
    assert.equal(copy.application_properties?.["bq_attempts"], "5");
  },
);

brokerTest(
  "ctx.attempt rises by one per retry if both the body and the broker have counted attempts",
  async (fixture) => {
    const attempts: number[] = [];
    const { bq } = fixture.client({ maxAttempts: 7, retry: { baseMs: 0 } });
    bq.handle(SAMPLE_URN, (_, ctx) => {
      attempts.push(ctx.attempt);
      throw new Error("fails");
    });
    await fixture.peer.send(fixture.queue, { body: sampleBodyWith({ attempts: '"attempts":2' }) });
    for (let n = 0; n < 2; n++) await fixture.peer.receive(fixture.queue, 1, "fail");
    await bq.consume({ maxMessages: 5, waitMs: 30_000 });
    // Both counts start at 2, so the attempts run from 3 to `maxAttempts`.
    assert.deepEqual(attempts, [3, 4, 5, 6, 7]);
  },
);

brokerTest("a delayed retry's copy also counts an earlier requeued attempt", async (fixture) => {
  const { bq } = fixture.client({ maxAttempts: 7, retry: { baseMs: 0 } });
  // Attempt 1 is requeued, so only the broker counts it. The delay after attempt 2 needs a copy.
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    throw attempt === 1 ? new Error("fails") : new RetryAfterError(50);
  });
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  assert.equal((await bq.consume({ maxMessages: 2, waitMs: 30_000 })).retried, 2);
  await bq.close();
  const [copy = {}] = await fixture.peer.receive(fixture.queue);
  assert.equal(copy.body, sampleBodyWith({ attempts: '"attempts":2' }));
  assert.equal(copy.delivery_count ?? 0, 0);
});

brokerTest(
  "a dead letter keeps the original's metadata, except the replay marker and the delay",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 1 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    await fixture.peer.send(fixture.queue, {
      body: SAMPLE_BODY,
      ...AMQP_FIELDS,
      message_annotations: { "x-opt-delivery-time": Date.now() - 1 },
      application_properties: { ...USER_PROPERTIES, bq_replay_bypass: "1", bq_delay: "5" },
    });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    assertHasAmqpFields(record);
    assert.deepEqual({ ...record.message_annotations }, { "x-opt-jms-type": SAMPLE_URN });
    assert.deepEqual({ ...record.application_properties }, {
      ...USER_PROPERTIES,
      bq_schema_version: "1",
      bq_source_lang: "go",
      bq_attempts: "1",
      bq_app_id: "babelqueue",
    });
  },
);

brokerTest(
  "the dead letter of an unreadable body keeps the user's properties, and has no slots",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true });
    await fixture.peer.send(fixture.queue, {
      body: "not json",
      application_properties: { tenant: "7" },
    });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    assert.equal(JSON.parse(nativeText(record)).raw, "not json");
    assert.deepEqual({ ...record.application_properties }, { tenant: "7" });
    assert.equal(record.message_annotations, undefined);
  },
);

brokerTest(
  "the dead letter of a newer schema version has the broker's count, not the body's",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true });
    const newerBody = sampleBodyWith({ attempts: '"attempts":5' })
      .replace('"schema_version":1', '"schema_version":2');
    await fixture.peer.send(fixture.queue, { body: newerBody });
    for (let n = 0; n < 2; n++) await fixture.peer.receive(fixture.queue, 1, "fail");
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    // The peer failed 2 deliveries. The body's count of 5 is ignored.
    assert.equal(JSON.parse(nativeText(record)).dead_letter.attempts, 2);
    assert.equal(record.application_properties?.["bq_attempts"], "2");
  },
);

brokerTest(
  "publish() with 'verbatim' keeps the original's slots and properties unchanged",
  async (fixture) => {
    const transport = await fixture.transport();
    const properties = {
      bq_schema_version: "2",
      bq_attempts: "9",
      bq_replay_bypass: "1",
      ...USER_PROPERTIES,
    };
    await fixture.peer.send(fixture.queue, {
      body: "any",
      correlation_id: "c-1",
      message_annotations: { "x-opt-jms-type": "type-1" },
      application_properties: properties,
    });
    const subscription = await fixture.subscribe(transport);
    const [from] = await subscription.receive(1, 10_000);
    await transport.publish(fixture.dead, [{ body: from!.body, from: from!, verbatim: true }]);
    const [restored = {}] = await fixture.peer.receive(fixture.dead);
    assert.equal(restored.correlation_id, "c-1");
    assert.deepEqual({ ...restored.message_annotations }, { "x-opt-jms-type": "type-1" });
    assert.deepEqual({ ...restored.application_properties }, properties);
    await settleOne(subscription, from!, { kind: "ack" });
  },
);

/** Encodes a message with these properties, receives it, and returns its copy's property names. */
function propertyNamesOfCopy(application_properties: Record<string, unknown>): string[] {
  const message = rhea.message.encode({ body: SAMPLE_BODY, application_properties });
  const received = new Received({ message } as never, rhea as never);
  const from = toDelivery("shop", received);
  const copy = toMessage({ body: from.body, from }, 0, received);
  assert.ok(!(copy instanceof Uint8Array), "toMessage() returned encoded bytes");
  return Object.keys(copy.application_properties ?? {}).sort();
}

for (const spelling of ["bq-replay-bypass", "bq_replay_bypass"]) {
  test(`a new message with the header ${spelling} has the marker under both names`, () => {
    const outgoing = { body: Buffer.from(SAMPLE_BODY), headers: { [spelling]: "v1" } };
    const encoded = toMessage(outgoing, 0);
    assert.ok(encoded instanceof Uint8Array, "toMessage() did not return encoded bytes");
    const { application_properties: properties } = rhea.message.decode(Buffer.from(encoded));
    assert.equal(properties["bq-replay-bypass"], "v1");
    assert.equal(properties["bq_replay_bypass"], "v1");
  });
}

/** Bytes have no text form, so a property with this value never becomes a header. */
const BINARY = Buffer.from([0xff]);

const OMITTED_PROPERTIES = [
  { what: "an unnamed text property", name: "", value: "x" },
  { what: "an unnamed binary property", name: "", value: BINARY },
  { what: "a binary bq_delay", name: "bq_delay", value: BINARY },
  { what: "a binary replay marker", name: "bq_replay_bypass", value: BINARY },
  { what: "a binary replay marker with hyphens", name: "bq-replay-bypass", value: BINARY },
  { what: "a binary _AMQ_DUPL_ID", name: "_AMQ_DUPL_ID", value: BINARY },
  { what: "a binary __AMQ_CID", name: "__AMQ_CID", value: BINARY },
];

for (const { what, name, value } of OMITTED_PROPERTIES) {
  test(`a copy omits ${what}, but keeps the user's binary property`, () => {
    // The four `bq_*` properties are slots, which the copy takes from its body.
    assert.deepEqual(propertyNamesOfCopy({ [name]: value, signature: BINARY }), [
      "bq_app_id",
      "bq_attempts",
      "bq_schema_version",
      "bq_source_lang",
      "signature",
    ]);
  });
}

/**
 * Tests `transports/artemis/` against worked examples of the wire contract
 * (`docs/contract/artemis.md`), mostly on a real broker.
 *
 * _Slots_ are the AMQP fields and `bq_*` properties that repeat parts of the envelope. A message is
 * _gated_ if its `bq_schema_version` is unsupported, and _poison_ if its body is invalid. The
 * _peer_ is a plain AMQP client.
 *
 * `SAMPLE_BODY` has `data.id` 7. Its `meta` has the queue "shop", the language "go" and the
 * creation time 1,760,000,000,123.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { type Delivery, reconcile, versionGate } from "@bq/core/transport";
import rhea from "rhea";
import { bytes, text } from "../../fixtures/bytes.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { resolveOptions } from "../../../transports/artemis/options.ts";
import { toMessage } from "../../../transports/artemis/message.ts";
import {
  BODY_AFTER_TWO_ATTEMPTS,
  deadLetterText,
  META_MEMBER,
  SAMPLE_BODY,
  SAMPLE_TRACE_ID,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../contract/vectors.ts";
import { NOW_MS } from "../../contract/decisions.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Creates a clock whose `now()` is fixed, while `elapsed()` and `sleep()` use real time. */
const clockFixedAt = (now: number) => ({
  now: () => now,
  elapsed: () => performance.now(),
  sleep: (ms: number, signal?: AbortSignal): Promise<void> =>
    new Promise((resolve) => {
      const timer = setTimeout(resolve, ms);
      signal?.addEventListener("abort", () => {
        clearTimeout(timer);
        resolve();
      }, { once: true });
    }),
});

async function receiveOne(fixture: Fixture): Promise<Delivery> {
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 10_000);
  assert.ok(delivery !== undefined, "no message arrived within 10 s");
  return delivery;
}

// Contract: X2.
brokerTest(
  "publish() sends a durable text message with every slot, and with properties as strings",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const [message = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(message.body, SAMPLE_BODY);
    assert.equal(message.durable, true);
    assert.deepEqual({ ...message.message_annotations }, { "x-opt-jms-type": SAMPLE_URN });
    assert.equal(message.correlation_id, SAMPLE_TRACE_ID);
    assert.deepEqual(message.creation_time, new Date(1_760_000_000_123));
    assert.deepEqual({ ...message.application_properties }, {
      bq_schema_version: "1",
      bq_source_lang: "go",
      bq_attempts: "0",
      bq_app_id: "babelqueue",
    });
    assert.equal(message["subject"], SAMPLE_URN);
    assert.equal(message["content_type"], undefined);
    assert.equal(message["message_id"], undefined);
  },
);

test("toMessage() encodes the body as a string, the time as a timestamp and the annotation's name as a symbol", () => {
  const wire = toMessage({ body: bytes(SAMPLE_BODY) }, NOW_MS);
  assert.ok(wire instanceof Uint8Array, "toMessage() did not return encoded bytes");
  const hex = Buffer.from(wire).toString("hex");
  const hexOf = (value: string): string => Buffer.from(value).toString("hex");
  // 005377 starts a value section, and a1 f4 starts a string of 244 bytes.
  assert.ok(hex.includes(`005377a1f4${hexOf(SAMPLE_BODY)}`), `the body is not in ${hex}`);
  // 83 starts a timestamp, followed by the creation time in eight bytes.
  assert.ok(hex.includes("8300000199c82cc07b"), `the creation time is not in ${hex}`);
  // a3 0e starts a symbol of 14 bytes, and a1 13 starts a string of 19 bytes.
  assert.ok(
    hex.includes(`a30e${hexOf("x-opt-jms-type")}a113${hexOf(SAMPLE_URN)}`),
    `the annotation is not in ${hex}`,
  );
});

brokerTest(
  "the number of earlier attempts is the larger of the body's count and the broker's",
  async (fixture) => {
    const cases = [
      { bodyCount: 0, brokerCount: 0, expected: 0 },
      { bodyCount: 0, brokerCount: 2, expected: 2 },
      { bodyCount: 2, brokerCount: 1, expected: 2 },
      { bodyCount: 3, brokerCount: 3, expected: 3 },
      { bodyCount: 4, brokerCount: 0, expected: 4 },
    ];
    for (const { bodyCount, brokerCount, expected } of cases) {
      await fixture.peer.send(fixture.queue, {
        body: sampleBodyWith({ attempts: `"attempts":${bodyCount}` }),
      });
      for (let times = 0; times < brokerCount; times++) {
        await fixture.peer.receive(fixture.queue, 1, "fail");
      }
      const transport = await fixture.transport();
      const subscription = await fixture.subscribe(transport);
      const [delivery] = await subscription.receive(1, 10_000);
      const attempts = reconcile(bodyCount, delivery!.counting);
      assert.equal(
        attempts,
        expected,
        `body ${bodyCount} and broker ${brokerCount} gave ${attempts}`,
      );
      await settleOne(subscription, delivery!, { kind: "ack" });
      await transport.close();
    }
  },
);

// Contract: C139, X12.
brokerTest(
  "a failure below maxAttempts requeues the same body, and the broker counts one delivery",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true, maxAttempts: 3 });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("boom");
    });
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    await bq.close();
    const [message = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(message.body, SAMPLE_BODY);
    assert.equal(message.delivery_count, 1);
  },
);

for (const deadLetter of [true, false]) {
  const title = deadLetter ? "is dead-lettered" : "is dropped if deadLetter is off";
  // Contract: X13.
  brokerTest(`a message that fails its last attempt ${title}`, async (fixture) => {
    const { bq, seen } = fixture.client({
      deadLetter,
      maxAttempts: 3,
      clock: clockFixedAt(NOW_MS),
    });
    bq.handle(SAMPLE_URN, () => {
      throw null;
    });
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
    // The peer fails two deliveries, so the worker runs the third and last attempt.
    for (let n = 0; n < 2; n++) await fixture.peer.receive(fixture.queue, 1, "fail");
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const transport = await fixture.transport();
    await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 0));
    if (!deadLetter) return assert.equal(seen.of("dropped").length, 1);
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    const { attempts, dead_letter } = JSON.parse(nativeText(record));
    assert.equal(attempts, 3);
    assert.equal(dead_letter.attempts, 3);
    assert.equal(dead_letter.reason, "failed");
    assert.equal(dead_letter.original_queue, "shop");
    assert.equal(record.application_properties?.["bq_attempts"], "3");
  });
}

brokerTest(
  "a deadLetter settlement publishes its record byte for byte, with the URN as its JMS type",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: bytes(BODY_AFTER_TWO_ATTEMPTS) }]);
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    // The body ends in `"attempts":2}`. Raise that to 3, and append the `dead_letter` block.
    const record = BODY_AFTER_TWO_ATTEMPTS.replace(
      /2\}$/,
      `3,${deadLetterText("failed", 3, "shop")}}`,
    );
    await settleOne(subscription, delivery!, {
      kind: "deadLetter",
      record: bytes(record),
      queue: fixture.dead,
      reason: "failed",
    });
    const [message = {}] = await fixture.peer.receive(fixture.dead);
    assert.equal(message.body, record);
    assert.deepEqual({ ...message.message_annotations }, { "x-opt-jms-type": SAMPLE_URN });
  },
);

// Contract: X3.
brokerTest(
  "a body is read identically from a string value, a binary value or data sections",
  async (fixture) => {
    const whole = Buffer.from(SAMPLE_BODY);
    const halves = [whole.subarray(0, 100), whole.subarray(100)];
    const encodings = [
      { what: "a string value", body: SAMPLE_BODY },
      { what: "a binary value", body: whole },
      { what: "one data section", body: rhea.message.data_section(whole) },
      { what: "two data sections", body: rhea.message.data_sections(halves as never) },
    ];
    for (const { body } of encodings) await fixture.peer.send(fixture.queue, { body });
    const subscription = await fixture.subscribe(await fixture.transport());
    for (const { what } of encodings) {
      const [delivery] = await subscription.receive(1, 10_000);
      assert.equal(text(delivery!.body), SAMPLE_BODY, `${what} gave ${text(delivery!.body)}`);
      assert.ok(!delivery!.undecodable, `${what} is marked undecodable`);
      await settleOne(subscription, delivery!, { kind: "ack" });
    }
  },
);

// Contract: X4.
brokerTest(
  "a message is routed by its body if x-opt-jms-type is missing or names another URN",
  async (fixture) => {
    const { bq } = fixture.client();
    const handledIds: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ id }) => {
      handledIds.push(id);
    });
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
    await fixture.peer.send(fixture.queue, {
      body: SAMPLE_BODY,
      message_annotations: { "x-opt-jms-type": "urn:babel:other" },
    });
    await bq.consume({ maxMessages: 2, waitMs: 10_000 });
    assert.deepEqual(handledIds, [7, 7]);
  },
);

// Contract: X17.
test("artemis:// and artemis+ssl:// select TLS and the default port, and other schemes or a path are refused", () => {
  const targetOf = (url: string): unknown => {
    const { host, port, tls } = resolveOptions({ url }).target;
    return { host, port, tls: tls !== undefined };
  };
  assert.deepEqual(targetOf("artemis://h:5672"), { host: "h", port: 5672, tls: false });
  assert.deepEqual(targetOf("artemis://h"), { host: "h", port: 5672, tls: false });
  assert.deepEqual(targetOf("artemis://h:80"), { host: "h", port: 80, tls: false });
  assert.deepEqual(targetOf("artemis+ssl://h"), { host: "h", port: 5671, tls: true });
  assert.deepEqual(targetOf("artemis+ssl://[::1]:61617"), { host: "::1", port: 61617, tls: true });
  for (const url of ["amqp://h:5672", "amqps://h", "http://h", "artemis://h:5672/orders"]) {
    assert.throws(() => resolveOptions({ url }), { code: "invalid_option" }, url);
  }
});

// Contract: C75.
brokerTest(
  "a bq_schema_version that is the integer 1, null or empty passes, and other typed values are gated",
  async (fixture) => {
    const { types } = rhea;
    const passing = [null, 1, types.wrap_byte(1), types.wrap_ulong(1), types.wrap_long(1), ""];
    const gated = [2, -1, true, 1.5, Buffer.from("1"), new Date(1), types.wrap_symbol("2")];
    const subscription = await fixture.subscribe(await fixture.transport());
    const groups = [{ values: passing, expected: "pass" }, { values: gated, expected: "gated" }];
    for (const { values, expected } of groups) {
      for (const value of values) {
        const properties = { bq_schema_version: value };
        await fixture.peer.send(fixture.queue, {
          body: SAMPLE_BODY,
          application_properties: properties,
        });
        const [delivery] = await subscription.receive(1, 10_000);
        const verdict = versionGate(delivery!.schemaVersion);
        assert.equal(verdict, expected, `the version ${inspect(value)} gave '${verdict}'`);
        await settleOne(subscription, delivery!, { kind: "ack" });
      }
    }
  },
);

brokerTest(
  "a body of schema version 2 is poison, not gated, if bq_schema_version is 1",
  async (fixture) => {
    const body = sampleBodyWith({
      meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
    });
    await fixture.peer.send(fixture.queue, {
      body,
      application_properties: { bq_schema_version: "1" },
    });
    const { bq, seen } = fixture.client({ deadLetter: true });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.equal(seen.of("gated").length, 0);
    assert.equal(seen.of("poison").length, 1);
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    assert.equal(JSON.parse(nativeText(record)).dead_letter.reason, "poison");
  },
);

brokerTest(
  "a gated message's dead letter keeps its body and metadata, except the replay marker, so it is gated again",
  async (fixture) => {
    const properties = { bq_schema_version: "2", bq_attempts: "7", tenant: "7", answer: 42 };
    await fixture.peer.send(fixture.queue, {
      body: "not json",
      correlation_id: "c-1",
      group_id: "g-1",
      message_annotations: { "x-opt-jms-type": SAMPLE_URN },
      application_properties: { ...properties, bq_replay_bypass: "1" },
    });
    const { bq } = fixture.client({ deadLetter: true });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    await bq.close();
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    assert.equal(record.body, "not json");
    assert.equal(record.correlation_id, "c-1");
    assert.equal(record["group_id"], "g-1");
    assert.deepEqual({ ...record.message_annotations }, { "x-opt-jms-type": SAMPLE_URN });
    assert.deepEqual({ ...record.application_properties }, properties);

    // The peer moves the dead letter back to the queue.
    await fixture.peer.send(fixture.queue, {
      body: record.body,
      application_properties: { ...record.application_properties },
    });
    const delivery = await receiveOne(fixture);
    assert.equal(versionGate(delivery.schemaVersion), "gated");
  },
);

brokerTest(
  "onUnknownUrn 'dead_letter' dead-letters a gated message's raw body although deadLetter is off",
  async (fixture) => {
    const properties = { bq_schema_version: "2" };
    await fixture.peer.send(fixture.queue, {
      body: "not json",
      application_properties: properties,
    });
    const { bq } = fixture.client({ onUnknownUrn: "dead_letter" });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    assert.equal(nativeText((await fixture.peer.receive(fixture.dead))[0]!), "not json");
  },
);

brokerTest(
  "a gated message is requeued without counting a delivery if its dead letter cannot be written",
  async (fixture) => {
    const properties = { bq_schema_version: "2" };
    await fixture.peer.send(fixture.queue, {
      body: "not json",
      application_properties: properties,
    });
    await fixture.forbidDead();
    const { bq, seen } = fixture.client({ onUnknownUrn: "dead_letter" });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    await bq.close();
    assert.equal(seen.of("writeFailed").length, 1);
    const [message = {}] = await fixture.peer.receive(fixture.queue);
    assert.equal(message.body, "not json");
    assert.equal(message.delivery_count ?? 0, 0);
  },
);

// Contract: G9.
brokerTest(
  "headers are sent as properties, and the replay marker also gets a name that JMS allows",
  async (fixture) => {
    const { bq } = fixture.client();
    const headers = {
      traceparent: SAMPLE_TRACEPARENT,
      "bq-replay-bypass": "1",
      // These three are dropped: a header cannot set a slot, or have an empty name or value.
      bq_attempts: "99",
      "": "x",
      a: "",
    };
    await bq.publish(SAMPLE_URN, {}, { headers });
    const [message = {}] = await fixture.peer.receive(fixture.queue, 1, "release");
    const { bq_schema_version: _, bq_source_lang: __, ...rest } = {
      ...message.application_properties,
    };
    assert.deepEqual(rest, {
      bq_attempts: "0",
      bq_app_id: "babelqueue",
      traceparent: SAMPLE_TRACEPARENT,
      "bq-replay-bypass": "1",
      bq_replay_bypass: "1",
    });

    // The transport exposes the replay marker once, with hyphens, and does not expose slots as headers.
    const delivery = await receiveOne(fixture);
    assert.deepEqual({ ...delivery.headers }, {
      traceparent: SAMPLE_TRACEPARENT,
      "bq-replay-bypass": "1",
    });
  },
);

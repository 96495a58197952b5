/**
 * Worked cases of the contract on Artemis, on a real broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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

function vector(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** A clock that stands still while everything else goes on. */
const clockOf = (now: number) => ({
  now: () => now,
  elapsed: () => performance.now(),
  sleep: (ms: number, signal?: AbortSignal): Promise<void> =>
    new Promise((resolve) => {
      const timer = setTimeout(resolve, ms);
      signal?.addEventListener("abort", () => (clearTimeout(timer), resolve()), { once: true });
    }),
});

async function receiveOne(fixture: Fixture): Promise<Delivery> {
  const subscription = await fixture.subscribe(await fixture.transport());
  const [delivery] = await subscription.receive(1, 10_000);
  assert.ok(delivery !== undefined, "nothing came");
  return delivery;
}

// Contract: X2.
vector(
  "a publish is a durable text message with every slot and text properties",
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
    for (const slot of ["content_type", "message_id"]) {
      assert.equal(message[slot], undefined, slot);
    }
  },
);

test("on the wire: a string value, a timestamp, a symbol as the annotation's name", () => {
  const wire = toMessage({ body: bytes(SAMPLE_BODY) }, NOW_MS);
  assert.ok(wire instanceof Uint8Array);
  const hex = Buffer.from(wire).toString("hex");
  const utf8 = (value: string): string => Buffer.from(value).toString("hex");
  assert.ok(hex.includes(`005377a1f4${utf8(SAMPLE_BODY)}`), "the body");
  assert.ok(hex.includes("8300000199c82cc07b"), "the creation time");
  assert.ok(hex.includes(`a30e${utf8("x-opt-jms-type")}a113${utf8(SAMPLE_URN)}`), "the annotation");
});

vector("the larger of both counts is the number of earlier deliveries", async (fixture) => {
  for (const [body, count, reconciled] of [[0, 0, 0], [0, 2, 2], [2, 1, 2], [3, 3, 3], [4, 0, 4]]) {
    await fixture.peer.send(fixture.queue, {
      body: sampleBodyWith({ attempts: `"attempts":${body}` }),
    });
    for (let times = 0; times < count!; times++) {
      await fixture.peer.receive(fixture.queue, 1, "fail");
    }
    const transport = await fixture.transport();
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    assert.equal(reconcile(body!, delivery!.counting), reconciled, `${body} and ${count}`);
    await settleOne(subscription, delivery!, { kind: "ack" });
    await transport.close();
  }
});

// Contract: C139, X12.
vector("a failure below the cap is one counted return of the same bytes", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 3 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  await bq.close();
  const [message = {}] = await fixture.peer.receive(fixture.queue);
  assert.deepEqual([message.body, message.delivery_count], [SAMPLE_BODY, 1]);
});

for (const deadLetter of [true, false]) {
  const title = deadLetter ? "is a record" : "is dropped without dead-lettering";
  // Contract: X13.
  vector(`a message at its cap ${title}`, async (fixture) => {
    const { bq, seen } = fixture.client({ deadLetter, maxAttempts: 3, clock: clockOf(NOW_MS) });
    bq.handle(SAMPLE_URN, () => {
      throw null;
    });
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
    for (let times = 0; times < 2; times++) await fixture.peer.receive(fixture.queue, 1, "fail");
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const transport = await fixture.transport();
    await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 0));
    if (!deadLetter) return assert.equal(seen.of("dropped").length, 1);
    const [record = {}] = await fixture.peer.receive(fixture.dead);
    const { attempts, dead_letter } = JSON.parse(nativeText(record));
    assert.deepEqual([attempts, dead_letter.attempts, dead_letter.reason], [3, 3, "failed"]);
    assert.equal(dead_letter.original_queue, "shop");
    assert.equal(record.application_properties?.["bq_attempts"], "3");
  });
}

vector("the record of B2 is the body with the block, byte for byte", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(BODY_AFTER_TWO_ATTEMPTS) }]);
  const subscription = await fixture.subscribe(transport);
  const [delivery] = await subscription.receive(1, 10_000);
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
});

// Contract: X3.
vector(
  "a text, bytes as a value, and data sections are the same envelope",
  async (fixture) => {
    const whole = Buffer.from(SAMPLE_BODY);
    const halves = [whole.subarray(0, 100), whole.subarray(100)];
    const bodies = [
      SAMPLE_BODY,
      whole,
      rhea.message.data_section(whole),
      rhea.message.data_sections(halves as never),
    ];
    for (const body of bodies) await fixture.peer.send(fixture.queue, { body });
    const subscription = await fixture.subscribe(await fixture.transport());
    for (const _ of bodies) {
      const [delivery] = await subscription.receive(1, 10_000);
      assert.equal(text(delivery!.body), SAMPLE_BODY);
      assert.ok(!delivery!.undecodable);
      await settleOne(subscription, delivery!, { kind: "ack" });
    }
  },
);

// Contract: X4.
vector("a message without the type annotation is routed by its body", async (fixture) => {
  const { bq } = fixture.client();
  const came: unknown[] = [];
  bq.handle(SAMPLE_URN, ({ id }) => {
    came.push(id);
  });
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  await fixture.peer.send(fixture.queue, {
    body: SAMPLE_BODY,
    message_annotations: { "x-opt-jms-type": "urn:babel:other" },
  });
  await bq.consume({ maxMessages: 2, waitMs: 10_000 });
  assert.deepEqual(came, [7, 7]);
});

// Contract: X17.
test("the scheme is that of Artemis, and stands for AMQP with and without TLS", () => {
  const of = (url: string): unknown => {
    const { host, port, tls } = resolveOptions({ url }).target;
    return { host, port, tls: tls !== undefined };
  };
  assert.deepEqual(of("artemis://h:5672"), { host: "h", port: 5672, tls: false });
  assert.deepEqual(of("artemis://h"), { host: "h", port: 5672, tls: false });
  assert.deepEqual(of("artemis://h:80"), { host: "h", port: 80, tls: false });
  assert.deepEqual(of("artemis+ssl://h"), { host: "h", port: 5671, tls: true });
  assert.deepEqual(of("artemis+ssl://[::1]:61617"), { host: "::1", port: 61617, tls: true });
  for (const url of ["amqp://h:5672", "amqps://h", "http://h", "artemis://h:5672/orders"]) {
    assert.throws(() => resolveOptions({ url }), { code: "invalid_option" }, url);
  }
});

// Contract: C75.
vector(
  "the slot of another type passes as the integer 1 and as null, else it is gated",
  async (fixture) => {
    const { types } = rhea;
    const passing = [null, 1, types.wrap_byte(1), types.wrap_ulong(1), types.wrap_long(1), ""];
    const gated = [2, -1, true, 1.5, Buffer.from("1"), new Date(1), types.wrap_symbol("2")];
    const subscription = await fixture.subscribe(await fixture.transport());
    for (const [values, settlement] of [[passing, "pass"], [gated, "gated"]] as const) {
      for (const value of values) {
        const properties = { bq_schema_version: value };
        await fixture.peer.send(fixture.queue, {
          body: SAMPLE_BODY,
          application_properties: properties,
        });
        const [delivery] = await subscription.receive(1, 10_000);
        assert.equal(versionGate(delivery!.schemaVersion), settlement, String(value));
        await settleOne(subscription, delivery!, { kind: "ack" });
      }
    }
  },
);

vector("a slot of 1 over a body in another version is poison, not gated", async (fixture) => {
  const body = sampleBodyWith({
    meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
  });
  await fixture.peer.send(fixture.queue, {
    body,
    application_properties: { bq_schema_version: "1" },
  });
  const { bq, seen } = fixture.client({ deadLetter: true });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  assert.deepEqual([seen.of("gated").length, seen.of("poison").length], [0, 1]);
  const [record = {}] = await fixture.peer.receive(fixture.dead);
  assert.equal(JSON.parse(nativeText(record)).dead_letter.reason, "poison");
});

vector(
  "a gated record is the body with all that came beside it, and is gated again",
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
    assert.deepEqual([record.correlation_id, record["group_id"]], ["c-1", "g-1"]);
    assert.deepEqual({ ...record.message_annotations }, { "x-opt-jms-type": SAMPLE_URN });
    assert.deepEqual({ ...record.application_properties }, properties);
  },
);

vector(
  "strategy dead_letter writes the raw bytes though dead-lettering is off",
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

vector("when that write fails the message is released, uncounted", async (fixture) => {
  const properties = { bq_schema_version: "2" };
  await fixture.peer.send(fixture.queue, { body: "not json", application_properties: properties });
  await fixture.forbidDead();
  const { bq, seen } = fixture.client({ onUnknownUrn: "dead_letter" });
  await bq.consume({ maxMessages: 1, waitMs: 10_000 });
  await bq.close();
  assert.equal(seen.of("writeFailed").length, 1);
  const [message = {}] = await fixture.peer.receive(fixture.queue);
  assert.deepEqual([message.body, message.delivery_count ?? 0], ["not json", 0]);
});

// Contract: G9.
vector(
  "riders go along as properties, the replay marker under a name that JMS allows",
  async (fixture) => {
    const { bq } = fixture.client();
    const headers = {
      traceparent: SAMPLE_TRACEPARENT,
      "bq-replay-bypass": "1",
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
      bq_replay_bypass: "1",
    });
    const delivery = await receiveOne(fixture);
    assert.deepEqual({ ...delivery.headers }, {
      traceparent: SAMPLE_TRACEPARENT,
      "bq-replay-bypass": "1",
    });
  },
);

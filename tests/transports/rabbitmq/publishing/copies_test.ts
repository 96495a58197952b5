/**
 * Tests the AMQP properties and headers of republished messages (`transports/rabbitmq/message.ts`).
 *
 * A worker retries or releases a message by publishing a _copy_. The _projection_ is the set of
 * body fields that the wire contract repeats in properties and headers. A _foreign_ header belongs
 * to neither the contract nor the broker. A `deliveryMode` of 2 means persistent.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { Buffer } from "node:buffer";
import { RetryAfterError } from "@bq/core";
import type { RabbitMessage, RabbitProperties } from "@bq/rabbitmq";
import { quorumDelayQueueOf } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { copyProperties } from "../../../../transports/rabbitmq/message.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  SAMPLE_BODY,
  SAMPLE_MESSAGE_ID,
  SAMPLE_TRACE_ID,
  SAMPLE_URN,
} from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import {
  bodyOf,
  type Fixture,
  headersOf,
  ONE_MESSAGE,
  propertiesOf,
  withFixture,
} from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

/** Every property that a broker delivers unchanged. */
const PROPERTIES = {
  messageId: "own-id",
  timestamp: 1_760_000_000,
  appId: "somebody",
  priority: 4,
  expiration: "600000",
  correlationId: "own-correlation",
  replyTo: "answers",
  type: "urn:somebody:else",
  contentType: "text/plain",
  contentEncoding: "latin1",
} as const;

/** Foreign headers of every type that amqplib supports. */
const HEADERS = {
  text: "größe 7",
  empty: "",
  integer: 7,
  long: 1_099_511_627_776,
  double: 0.5,
  yes: true,
  nothing: null,
  list: [1, "a", { deep: [true] }],
  table: { a: 1, b: { c: "d" } },
  bytes: Buffer.from([0, 255, 128]),
  time: { "!": "timestamp", value: 1_760_000_000 },
};

/** The headers in the projection of `SAMPLE_BODY` after one failed attempt. */
const PROJECTED_HEADERS = { "x-attempts": 1, "x-schema-version": 1, "x-source-lang": "go" };

/** Puts a message on the queue and fails it once. */
async function failOnce(
  { client, admin, queue }: Fixture,
  body: string,
  properties: object,
  error: Error = new Error("boom"),
): Promise<void> {
  const { bq } = client({ maxAttempts: 3 });
  bq.handle(SAMPLE_URN, () => {
    throw error;
  });
  await admin.declare(queue);
  await admin.put(queue, body, properties);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
}

it("a retry copy has every property and every header of the original, of the same types", async (fixture) => {
  await failOnce(fixture, SAMPLE_BODY, { ...PROPERTIES, headers: HEADERS });
  const copy = await fixture.admin.take(fixture.queue);
  assert.equal(bodyOf(copy), BODY_AFTER_ONE_ATTEMPT);
  assert.deepEqual(propertiesOf(copy), { ...PROPERTIES, deliveryMode: 2 });
  assert.deepEqual(headersOf(copy), { ...HEADERS, ...PROJECTED_HEADERS });
});

it("a retry copy of a message without properties gets the full projection", async (fixture) => {
  await failOnce(fixture, SAMPLE_BODY, {});
  const copy = await fixture.admin.take(fixture.queue);
  assert.deepEqual(propertiesOf(copy), {
    type: SAMPLE_URN,
    correlationId: SAMPLE_TRACE_ID,
    messageId: SAMPLE_MESSAGE_ID,
    appId: "babelqueue",
    contentType: "application/json",
    contentEncoding: "utf-8",
    deliveryMode: 2,
  });
  assert.deepEqual(headersOf(copy), PROJECTED_HEADERS);
});

it("a released message keeps its bytes, properties and headers", async (fixture) => {
  const { bq } = fixture.client({ onUnknownUrn: "release" });
  // The extra spaces would not survive if the body were parsed and encoded again.
  const body = SAMPLE_BODY.replace('"data":', '"data" : ');
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, body, { ...PROPERTIES, headers: HEADERS });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const released = await fixture.admin.take(fixture.queue);
  assert.equal(bodyOf(released), body);
  assert.deepEqual(propertiesOf(released), { ...PROPERTIES, deliveryMode: 2 });
  assert.deepEqual(headersOf(released), { ...HEADERS, ...PROJECTED_HEADERS, "x-attempts": 0 });
});

// Contract: Q5.
it("a delayed retry waits in a delay queue", async (fixture) => {
  const { admin, queue } = fixture;
  await failOnce(
    fixture,
    SAMPLE_BODY,
    { ...PROPERTIES, headers: HEADERS },
    new RetryAfterError(60_000),
  );
  assert.equal(await admin.count(queue), 0);
  await eventually(async () =>
    assert.equal(await admin.count(quorumDelayQueueOf(queue, 60_000)), 1)
  );
});

it("a delayed retry returns after its delay with everything but its expiration", async (fixture) => {
  const { admin, queue } = fixture;
  const startedMs = performance.now();
  await failOnce(
    fixture,
    SAMPLE_BODY,
    { ...PROPERTIES, headers: HEADERS },
    new RetryAfterError(700),
  );
  await eventually(async () => assert.equal(await admin.count(queue), 1));
  const waitedMs = performance.now() - startedMs;
  assert.ok(waitedMs >= 700, `the retry came back after only ${waitedMs} ms`);
  const { expiration, ...otherProperties } = PROPERTIES;
  const copy = await admin.take(queue);
  assert.equal(bodyOf(copy), BODY_AFTER_ONE_ATTEMPT);
  assert.deepEqual(propertiesOf(copy), { ...otherProperties, deliveryMode: 2 });
  const { "x-death": deaths, "x-first-death-exchange": _, ...headers } = headersOf(copy);
  // 700 ms is rounded up to the shortest delay queue.
  assert.deepEqual(headers["x-first-death-queue"], quorumDelayQueueOf(queue, 1_000));
  assert.equal(
    (deaths as { "original-expiration": string }[])[0]!["original-expiration"],
    expiration,
  );
});

it("the copy after a delayed retry regains its expiration, and has none of the broker's death headers", async (fixture) => {
  const { client, admin, queue } = fixture;
  await failOnce(
    fixture,
    SAMPLE_BODY,
    { ...PROPERTIES, headers: { tenant: "7" } },
    new RetryAfterError(1),
  );
  await eventually(async () => assert.equal(await admin.count(queue), 1));

  // The message is back from its delay queue. It fails again, and is retried without a delay.
  const { bq } = client({ maxAttempts: 9 });
  const handlerHeaders: Record<string, string>[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => {
    handlerHeaders.push({ ...ctx.headers });
    throw new Error("boom");
  });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  assert.deepEqual(handlerHeaders, [{ tenant: "7" }]);
  const copy = await admin.take(queue);
  assert.equal(copy.properties.expiration, PROPERTIES.expiration);
  assert.deepEqual(headersOf(copy), { tenant: "7", ...PROJECTED_HEADERS, "x-attempts": 2 });
});

it("a delayed retry is not dropped if the original's x-death header names its work queue", async (fixture) => {
  const { admin, queue } = fixture;
  // The broker drops a message that it dead-letters into a queue named in its `x-death`, unless
  // that cycle includes a rejection.
  const death = {
    queue,
    reason: "expired",
    count: 1,
    exchange: "",
    "routing-keys": [queue],
    time: { "!": "timestamp", value: 1_760_000_000 },
  };
  await failOnce(fixture, SAMPLE_BODY, { headers: { "x-death": [death] } }, new RetryAfterError(1));
  await eventually(async () => assert.equal(await admin.count(queue), 1));
});

it("a retry copy is not sent to the queues in the original's CC and BCC headers", async (fixture) => {
  const { admin, queue } = fixture;
  const other = admin.queue();
  await admin.declare(other);
  await failOnce(fixture, SAMPLE_BODY, { headers: { CC: [other], BCC: [other] } });
  // `other` has only the original, which it gets once although both headers name it.
  assert.equal(await admin.count(other), 1);
  assert.equal(await admin.count(queue), 1);
});

it("a retry copy keeps a userId that names the connection's own user", async (fixture) => {
  await failOnce(fixture, SAMPLE_BODY, { userId: "guest" });
  assert.equal((await fixture.admin.take(fixture.queue)).properties.userId, "guest");
});

test("copyProperties() omits another user's userId, which the broker would refuse", () => {
  const original: RabbitMessage = {
    content: new Uint8Array(),
    fields: { deliveryTag: 1, exchange: "", routingKey: "q" },
    properties: { userId: "somebody" },
  };
  assert.equal(copyProperties(original, bytes(SAMPLE_BODY), 1, "guest").userId, undefined);
});

// Contract: Q14.
it("a dead letter has the full projection and the original's other metadata, but no expiration or replay header", async (fixture) => {
  const { client, admin, queue } = fixture;
  const { bq } = client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await admin.declare(queue);
  const headers = { ...HEADERS, "bq-replay-bypass": "1" };
  await admin.put(queue, SAMPLE_BODY, { ...PROPERTIES, headers });
  await bq.consume(ONE_MESSAGE);
  const record = await admin.take(`${queue}.dlq`);
  assert.deepEqual(propertiesOf(record), {
    type: SAMPLE_URN,
    correlationId: SAMPLE_TRACE_ID,
    messageId: SAMPLE_MESSAGE_ID,
    appId: "babelqueue",
    contentType: "application/json",
    contentEncoding: "utf-8",
    deliveryMode: 2,
    timestamp: PROPERTIES.timestamp,
    priority: PROPERTIES.priority,
    replyTo: PROPERTIES.replyTo,
  });
  assert.deepEqual(headersOf(record), { ...HEADERS, ...PROJECTED_HEADERS });
});

/** A readable envelope with an unknown schema version. It is poison, so `attempts` is ignored. */
const NEWER_BODY = SAMPLE_BODY.replace('"schema_version":1', '"schema_version":2')
  .replace('"attempts":0', '"attempts":5');
const NEWER_HEADERS = { "x-schema-version": 2, "x-source-lang": "go" };

for (
  const { what, body, sentHeaders, messageId, projectedHeaders } of [
    {
      what: "an unreadable body keeps the original's x-attempts",
      body: "not json",
      sentHeaders: { "x-attempts": 2 },
      messageId: PROPERTIES.messageId,
      projectedHeaders: {},
    },
    {
      what: "a newer envelope keeps the original's x-attempts",
      body: NEWER_BODY,
      sentHeaders: { "x-attempts": 2 },
      messageId: SAMPLE_MESSAGE_ID,
      projectedHeaders: NEWER_HEADERS,
    },
    {
      what: "a newer envelope without x-attempts reports 0 attempts",
      body: NEWER_BODY,
      sentHeaders: {},
      messageId: SAMPLE_MESSAGE_ID,
      projectedHeaders: { "x-attempts": 0, ...NEWER_HEADERS },
    },
    {
      what: "a newer envelope with a negative x-attempts reports 0 attempts",
      body: NEWER_BODY,
      sentHeaders: { "x-attempts": -5 },
      messageId: SAMPLE_MESSAGE_ID,
      projectedHeaders: { ...NEWER_HEADERS, "x-attempts": 0 },
    },
  ] as const
) {
  it(`the dead letter of ${what}, and has the original's foreign headers`, async ({ client, admin, queue }) => {
    const { bq } = client({ deadLetter: true });
    await admin.declare(queue);
    await admin.put(queue, body, { ...PROPERTIES, headers: { ...sentHeaders, tenant: "7" } });
    await bq.consume(ONE_MESSAGE);
    const record = await admin.take(`${queue}.dlq`);
    const headers = headersOf(record);
    assert.equal(JSON.parse(bodyOf(record)).dead_letter.attempts, headers["x-attempts"]);
    assert.equal(record.properties.messageId, messageId);
    assert.equal(record.properties.expiration, undefined);
    assert.deepEqual(headers, { tenant: "7", ...sentHeaders, ...projectedHeaders });
  });
}

it("a header that looks like an amqplib type annotation is copied or dropped with a warning, and string headers survive", async (fixture) => {
  const { client, admin, queue } = fixture;
  const { bq, seen } = client({ maxAttempts: 3 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await admin.declare(queue);
  // amqplib takes an own "!" key for a type annotation, but sends an inherited one as plain data.
  const hostile = { tenant: "7", trap: Object.create({ "!": "no such type" }) };
  await admin.put(queue, SAMPLE_BODY, { headers: hostile });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const copy = await admin.take(queue);
  const { trap, ...others } = headersOf(copy);
  assert.deepEqual(others, { tenant: "7", ...PROJECTED_HEADERS });
  assert.equal(bodyOf(copy), BODY_AFTER_ONE_ATTEMPT);
  const [warning] = seen.of("warning").filter(({ code }) => code === "headersLost");
  // Recent versions of amqplib can write such a table again; the oldest supported one cannot.
  if (warning) {
    assert.match(warning.message, /without some headers, because encoding failed/);
    assert.equal(trap, undefined);
  } else assert.deepEqual(trap, { "!": "table", value: { "!": "no such type" } });
});

test("copyProperties() omits a timestamp beyond the safe integer range, which amqplib cannot encode", () => {
  const original = (timestamp: number): RabbitMessage => ({
    content: new Uint8Array(),
    fields: { deliveryTag: 1, exchange: "", routingKey: "q" },
    properties: { timestamp, priority: 4 },
  });
  const body = bytes(SAMPLE_BODY);
  const propertiesOfCopy = (timestamp: number): RabbitProperties =>
    copyProperties(original(timestamp), body, 1, undefined);
  assert.equal(propertiesOfCopy(2 ** 64).timestamp, undefined);
  assert.equal(propertiesOfCopy(2 ** 64).priority, 4);
  assert.equal(propertiesOfCopy(Number.MAX_SAFE_INTEGER).timestamp, Number.MAX_SAFE_INTEGER);
  assert.equal(propertiesOfCopy(0).timestamp, 0);
});

it("handlers see scalar and byte headers as strings, while other types are hidden but preserved", async (fixture) => {
  const { bq } = fixture.client({ maxAttempts: 3 });
  const handlerHeaders: Record<string, string>[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => {
    handlerHeaders.push({ ...ctx.headers });
    throw new Error("boom");
  });
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, {
    headers: { ...HEADERS, bytes: Buffer.from("grün") },
  });
  await bq.consume(ONE_MESSAGE);
  assert.deepEqual(handlerHeaders, [{
    text: "größe 7",
    integer: "7",
    long: "1099511627776",
    double: "0.5",
    yes: "true",
    bytes: "grün",
  }]);

  // The retry copy still has the hidden headers.
  await bq.close();
  const copy = await fixture.admin.take(fixture.queue);
  assert.deepEqual(headersOf(copy), {
    ...HEADERS,
    bytes: Buffer.from("grün"),
    ...PROJECTED_HEADERS,
  });
});

it("a publish with 'from' inherits foreign headers and gets a new projection, unless 'verbatim' keeps the old one", async (fixture) => {
  const { admin, queue } = fixture;
  const { transport } = await fixture.open();
  const target = admin.queue();
  await admin.declare(queue);
  const headers = { tenant: "7", n: 5, "x-attempts": 9 };
  await admin.put(queue, SAMPLE_BODY, { ...PROPERTIES, headers });
  const { signal } = new AbortController();
  const subscription = await transport.subscribe(queue, {
    prefetch: 1,
    receiving: signal,
    lost: () => {},
  });
  const [delivery] = await subscription.receive(1, 10_000);
  const body = bytes(BODY_AFTER_ONE_ATTEMPT);
  await transport.publish(target, [
    { body, from: delivery!, headers: { tenant: "8" } },
    { body, from: delivery!, verbatim: true },
  ]);
  await settleOne(subscription, delivery!, { kind: "ack" });
  const moved = await admin.take(target);
  assert.deepEqual(headersOf(moved), { tenant: "8", n: 5, ...PROJECTED_HEADERS });
  assert.equal(moved.properties.type, SAMPLE_URN);
  assert.equal(moved.properties.priority, 4);
  const verbatim = await admin.take(target);
  assert.deepEqual(headersOf(verbatim), headers);
  assert.deepEqual(propertiesOf(verbatim), { ...PROPERTIES, deliveryMode: 2 });
});

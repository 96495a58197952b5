/**
 * Properties and headers of messages that are retried, delayed or dead-lettered.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { Buffer } from "node:buffer";
import { RetryAfterError } from "@bq/core";
import { quorumDelayQueueOf, type RabbitMessage, type RabbitProperties } from "@bq/rabbitmq";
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

/** Headers of every kind that the client knows. */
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

const CONTRACT = { "x-attempts": 1, "x-schema-version": 1, "x-source-lang": "go" };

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
  assert.deepEqual(headersOf(copy), { ...HEADERS, ...CONTRACT });
});

it("a retry copy of a bare message has the whole projection", async (fixture) => {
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
  assert.deepEqual(headersOf(copy), CONTRACT);
});

it("a released message keeps its bytes, properties and headers", async (fixture) => {
  const { bq } = fixture.client({ onUnknownUrn: "release" });
  const body = SAMPLE_BODY.replace('"data":', '"data" : ');
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, body, { ...PROPERTIES, headers: HEADERS });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const again = await fixture.admin.take(fixture.queue);
  assert.equal(bodyOf(again), body);
  assert.deepEqual(propertiesOf(again), { ...PROPERTIES, deliveryMode: 2 });
  assert.deepEqual(headersOf(again), { ...HEADERS, ...CONTRACT, "x-attempts": 0 });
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
  await eventually(async () => await admin.count(quorumDelayQueueOf(queue, 60_000)) === 1);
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
  await eventually(async () => await admin.count(queue) === 1);
  assert.ok(performance.now() - startedMs >= 700, "it waits");
  const { expiration, ...rest } = PROPERTIES;
  const back = await admin.take(queue);
  assert.equal(bodyOf(back), BODY_AFTER_ONE_ATTEMPT);
  assert.deepEqual(propertiesOf(back), { ...rest, deliveryMode: 2 });
  const { "x-death": deaths, "x-first-death-exchange": _, ...headers } = headersOf(back);
  assert.deepEqual(headers["x-first-death-queue"], quorumDelayQueueOf(queue, 1_000));
  assert.equal(
    (deaths as { "original-expiration": string }[])[0]!["original-expiration"],
    expiration,
  );
});

it("after a delay the next copy has the expiration again, and none of the broker's records", async (fixture) => {
  const { client, admin, queue } = fixture;
  await failOnce(
    fixture,
    SAMPLE_BODY,
    { ...PROPERTIES, headers: { tenant: "7" } },
    new RetryAfterError(1),
  );
  await eventually(async () => await admin.count(queue) === 1);
  const { bq } = client({ maxAttempts: 9 });
  const seen: Record<string, string>[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => {
    seen.push({ ...ctx.headers });
    throw new Error("boom");
  });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  assert.deepEqual(seen, [{ tenant: "7" }]);
  const copy = await admin.take(queue);
  assert.equal(copy.properties.expiration, PROPERTIES.expiration);
  assert.deepEqual(headersOf(copy), { tenant: "7", ...CONTRACT, "x-attempts": 2 });
});

it("a message that says it died here before is not dropped on its way from a delay queue", async (fixture) => {
  const { admin, queue } = fixture;
  // The broker drops a message that comes to a queue of its own record in which nothing was rejected.
  const death = {
    queue,
    reason: "expired",
    count: 1,
    exchange: "",
    "routing-keys": [queue],
    time: { "!": "timestamp", value: 1_760_000_000 },
  };
  await failOnce(fixture, SAMPLE_BODY, { headers: { "x-death": [death] } }, new RetryAfterError(1));
  await eventually(async () => await admin.count(queue) === 1);
});

it("a copy goes to its queue alone, whatever further recipients the original had", async (fixture) => {
  const { admin, queue } = fixture;
  const other = admin.queue();
  await admin.declare(other);
  await failOnce(fixture, SAMPLE_BODY, { headers: { CC: [other], BCC: [other] } });
  // Both name it, and a queue gets a message once: the original.
  assert.equal(await admin.count(other), 1);
  assert.equal(await admin.count(queue), 1);
});

it("a message with a user's name on it is retried, with the name where it is ours", async (fixture) => {
  await failOnce(fixture, SAMPLE_BODY, { userId: "guest" });
  assert.equal((await fixture.admin.take(fixture.queue)).properties.userId, "guest");
});

// Contract: Q14.
it("a dead-letter record has the whole projection and what the original had beside it, and never expires", async (fixture) => {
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
  assert.deepEqual(headersOf(record), { ...HEADERS, ...CONTRACT });
});

/** A readable envelope with an unknown version; its count of attempts does not count. */
const NEWER = SAMPLE_BODY.replace('"schema_version":1', '"schema_version":2')
  .replace('"attempts":0', '"attempts":5');
const NEWER_SLOTS = { "x-schema-version": 2, "x-source-lang": "go" };

for (
  const [what, body, beside, messageId, slots] of [
    ["cannot be read", "not json", { "x-attempts": 2 }, PROPERTIES.messageId, {}],
    ["is newer", NEWER, { "x-attempts": 2 }, SAMPLE_MESSAGE_ID, NEWER_SLOTS],
    ["is newer and was not counted", NEWER, {}, SAMPLE_MESSAGE_ID, {
      "x-attempts": 0,
      ...NEWER_SLOTS,
    }],
    ["has no possible count", NEWER, { "x-attempts": -5 }, SAMPLE_MESSAGE_ID, {
      ...NEWER_SLOTS,
      "x-attempts": 0,
    }],
  ] as const
) {
  it(`a record of what ${what} says what the original said, the count included`, async ({ client, admin, queue }) => {
    const { bq } = client({ deadLetter: true });
    await admin.declare(queue);
    await admin.put(queue, body, { ...PROPERTIES, headers: { ...beside, tenant: "7" } });
    await bq.consume(ONE_MESSAGE);
    const record = await admin.take(`${queue}.dlq`);
    const headers = headersOf(record);
    assert.equal(JSON.parse(bodyOf(record)).dead_letter.attempts, headers["x-attempts"]);
    assert.equal(record.properties.messageId, messageId);
    assert.equal(record.properties.expiration, undefined);
    assert.deepEqual(headers, { tenant: "7", ...beside, ...slots });
  });
}

it("an unusual header is copied, or else left out with a warning, and the texts stay", async (fixture) => {
  const { client, admin, queue } = fixture;
  const { bq, seen } = client({ maxAttempts: 3 });
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await admin.declare(queue);
  // A table with this name in it is the client's own notation for a type; an inherited one is written.
  const hostile = { tenant: "7", trap: Object.create({ "!": "no such type" }) };
  await admin.put(queue, SAMPLE_BODY, { headers: hostile });
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const copy = await admin.take(queue);
  const { trap, ...others } = headersOf(copy);
  assert.deepEqual(others, { tenant: "7", ...CONTRACT });
  assert.equal(bodyOf(copy), BODY_AFTER_ONE_ATTEMPT);
  const [warning] = seen.of("warning").filter(({ code }) => code === "headersLost");
  // Recent versions of amqplib can write such a table again; the oldest supported one cannot.
  if (warning) {
    assert.match(warning.message, /without some headers, because encoding failed/);
    assert.equal(trap, undefined);
  } else assert.deepEqual(trap, { "!": "table", value: { "!": "no such type" } });
});

test("a timestamp that has lost its digits is left out, since the client does not write it again", () => {
  const original = (timestamp: number): RabbitMessage => ({
    content: new Uint8Array(),
    fields: { deliveryTag: 1, exchange: "", routingKey: "q" },
    properties: { timestamp, priority: 4 },
  });
  const body = bytes(SAMPLE_BODY);
  const carriedOn = (timestamp: number): RabbitProperties =>
    copyProperties(original(timestamp), body, 1, undefined);
  assert.equal(carriedOn(2 ** 64).timestamp, undefined);
  assert.equal(carriedOn(2 ** 64).priority, 4);
  assert.equal(carriedOn(Number.MAX_SAFE_INTEGER).timestamp, Number.MAX_SAFE_INTEGER);
  assert.equal(carriedOn(0).timestamp, 0);
});

it("handlers see foreign headers as texts; other types are hidden and preserved", async (fixture) => {
  const { bq } = fixture.client();
  const seen: Record<string, string>[] = [];
  bq.handle(SAMPLE_URN, (_, ctx) => void seen.push({ ...ctx.headers }));
  await fixture.admin.declare(fixture.queue);
  await fixture.admin.put(fixture.queue, SAMPLE_BODY, {
    headers: { ...HEADERS, bytes: Buffer.from("grün") },
  });
  await bq.consume(ONE_MESSAGE);
  assert.deepEqual(seen, [{
    text: "größe 7",
    integer: "7",
    long: "1099511627776",
    double: "0.5",
    yes: "true",
    bytes: "grün",
  }]);
});

it("a message that continues another one elsewhere keeps its headers and gets a new projection; verbatim keeps all", async (fixture) => {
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
  const continued = await admin.take(target);
  assert.deepEqual(headersOf(continued), { tenant: "8", n: 5, ...CONTRACT });
  assert.equal(continued.properties.type, SAMPLE_URN);
  assert.equal(continued.properties.priority, 4);
  const verbatim = await admin.take(target);
  assert.deepEqual(headersOf(verbatim), headers);
  assert.deepEqual(propertiesOf(verbatim), { ...PROPERTIES, deliveryMode: 2 });
});

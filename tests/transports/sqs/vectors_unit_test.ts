/**
 * Tests the parts of `transports/sqs/` that need no server: attributes and bodies (`message.ts`),
 * FIFO ids (`publishing/fifo.ts`), options, errors, and how `connection.ts` treats a request that
 * fails or gets no response. A _probe_ is a `ListQueues` request that checks whether SQS is
 * reachable.
 *
 * SQS allows ten attributes per message. Six _contract attributes_ repeat fields of the envelope,
 * which leaves four for headers.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { firstOf, projectionOf } from "@bq/core/transport";
import { sqs } from "@bq/sqs";
import { bytes } from "../../fixtures/bytes.ts";
import { parseMaxReceiveCount } from "../../../transports/sqs/receiving/queue_settings.ts";
import type { ClientAdapter } from "../../../transports/sqs/client.ts";
import { BrokerConnection, RequestSender } from "../../../transports/sqs/connection.ts";
import { connectionError, errorKindOf } from "../../../transports/sqs/errors.ts";
import { chooseFifoIds, type FifoIds } from "../../../transports/sqs/publishing/fifo.ts";
import { buildAttributes, decodeBody, sizeOfMessage } from "../../../transports/sqs/message.ts";
import { resolveOptions } from "../../../transports/sqs/options.ts";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const body = bytes(SAMPLE_BODY);
const message = JSON.parse(SAMPLE_BODY);

// Contract: S2.
test("SQS: buildAttributes() writes the six contract attributes, and none for attempts", () => {
  const { attributes, droppedHeaders } = buildAttributes({ body }, projectionOf(body), undefined);
  assert.deepEqual(attributes, {
    "bq-job": { DataType: "String", StringValue: message.job },
    "bq-trace-id": { DataType: "String", StringValue: message.trace_id },
    "bq-message-id": { DataType: "String", StringValue: message.meta.id },
    "bq-schema-version": { DataType: "Number", StringValue: "1" },
    "bq-source-lang": { DataType: "String", StringValue: message.meta.lang },
    "bq-created-at": { DataType: "Number", StringValue: String(message.meta.created_at) },
  });
  assert.deepEqual(droppedHeaders, []);
});

// Contract: C314.
test("SQS: headers fill the four free attributes in sorted order, and never replace a contract attribute", () => {
  const names = [..."hgfedcba"];
  const headers = Object.fromEntries([...names, "bq-job"].map((name) => [name, "x"]));
  const { attributes, droppedHeaders } = buildAttributes(
    { body, headers },
    projectionOf(body),
    undefined,
  );
  assert.deepEqual(Object.keys(attributes).slice(6), ["a", "b", "c", "d"]);
  assert.equal(attributes["bq-job"]?.StringValue, message.job);
  assert.deepEqual(droppedHeaders, ["e", "f", "g", "h"]);
});

test("SQS: a header whose name or value SQS forbids is dropped", () => {
  const built = buildAttributes(
    { body, headers: { "größe": "7", "a..b": "1", ok: "\u0001" } },
    null,
    undefined,
  );
  assert.deepEqual(built, { attributes: {}, droppedHeaders: ["a..b", "größe", "ok"] });
});

test("SQS: the replay marker gets an attribute before the other headers (S9, C191)", () => {
  const headers = { A: "x", B: "x", C: "x", D: "x", "bq-replay-bypass": "1" };
  assert.deepEqual(
    buildAttributes({ body, headers }, projectionOf(body), undefined).droppedHeaders,
    ["D"],
  );
});

// Contract: C161.
test("SQS: publish() rejects a delay above 15 minutes, and names the alternatives", async () => {
  const standard = new BabelQueue(sqs());
  await assert.rejects(standard.publish(message.job, {}, { delayMs: 901_000 }), {
    code: "unsupported",
    message: /delay 901000 ms exceeds the maximum of 900000 ms; .*Scheduler.*RetryAfterError/,
  });
  await standard.close();
});

// Contract: C161.
test("SQS FIFO: publish() rejects any delay, and names the alternative", async () => {
  const fifo = new BabelQueue(sqs({ fifo: true }));
  await assert.rejects(fifo.publish(message.job, {}, { delayMs: 1 }), {
    code: "unsupported",
    message: /FIFO queue cannot delay.*DelaySeconds.*1 ms/,
  });
  await fifo.close();
});

/** Chooses the ids for a publish of the sample message to `q.fifo`. A random id is "unique". */
function fifoIdsOf(outgoing: object): FifoIds {
  return chooseFifoIds({
    queue: "q.fifo",
    outgoing: { body, ...outgoing },
    projection: projectionOf(body),
    native: undefined,
    randomId: () => "unique",
  }, { groupId: undefined, contentBasedDeduplication: false });
}

function deadLetterBody(reason: string): Uint8Array {
  return bytes(
    SAMPLE_BODY.slice(0, -1) + `,"dead_letter":{"reason":"${reason}","failed_at":1760000000999}}`,
  );
}

const ID_WITH_FAILED_AT = `${message.meta.id}:1760000000999`;
const DEAD_LETTER_DELIVERY = {
  queue: "q-dlq.fifo",
  body: deadLetterBody("failed"),
  headers: {},
  counting: {},
};

// A worker sets `recordOf` on a dead letter. `from` is the delivery that a message derives from.
const FIFO_IDS = [
  {
    title: "a message without a key is grouped by its queue, and deduplicated by its id",
    outgoing: {},
    expected: { MessageGroupId: "q.fifo", MessageDeduplicationId: message.meta.id },
  },
  {
    title: "a message with a key is grouped by that key",
    outgoing: { key: "k7" },
    expected: { MessageGroupId: "k7", MessageDeduplicationId: message.meta.id },
  },
  {
    title: "a dead letter is grouped by meta.queue, and deduplicated by its id and failed_at",
    outgoing: { body: deadLetterBody("failed"), recordOf: "q.fifo" },
    expected: { MessageGroupId: message.meta.queue, MessageDeduplicationId: ID_WITH_FAILED_AT },
  },
  {
    title: "a dead letter that is published as a plain message is grouped by its target queue",
    outgoing: { body: deadLetterBody("failed") },
    expected: { MessageGroupId: "q.fifo", MessageDeduplicationId: ID_WITH_FAILED_AT },
  },
  {
    title: "a redriven message is deduplicated by its id and its dead letter's failed_at",
    outgoing: { from: DEAD_LETTER_DELIVERY },
    expected: { MessageGroupId: "q.fifo", MessageDeduplicationId: ID_WITH_FAILED_AT },
  },
];

for (const { title, outgoing, expected } of FIFO_IDS) {
  test(`SQS FIFO: ${title}`, () => {
    assert.deepEqual(fifoIdsOf(outgoing), expected);
  });
}

test("SQS FIFO: the dead letter of a poison message gets a random deduplication id", () => {
  const ids = fifoIdsOf({ body: deadLetterBody("poison"), recordOf: "q.fifo" });
  assert.equal(ids.MessageDeduplicationId, "unique");
});

test("SQS FIFO: a verbatim copy gets a random deduplication id", () => {
  const ids = fifoIdsOf({ from: DEAD_LETTER_DELIVERY, verbatim: true });
  assert.equal(ids.MessageDeduplicationId, "unique");
});

test("SQS FIFO: chooseFifoIds() throws for a key that is not a valid group id", () => {
  assert.throws(() => fifoIdsOf({ key: "not a group" }), /cannot be a message group/);
});

const decodeText = (text: string): string => decodeBody("shop", bytes(text));

test("SQS: decodeBody() preserves valid XML text, including a byte order mark and U+FFFD", () => {
  assert.equal(decodeText("é😀<&>\r\n\t"), "é😀<&>\r\n\t");
  assert.equal(decodeText("\ufeff{}"), "\ufeff{}");
  assert.equal(decodeText("a\ufffd"), "a\ufffd");
});

test("SQS: decodeBody() throws for a character that XML forbids, and names it", () => {
  assert.throws(() => decodeText("a\u0000"), {
    code: "publish_failed",
    message: /1 of the body is U\+0000/,
  });
  assert.throws(() => decodeText("\ufffe"), { code: "publish_failed", message: /U\+FFFE/ });
});

test("SQS: decodeBody() throws for an empty body", () => {
  assert.throws(() => decodeText(""), /the body is empty/);
});

test("SQS: decodeBody() throws for invalid UTF-8", () => {
  assert.throws(() => decodeBody("shop", Uint8Array.of(0x7b, 0xff)), /not UTF-8/);
});

test("SQS: sizeOfMessage() adds the bytes of the body and of each attribute's name, type and value", () => {
  const attributes = { ab: { DataType: "String", StringValue: "é" } };
  assert.equal(sizeOfMessage(new Uint8Array(10), attributes), 10 + 2 + 6 + 2);
});

// Contract: S30.
test("SQS: the URL sets the region, endpoint and options, and an explicit option overrides it", () => {
  const options = resolveOptions({
    url: "sqs://eu-central-1?endpoint=http%3A%2F%2Flocalhost%3A9324&prefix=http://h/1/&fifo=yes" +
      "&group_id=g&content_dedup=1&wait_time=5&visibility_timeout=60",
    waitTimeMs: 2_500,
  });
  assert.equal(options.region, "eu-central-1");
  assert.equal(options.endpoint, "http://localhost:9324");
  assert.equal(options.prefix, "http://h/1");
  assert.equal(options.fifo, true);
  assert.equal(options.groupId, "g");
  assert.equal(options.contentBasedDeduplication, true);
  // `waitTimeMs` overrides `wait_time`, and is rounded down to seconds.
  assert.equal(options.waitSeconds, 2);
  assert.equal(options.visibilitySeconds, 60);
});

const INVALID_URLS = [
  { what: "a path", url: "sqs://r/q" },
  { what: "credentials", url: "sqs://a:b@r" },
  { what: "an invalid boolean", url: "sqs://r?fifo=maybe" },
  { what: "an unknown parameter", url: "sqs://r?x=1" },
  { what: "another scheme", url: "http://r" },
];

for (const { what, url } of INVALID_URLS) {
  test(`SQS: sqs() throws for a URL with ${what}`, () => {
    assert.throws(() => sqs(url), { code: "invalid_option" });
  });
}

test("SQS: sqs() throws for a visibilityTimeoutMs above 12 hours", () => {
  assert.throws(() => sqs({ visibilityTimeoutMs: 43_200_001 }), /43200000/);
});

test("SQS: sqs() throws if both client and endpoint are set", () => {
  assert.throws(() => sqs({ client: { send: () => Promise.resolve() }, endpoint: "http://h" }), {
    code: "invalid_option",
    message: /'endpoint' together with 'client'/,
  });
});

const sdkError = (name: string, status?: number): Error =>
  Object.assign(new Error("said"), {
    name,
    ...(status === undefined ? {} : { $metadata: { httpStatusCode: status } }),
  });

const ERROR_KINDS = [
  { name: "AWS.SimpleQueueService.NonExistentQueue", status: 400, kind: "fatal" },
  { name: "QueueDoesNotExist", status: 400, kind: "fatal" },
  { name: "AccessDenied", status: 403, kind: "fatal" },
  { name: "ExpiredToken", status: 403, kind: "fatal" },
  { name: "ThrottlingException", status: 400, kind: "busy" },
  { name: "RequestThrottled", status: 400, kind: "busy" },
  { name: "KMS.ThrottlingException", status: 400, kind: "busy" },
  { name: "KMS.DisabledException", status: 400, kind: "fatal" },
  { name: "SyntaxError", status: 200, kind: "lost" },
  { name: "Unknown", status: 503, kind: "busy" },
  { name: "ReceiptHandleIsInvalid", status: 400, kind: "expired" },
  { name: "InvalidAttributeValue", status: 400, kind: "refused" },
  { name: "TypeError", status: undefined, kind: "lost" },
];

for (const { name, status, kind } of ERROR_KINDS) {
  test(`SQS: errorKindOf() classifies ${name} with status ${status} as '${kind}'`, () => {
    assert.equal(errorKindOf(sdkError(name, status)), kind);
  });
}

test("SQS: connectionError() makes AccessDenied fatal, and names the missing permission", () => {
  const denied = connectionError("receive from 'shop'", sdkError("AccessDenied", 403));
  assert.match(denied.message, /lack the permission sqs:ReceiveMessage/);
  assert.equal(denied.fatal, true);
});

test("SQS: connectionError() explains that a token has expired", () => {
  assert.match(connectionError("x", sdkError("ExpiredToken", 403)).message, /has expired/);
});

const ERROR_HINTS = [
  { name: "AWS.SimpleQueueService.NonExistentQueue", hint: /does not exist in this region/ },
  { name: "QueueDoesNotExist", hint: /does not exist in this region/ },
  { name: "KMS.DisabledException", hint: /check the permissions for the KMS key/ },
];

for (const { name, hint } of ERROR_HINTS) {
  test(`SQS: connectionError() adds a hint to ${name}`, () => {
    assert.match(connectionError("receive from 'shop'", sdkError(name, 400)).message, hint);
  });
}

/** Returns the arguments for a connection whose client gives every request to `respond`. */
function connectionArguments(
  respond: (signal: AbortSignal) => Promise<never>,
): ConstructorParameters<typeof RequestSender> {
  const client: ClientAdapter = {
    call: (_name, _input, signal) => respond(signal),
    canRenewCredentials: true,
    skewMs: () => 0,
    destroy() {},
  };
  return [client, context({ clock: fakeClock() }), undefined, new AbortController().signal];
}

/** No rule in `errors.ts` lists the name "Unlisted", so only its status classifies it. */
const LOOKUP_ERRORS = [
  { name: "Unlisted", status: 400, fatal: true },
  { name: "Unlisted", status: 404, fatal: true },
  { name: "QueueDoesNotExist", status: 400, fatal: true },
  { name: "Unlisted", status: 429, fatal: false },
  { name: "Unlisted", status: 500, fatal: false },
  { name: "RequestThrottled", status: 400, fatal: false },
  // The client can renew its credentials, so the next lookup may succeed.
  { name: "ExpiredToken", status: 403, fatal: false },
];

for (const { name, status, fatal } of LOOKUP_ERRORS) {
  test(`SQS: ${name} with status ${status} from GetQueueUrl is ${fatal ? "fatal" : "not fatal"}`, async () => {
    const fail = (): Promise<never> => Promise.reject(sdkError(name, status));
    const sender = new RequestSender(...connectionArguments(fail));
    await assert.rejects(sender.urlOf("shop"), { message: /^Cannot find queue 'shop'/, fatal });
  });
}

test("SQS: close() aborts a probe that has got no response", async () => {
  const probes: AbortSignal[] = [];
  const connection = new BrokerConnection(...connectionArguments((signal) => {
    probes.push(signal);
    return firstOf(new Promise<never>(() => {}), signal);
  }));
  const rejected = assert.rejects(connection.open(), /it was closed/);
  assert.deepEqual(probes.map(({ aborted }) => aborted), [false]);

  // The clock never advances, so no timeout can abort the probe.
  connection.close();
  assert.deepEqual(probes.map(({ aborted }) => aborted), [true]);
  await rejected;
});

test("SQS: parseMaxReceiveCount() accepts a string or a number", () => {
  assert.equal(parseMaxReceiveCount('{"maxReceiveCount":"3"}'), 3);
  assert.equal(parseMaxReceiveCount('{"maxReceiveCount":5}'), 5);
});

test("SQS: parseMaxReceiveCount() returns undefined for a missing or invalid policy", () => {
  assert.equal(parseMaxReceiveCount(undefined), undefined);
  assert.equal(parseMaxReceiveCount("nonsense"), undefined);
});

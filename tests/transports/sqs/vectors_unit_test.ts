/**
 * Tests the pure parts of SQS: attributes, limits, groups, options and errors.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { projectionOf } from "@bq/core/transport";
import { sqs } from "@bq/sqs";
import { bytes } from "../../fixtures/bytes.ts";
import { parseMaxReceiveCount } from "../../../transports/sqs/receiving/queue_settings.ts";
import { connectionError, errorKindOf } from "../../../transports/sqs/errors.ts";
import { chooseFifoIds } from "../../../transports/sqs/publishing/fifo.ts";
import { buildAttributes, decodeBody, sizeOfMessage } from "../../../transports/sqs/message.ts";
import { resolveOptions } from "../../../transports/sqs/options.ts";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { test } from "../../fixtures/harness.ts";

const body = bytes(SAMPLE_BODY);
const message = JSON.parse(SAMPLE_BODY);

// Contract: S2.
test("SQS: the six attributes, and none for attempts", () => {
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
test("SQS: headers in sorted order, up to ten attributes, never the contract's", () => {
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
  const odd = buildAttributes(
    { body, headers: { "größe": "7", "a..b": "1", ok: "\u0001" } },
    null,
    undefined,
  );
  assert.deepEqual(odd, { attributes: {}, droppedHeaders: ["a..b", "größe", "ok"] });
});

test("SQS: the replay marker gets an attribute before the other headers (S9, C191)", () => {
  const headers = { A: "x", B: "x", C: "x", D: "x", "bq-replay-bypass": "1" };
  assert.deepEqual(
    buildAttributes({ body, headers }, projectionOf(body), undefined).droppedHeaders,
    [
      "D",
    ],
  );
});

// Contract: C161.
test("SQS: publish() refuses a delay that SQS cannot apply and names the alternatives", async () => {
  const [standard, fifo] = [new BabelQueue(sqs()), new BabelQueue(sqs({ fifo: true }))];
  await assert.rejects(standard.publish(message.job, {}, { delayMs: 901_000 }), {
    code: "unsupported",
    message: /delay 901000 ms exceeds the maximum of 900000 ms; .*Scheduler.*RetryAfterError/,
  });
  await assert.rejects(fifo.publish(message.job, {}, { delayMs: 1 }), {
    code: "unsupported",
    message: /FIFO queue cannot delay.*DelaySeconds.*1 ms/,
  });
  await Promise.all([standard.close(), fifo.close()]);
});

test("SQS FIFO: group and deduplication id of first writes, records, redrives and poison", () => {
  const projection = projectionOf(body);
  const id = message.meta.id;
  const of = (more: object): unknown =>
    chooseFifoIds({
      queue: "q.fifo",
      outgoing: { body },
      projection,
      native: undefined,
      randomId: () => "unique",
      ...more,
    }, { groupId: undefined, contentBasedDeduplication: false });
  assert.deepEqual(of({}), { MessageGroupId: "q.fifo", MessageDeduplicationId: id });
  const keyed = of({ outgoing: { body, key: "k7" } });
  assert.deepEqual(keyed, { MessageGroupId: "k7", MessageDeduplicationId: id });
  const record = (reason: string): Uint8Array =>
    bytes(
      SAMPLE_BODY.slice(0, -1) + `,"dead_letter":{"reason":"${reason}","failed_at":1760000000999}}`,
    );
  const written = { outgoing: { body: record("failed"), recordOf: "q.fifo" } };
  assert.deepEqual(of(written), {
    MessageGroupId: message.meta.queue,
    MessageDeduplicationId: `${id}:1760000000999`,
  });
  assert.deepEqual(of({ outgoing: { body: record("failed") } }), {
    MessageGroupId: "q.fifo",
    MessageDeduplicationId: `${id}:1760000000999`,
  });
  const from = { queue: "q-dlq.fifo", body: record("failed"), headers: {}, counting: {} };
  const redriven = of({ outgoing: { body, from } });
  assert.deepEqual(redriven, {
    MessageGroupId: "q.fifo",
    MessageDeduplicationId: `${id}:1760000000999`,
  });
  for (
    const more of [
      { outgoing: { body: record("poison"), recordOf: "q.fifo" } },
      { outgoing: { body, from, verbatim: true } },
    ]
  ) {
    assert.equal((of(more) as { MessageDeduplicationId: string }).MessageDeduplicationId, "unique");
  }
  assert.throws(() => of({ outgoing: { body, key: "not a group" } }), /cannot be a message group/);
});

test("SQS: a body that is not XML text is refused before any call, with its character", () => {
  const of = (text: string): string => decodeBody("shop", bytes(text));
  assert.equal(of("é😀<&>\r\n\t"), "é😀<&>\r\n\t");
  assert.equal(of("\ufeff{}"), "\ufeff{}");
  assert.equal(of("a\ufffd"), "a\ufffd");
  for (const [text, said] of [["a\u0000", "1 of the body is U\\+0000"], ["\ufffe", "U\\+FFFE"]]) {
    assert.throws(() => of(text!), { code: "publish_failed", message: new RegExp(said!) });
  }
  assert.throws(() => of(""), /the body is empty/);
  assert.throws(() => decodeBody("shop", Uint8Array.of(0x7b, 0xff)), /not UTF-8/);
});

test("SQS: the size counts names, types and values of attributes, in bytes", () => {
  const attributes = { ab: { DataType: "String", StringValue: "é" } };
  assert.equal(sizeOfMessage(new Uint8Array(10), attributes), 10 + 2 + 6 + 2);
});

// Contract: S30.
test("SQS: the URL says region, endpoint and options; options beside it come first", () => {
  const options = resolveOptions({
    url: "sqs://eu-central-1?endpoint=http%3A%2F%2Flocalhost%3A9324&prefix=http://h/1/&fifo=yes" +
      "&group_id=g&content_dedup=1&wait_time=5&visibility_timeout=60",
    waitTimeMs: 2_500,
  });
  const {
    region,
    endpoint,
    prefix,
    fifo,
    groupId,
    waitSeconds: waitTime,
    visibilitySeconds: visibilityTimeout,
  } = options;
  assert.deepEqual(
    [region, endpoint, prefix, fifo, groupId, waitTime, visibilityTimeout],
    ["eu-central-1", "http://localhost:9324", "http://h/1", true, "g", 2, 60],
  );
  for (const url of ["sqs://r/q", "sqs://a:b@r", "sqs://r?fifo=maybe", "sqs://r?x=1", "http://r"]) {
    assert.throws(() => sqs(url), { code: "invalid_option" }, url);
  }
  assert.throws(() => sqs({ visibilityTimeoutMs: 43_200_001 }), /43200000/);
  assert.throws(() => sqs({ client: { send: () => Promise.resolve() }, endpoint: "http://h" }));
});

test("SQS: each error has a kind and a hint", () => {
  const error = (name: string, status?: number): Error =>
    Object.assign(new Error("said"), {
      name,
      ...(status === undefined ? {} : { $metadata: { httpStatusCode: status } }),
    });
  const rows: readonly (readonly [string, number | undefined, string])[] = [
    ["AWS.SimpleQueueService.NonExistentQueue", 400, "fatal"],
    ["QueueDoesNotExist", 400, "fatal"],
    ["AccessDenied", 403, "fatal"],
    ["ExpiredToken", 403, "fatal"],
    ["ThrottlingException", 400, "busy"],
    ["RequestThrottled", 400, "busy"],
    ["KMS.ThrottlingException", 400, "busy"],
    ["KMS.DisabledException", 400, "fatal"],
    ["SyntaxError", 200, "lost"],
    ["Unknown", 503, "busy"],
    ["ReceiptHandleIsInvalid", 400, "expired"],
    ["InvalidAttributeValue", 400, "refused"],
    ["TypeError", undefined, "lost"],
  ];
  for (const [name, status, kind] of rows) {
    assert.equal(errorKindOf(error(name, status)), kind, name);
  }
  const denied = connectionError("receive from 'shop'", error("AccessDenied", 403));
  assert.match(denied.message, /lack the permission sqs:ReceiveMessage/);
  assert.equal(denied.fatal, true);
  assert.match(connectionError("x", error("ExpiredToken", 403)).message, /has expired/);
});

test("SQS: the receive count of a redrive policy is read as number or text", () => {
  assert.equal(parseMaxReceiveCount('{"maxReceiveCount":"3"}'), 3);
  assert.equal(parseMaxReceiveCount('{"maxReceiveCount":5}'), 5);
  assert.equal(parseMaxReceiveCount(undefined), undefined);
  assert.equal(parseMaxReceiveCount("nonsense"), undefined);
});

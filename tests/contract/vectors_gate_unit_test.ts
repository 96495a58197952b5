/**
 * Tests headers (`core/headers.ts`), the version gate (`core/version_gate.ts`) and the settlement
 * of gated messages (`runtime/delivery/decide.ts`), using the contract's test vectors.
 *
 * The _version gate_ checks the schema version in the broker's metadata before the body is read. A
 * message with an unsupported version there is _gated_. A _poison_ message has a body that is not a
 * valid envelope. Dead-lettering is off unless a test turns it on.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { versionGate } from "../../core/version_gate.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { readEnvelope } from "../../core/reading.ts";
import { test } from "../fixtures/harness.ts";
import { POLICIES } from "./decisions.ts";
import {
  decideOn,
  FAILED_OUTCOME,
  META_MEMBER,
  poisonDeadLetter,
  recordOf,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  sampleBodyWith,
} from "./vectors.ts";

const sortedEntries = (headers: object): [string, unknown][] => Object.entries(headers).sort();

/** A message's own headers. */
const USER_HEADERS = { "": "x", a: "", traceparent: SAMPLE_TRACEPARENT, "bq-job": "evil" };

test("sanitizeHeaders() drops empty names and values, and keeps the other headers", () => {
  assert.deepEqual(sortedEntries(sanitizeHeaders(USER_HEADERS)), [
    ["bq-job", "evil"],
    ["traceparent", SAMPLE_TRACEPARENT],
  ]);
});

test("sanitizeHeaders() returns no headers if the only value is empty", () => {
  assert.deepEqual(sortedEntries(sanitizeHeaders({ a: "" })), []);
});

// A version passes if it is absent, blank or exactly 1.
const PASSING_VERSIONS = [
  { what: "undefined", version: undefined },
  { what: "an empty string", version: "" },
  { what: "a space", version: " " },
  { what: "the six ASCII whitespace characters", version: "\t\n\v\f\r " },
  { what: "the string '1'", version: "1" },
  { what: "null", version: null },
  { what: "the number 1", version: 1 },
  { what: "the bigint 1", version: 1n },
  { what: "the number 1.0", version: 1.0 },
];
for (const { what, version } of PASSING_VERSIONS) {
  test(`versionGate() passes ${what}`, () => {
    assert.equal(versionGate(version), "pass");
  });
}

// A string is neither trimmed nor parsed as a number.
for (const version of ["2", "0", " 1", "1 ", "01", "+1", "1.0", "x"]) {
  test(`versionGate() gates the string '${version}'`, () => {
    assert.equal(versionGate(version), "gated");
  });
}

// Only six ASCII characters count as blank, and other types are not converted to 1.
const GATED_VERSIONS = [
  { what: "a no-break space", version: "\u00a0" },
  { what: "a next-line character", version: "\u0085" },
  { what: "a byte order mark", version: "\ufeff" },
  { what: "a file separator character", version: "\u001c" },
  { what: "the number 2", version: 2 },
  { what: "the number -1", version: -1 },
  { what: "true", version: true },
  { what: "the bytes of '1'", version: bytes("1") },
  { what: "a date", version: new Date(1) },
  { what: "the number 1.5", version: 1.5 },
  { what: "an array", version: [1] },
  { what: "an object", version: {} },
];
for (const { what, version } of GATED_VERSIONS) {
  test(`versionGate() gates ${what}`, () => {
    assert.equal(versionGate(version), "gated");
  });
}

test("a message that passes the gate, but has version 2 in its body, is dead-lettered as poison", () => {
  const body = sampleBodyWith({
    meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
  });
  assert.equal(versionGate("1"), "pass");
  const validation = readEnvelope(body).validate();
  assert.equal(validation.status, "ok");
  assert.equal(validation.versionSupported, false);

  const poison = { kind: "poison", cause: "CAUSE" } as const;
  const record = recordOf(decideOn("sqs", poison, { deadLetter: true }, { body }));
  assert.equal(record.reason, "poison");
  assert.equal(record.text, `${body.slice(0, -1)},${poisonDeadLetter()}}`);
});

const GATED = { kind: "gated", version: "2" } as const;
const BROKERS_WITH_GATE = [
  "sqs",
  "service bus",
  "pulsar shared",
  "pulsar exclusive",
  "kafka",
  "artemis",
];

// Contract: G27.
for (const broker of BROKERS_WITH_GATE) {
  test(`${broker}: a gated message that is not JSON is dead-lettered unchanged, not wrapped as poison`, () => {
    const settlement = decideOn(broker, GATED, { deadLetter: true }, { body: "not json" });
    const { text, reason } = recordOf(settlement);
    assert.deepEqual({ text, reason }, { text: "not json", reason: "gated" });
  });
}

// Contract: C81.
const DEAD_LETTER_STRATEGY_CASES = [
  { broker: "sqs", afterFailedWrite: "leave" },
  { broker: "service bus", afterFailedWrite: "return" },
  { broker: "pulsar shared", afterFailedWrite: "return" },
  { broker: "artemis", afterFailedWrite: "return" },
];
for (const { broker, afterFailedWrite } of DEAD_LETTER_STRATEGY_CASES) {
  const options = { deadLetter: false, onUnknownUrn: "dead_letter" } as const;

  test(`${broker}: onUnknownUrn 'dead_letter' dead-letters a gated message, even if deadLetter is false`, () => {
    const record = recordOf(decideOn(broker, GATED, options, { body: " \tnot json" }));
    assert.equal(record.text, " \tnot json");
  });

  test(`${broker}: with onUnknownUrn 'dead_letter', a failed write is settled with '${afterFailedWrite}'`, () => {
    assert.equal(decideOn(broker, { kind: "writeFailed" }, options).kind, afterFailedWrite);
  });
}

// Contract: C81.
test("SQS: a gated message's body is never read, whether it is dead-lettered, left or deleted", () => {
  const body = new Proxy(bytes("\u0000"), {
    get: () => assert.fail("the body was read"),
  });
  const settlement = decideOn("sqs", GATED, { deadLetter: true }, { body });
  assert.ok(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  assert.ok(settlement.record === body, "the dead letter is not the original body");
  assert.equal(settlement.queue, "shop-dlq");
  assert.equal(decideOn("sqs", GATED, {}, { body }).kind, "leave");
  assert.equal(decideOn("sqs", GATED, { onUnknownUrn: "delete" }, { body }).kind, "ack");
});

test("Service Bus: a gated message is dead-lettered unchanged to shop.dlq", () => {
  const { text, queue } = recordOf(decideOn("service bus", GATED, { deadLetter: true }));
  assert.equal(text, SAMPLE_BODY);
  assert.equal(queue, "shop.dlq");
});

test("Service Bus: a gated message goes to the broker's own dead-letter queue if dead-lettering is off", () => {
  const settlement = decideOn("service bus", GATED);
  assert.ok(settlement.kind === "deadLetterNatively", `the settlement is '${settlement.kind}'`);
  assert.equal(settlement.reason, "unsupported schema version");
});

test("Service Bus: onUnknownUrn 'delete' completes a gated message", () => {
  assert.equal(decideOn("service bus", GATED, { onUnknownUrn: "delete" }).kind, "ack");
});

test("Service Bus: a message is requeued if its dead letter cannot be written", () => {
  assert.equal(decideOn("service bus", { kind: "writeFailed" }).kind, "return");
});

// Neither the number of earlier deliveries nor `maxAttempts` affects a gated message.
const PULSAR_COUNTS = [
  { reconciled: 0, maxAttempts: 3 },
  { reconciled: 9, maxAttempts: 3 },
  { reconciled: 0, maxAttempts: 1 },
];
for (const { reconciled, maxAttempts } of PULSAR_COUNTS) {
  test(`Pulsar: a gated message is dropped or dead-lettered after ${reconciled} earlier deliveries, with maxAttempts ${maxAttempts}`, () => {
    const settlementWith = (options: Parameters<typeof decideOn>[2]): string =>
      decideOn("pulsar shared", GATED, { ...options, maxAttempts }, { reconciled }).kind;
    assert.equal(settlementWith({ onUnknownUrn: "delete" }), "ack");
    assert.equal(settlementWith({ onUnknownUrn: "fail" }), "ack");
    assert.equal(settlementWith({ onUnknownUrn: "dead_letter" }), "deadLetter");
    assert.equal(settlementWith({ deadLetter: true }), "deadLetter");
  });
}

test("Pulsar: a message is requeued if its dead letter cannot be written", () => {
  assert.equal(decideOn("pulsar shared", { kind: "writeFailed" }).kind, "return");
});

test("Kafka: a gated message is dead-lettered unchanged to shop.dlq", () => {
  const { text, queue } = recordOf(decideOn("kafka", GATED, { deadLetter: true }));
  assert.equal(text, SAMPLE_BODY);
  assert.equal(queue, "shop.dlq");
});

test("Kafka: a gated message is dropped if dead-lettering is off", () => {
  assert.equal(decideOn("kafka", GATED).kind, "ack");
});

test("Kafka: a message stays uncommitted if its dead letter cannot be written", () => {
  assert.equal(decideOn("kafka", { kind: "writeFailed" }).kind, "return");
});

test("Kafka: a version header with a null value passes the gate", () => {
  assert.equal(versionGate(null), "pass");
});

// Contract: G20.
test("RabbitMQ has no version gate, so a body with version 2 is dead-lettered as poison", () => {
  // Only the policy of a transport with a gate has `gatedOff`.
  assert.equal(POLICIES["rabbitmq"]!.gatedOff, undefined);

  const body = sampleBodyWith({
    meta: META_MEMBER.replace('"schema_version":1', '"schema_version":2'),
  });
  assert.equal(readEnvelope(body).validate().versionSupported, false);
  const poison = { kind: "poison", cause: "CAUSE" } as const;
  const settlement = decideOn("rabbitmq", poison, { deadLetter: true }, { body });
  assert.equal(recordOf(settlement).reason, "poison");
});

test("RabbitMQ: a message with a supported version is not dropped on its first failure", () => {
  assert.notEqual(decideOn("rabbitmq", FAILED_OUTCOME).kind, "ack");
});

/**
 * Tests the contract's examples of poison messages: which bodies are poison (`core/reading.ts`),
 * what their dead letters contain (`core/poison.ts`), and how each broker settles them
 * (`runtime/delivery/decide.ts`).
 *
 * A _poison_ body is not a valid envelope. Its _record_ is the body of its dead letter: either the
 * original object with a `dead_letter` field appended, or a new object that _wraps_ the original in
 * a `raw` field. `poisonText()` returns the record.
 *
 * By default, `decideOn()` uses the queue `shop`, `deadLetter: false` and `maxAttempts: 3`.
 * `reconciled` is the number of earlier deliveries.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { identityVerdict } from "../fixtures/identity_verdict.ts";
import { reemit } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { POLICIES } from "./decisions.ts";
import {
  decideOn,
  poisonDeadLetter,
  poisonText,
  recordOf,
  retryOf,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  sampleBodyWith,
} from "./vectors.ts";

const DEAD_LETTER_FIELD = poisonDeadLetter();
const POISON = { kind: "poison", cause: "CAUSE" } as const;

/** Returns the expected record of a body that is wrapped as text. */
const wrapped = (raw: string): string => `{"raw":${JSON.stringify(raw)},${DEAD_LETTER_FIELD}}`;

test("the record of a JSON object is the object with dead_letter appended", () => {
  assert.equal(poisonText('{"x":1}'), `{"x":1,${DEAD_LETTER_FIELD}}`);
});

test("the record of an empty object contains only dead_letter", () => {
  assert.equal(poisonText("{}"), `{${DEAD_LETTER_FIELD}}`);
});

test("a record wraps a body that is not JSON", () => {
  assert.equal(poisonText("not json"), wrapped("not json"));
});

test("a record wraps a body that is a JSON array", () => {
  assert.equal(poisonText("[1,2]"), wrapped("[1,2]"));
});

test("a record wraps a body as base64 if a string in its object is not valid UTF-8", () => {
  const body = new Uint8Array([...bytes('{"a":"'), 0xff, ...bytes('","attempts":0}')]);
  const bodyAsBase64 = "eyJhIjoi/yIsImF0dGVtcHRzIjowfQ==";
  assert.equal(
    poisonText(body),
    `{"raw":"${bodyAsBase64}","raw_encoding":"base64",${DEAD_LETTER_FIELD}}`,
  );
});

test("a record keeps every digit of an integer that is too large for a double", () => {
  assert.equal(
    poisonText('{"n":12345678901234567890}'),
    `{"n":12345678901234567890,${DEAD_LETTER_FIELD}}`,
  );
});

for (
  const { spelling, body } of [
    { spelling: "plainly", body: '{"x":1,"dead_letter":{}}' },
    { spelling: "with an escape", body: '{"x":1,"dead\\u005fletter":{}}' },
  ]
) {
  test(`a record wraps an object that already has dead_letter, spelled ${spelling}`, () => {
    assert.equal(poisonText(body), wrapped(body));
  });
}

test("a record keeps inner spacing and repeated fields, but not surrounding whitespace", () => {
  assert.equal(poisonText(' \t{"x" : 1, "x":2}\n'), `{"x" : 1, "x":2,${DEAD_LETTER_FIELD}}`);
});

test("the record of an empty object drops the whitespace between its braces", () => {
  assert.equal(poisonText("{ }"), `{${DEAD_LETTER_FIELD}}`);
});

// Contract: C121.
for (const broker of ["redis legacy", "redis zset"]) {
  for (
    const options of [
      { deadLetter: true },
      { onUnknownUrn: "delete" },
      { onUnknownUrn: "release" },
      { deadLetter: false },
      { onUnknownUrn: "dead_letter", deadLetter: false },
    ] as const
  ) {
    test(`${broker} dead-letters poison with the options ${JSON.stringify(options)}`, () => {
      const record = recordOf(decideOn(broker, POISON, options, { body: "not json" }));
      assert.deepEqual(record, { queue: "shop.dlq", reason: "poison", text: wrapped("not json") });
    });
  }
}

// Contract: C74.
test("an empty body is poison, and its record wraps the empty string", () => {
  assert.equal(identityVerdict("").verdict, "poison");
  assert.equal(poisonText(""), wrapped(""));
});

// Contract: C50.
test("a body without a URN has the verdict no_identity, and its record keeps the raw body", () => {
  assert.equal(identityVerdict('{"x":1,"attempts":0}').verdict, "no_identity");
  assert.equal(poisonText('{"x":1,"attempts":0}'), `{"x":1,"attempts":0,${DEAD_LETTER_FIELD}}`);
});

test("only the policy of the Redis zset layout treats a body without attempts as poison", () => {
  const strictPolicies = Object.keys(POLICIES).filter((name) =>
    POLICIES[name]!.missingAttempts === "poison"
  );
  assert.deepEqual(strictPolicies, ["redis zset"]);
});

for (const attempts of ["true", '"abc"', "[1]"]) {
  test(`a body is poison if attempts is ${attempts} instead of a number`, () => {
    const body = sampleBodyWith({ attempts: `"attempts":${attempts}` });
    assert.equal(identityVerdict(body).verdict, "poison");
  });
}

test("an overflowing number in data is poison, and the record keeps it", () => {
  const body = sampleBodyWith({ data: '"data":{"n":1e400}' });
  assert.equal(identityVerdict(body).verdict, "poison");
  assert.equal(poisonText(body), `${body.slice(0, -1)},${DEAD_LETTER_FIELD}}`);
});

test("a body with a hexadecimal number is poison, and its record wraps it as text", () => {
  assert.equal(identityVerdict('{"attempts":0x10}').verdict, "poison");
  assert.equal(poisonText('{"attempts":0x10}'), wrapped('{"attempts":0x10}'));
});

test("a body nested 1,000 levels deep is valid, and one nested 1,001 levels deep is poison", () => {
  const nested = (levels: number): string => {
    // The envelope and its `data` object are the first two levels.
    const lists = levels - 2;
    return sampleBodyWith({ data: `"data":{"a":${"[".repeat(lists)}${"]".repeat(lists)}}` });
  };
  assert.equal(identityVerdict(nested(1000)).verdict, "ok");
  assert.equal(identityVerdict(nested(1001)).verdict, "poison");
});

test("a body is poison if attempts has an exponent, as Lua's cjson writes large numbers", () => {
  assert.equal(identityVerdict(sampleBodyWith({ attempts: '"attempts":1e+17' })).verdict, "poison");
});

test("a Redis header frame that is read as an envelope has the verdict no_identity", () => {
  const frame = JSON.stringify({
    __bq_frame: 1,
    headers: { traceparent: SAMPLE_TRACEPARENT },
    body: SAMPLE_BODY,
  });
  // The contract gives 388 bytes as the size of this example frame, `FB0`.
  assert.equal(frame.length, 388);
  assert.equal(identityVerdict(frame).verdict, "no_identity");
});

// Contract: C69.
test("a retry copy keeps all digits of a long number", () => {
  const body = sampleBodyWith({ data: '"data":{"n":123456789012345}' });
  const copy = text(reemit(bytes(body), { attempts: 1 }));
  assert.equal(copy, body.replace('"attempts":0', '"attempts":1'));
});

// Contract: C50.
test("redis legacy dead-letters a body without a URN, even if onUnknownUrn is 'delete'", () => {
  const options = { onUnknownUrn: "delete" } as const;
  const record = recordOf(decideOn("redis legacy", POISON, options, { body: '{"x":1}' }));
  assert.equal(record.text, `{"x":1,${DEAD_LETTER_FIELD}}`);
});

test("RabbitMQ retries poison unchanged until maxAttempts, then drops it, if deadLetter is off", () => {
  const settlements = [0, 1, 2].map((reconciled) =>
    decideOn("rabbitmq", POISON, {}, { body: "not json", reconciled })
  );
  assert.deepEqual(
    settlements.map((settlement) =>
      settlement.kind === "retry"
        ? { attempts: settlement.attempts, body: text(settlement.body) }
        : settlement.kind
    ),
    [{ attempts: 1, body: "not json" }, { attempts: 2, body: "not json" }, "ack"],
  );
});

test("SQS leaves poison unsettled if onUnknownUrn is 'dead_letter' but deadLetterQueue is null", () => {
  const options = { onUnknownUrn: "dead_letter", deadLetterQueue: null } as const;
  assert.equal(decideOn("sqs", POISON, options).kind, "leave");
});

test("Service Bus dead-letters poison natively if deadLetter is off", () => {
  assert.equal(decideOn("service bus", POISON).kind, "deadLetterNatively");
});

test("Pulsar dead-letters poison on its first delivery if deadLetter is on", () => {
  const record = recordOf(
    decideOn("pulsar shared", POISON, { deadLetter: true }, { body: "not json" }),
  );
  assert.equal(record.text, wrapped("not json"));
});

test("Pulsar retries poison until maxAttempts, then drops it, if deadLetter is off", () => {
  const settlements = [0, 1, 2].map((reconciled) =>
    decideOn("pulsar shared", POISON, {}, { reconciled })
  );
  assert.deepEqual(
    settlements.map((settlement) =>
      settlement.kind === "retry" ? { attempts: settlement.attempts } : settlement.kind
    ),
    [{ attempts: 1 }, { attempts: 2 }, "ack"],
  );
});

test("Pulsar drops poison if onUnknownUrn is 'delete'", () => {
  assert.equal(decideOn("pulsar shared", POISON, { onUnknownUrn: "delete" }).kind, "ack");
});

test("Kafka dead-letters poison on its first delivery if deadLetter is on", () => {
  const record = recordOf(decideOn("kafka", POISON, { deadLetter: true }, { body: '{"x":1}' }));
  assert.equal(record.queue, "shop.dlq");
  assert.equal(record.text, `{"x":1,${DEAD_LETTER_FIELD}}`);
});

test("Kafka drops poison if onUnknownUrn is 'delete'", () => {
  assert.equal(decideOn("kafka", POISON, { onUnknownUrn: "delete" }).kind, "ack");
});

test("Kafka with retry tiers retries poison unchanged if deadLetter is off", () => {
  const retry = retryOf(decideOn("kafka", POISON, {}, { body: '{"x":1}' }));
  assert.equal(retry.text, '{"x":1}');
  assert.equal(retry.attempts, 1);
});

test("Kafka without retry tiers drops poison if deadLetter is off", () => {
  assert.equal(decideOn("kafka without tiers", POISON).kind, "ack");
});

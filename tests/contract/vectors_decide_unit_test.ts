/**
 * Worked cases on backoff and the failure route.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { reconcile } from "../../core/attempts.ts";
import { artemisCounting } from "../../transports/artemis/message.ts";
import { kafkaCounting } from "../../transports/kafka/message.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { bytes } from "../fixtures/bytes.ts";
import { UnknownUrnError } from "../../core/errors.ts";
import { retryDelayMs } from "../../runtime/api/retry.ts";
import { pulsarQueueName } from "../../transports/pulsar/policy.ts";
import { test } from "../fixtures/harness.ts";
import { backoffWith, NOW_MS, POLICIES } from "./decisions.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  BODY_AFTER_TWO_ATTEMPTS,
  DATA_MEMBER,
  deadLetterText,
  decideOn,
  decisionOn,
  FAILED_OUTCOME,
  recordOf,
  retryOf,
  SAMPLE_BODY,
  SAMPLE_URN,
  sampleBodyWith,
} from "./vectors.ts";

const UNKNOWN = { kind: "unknown_urn", error: new UnknownUrnError(SAMPLE_URN, "shop") } as const;

/** The record of the third failure, as in the worked cases. */
const EXHAUSTED = `${sampleBodyWith({ attempts: '"attempts":3' }).slice(0, -1)},${
  deadLetterText("failed", 3, "shop", "boom", "Error")
}}`;

test("the shared body has the length that the worked cases state", () => {
  assert.deepEqual(
    [SAMPLE_BODY, BODY_AFTER_ONE_ATTEMPT, BODY_AFTER_TWO_ATTEMPTS].map((body) =>
      bytes(body).length
    ),
    [244, 244, 244],
  );
  assert.equal(NOW_MS, 1_760_000_005_000);
});

test("the backoff grows by its factor up to its limit", () => {
  const waits = (maxMs: number, count: number): number[] =>
    Array.from(
      { length: count },
      (_, index) =>
        retryDelayMs({ ...backoffWith(), baseMs: 2_000, multiplier: 3, maxMs }, index + 1, 0.5),
    );
  assert.deepEqual(waits(10_000, 4), [2_000, 6_000, 10_000, 10_000]);
  assert.deepEqual(waits(0, 4), [2_000, 6_000, 18_000, 54_000]);
  assert.deepEqual([1, 2, 3].map((counted) => retryDelayMs(backoffWith(), counted, 0.5)), [
    0,
    0,
    0,
  ]);
});

test("full jitter draws evenly", () => {
  assert.equal(retryDelayMs({ ...backoffWith(), baseMs: 4_000, jitter: "full" }, 1, 0.25), 1_000);
});

// Contract: G41.
test("the third of three deliveries is the last, on every broker that can retry", () => {
  for (const broker of Object.keys(POLICIES)) {
    if (POLICIES[broker]!.retry === "impossible") continue;
    const on = { deadLetter: true };
    const retries = [0, 1].map((reconciled) =>
      retryOf(decideOn(broker, FAILED_OUTCOME, on, { reconciled })).attempts
    );
    assert.deepEqual(retries, [1, 2], broker);
    const { text, reason } = recordOf(
      decideOn(broker, FAILED_OUTCOME, on, { body: BODY_AFTER_TWO_ATTEMPTS, reconciled: 2 }),
    );
    assert.deepEqual([text, reason], [EXHAUSTED, "failed"], broker);
    const once = recordOf(decideOn(broker, FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1 }));
    assert.equal(JSON.parse(once.text).attempts, 1, broker);
  }
});

// Contract: C104, C147.
test("strategy dead_letter: at once, not counted, without an error", () => {
  for (const broker of Object.keys(POLICIES)) {
    const record = recordOf(decideOn(broker, UNKNOWN, { onUnknownUrn: "dead_letter" }));
    assert.equal(
      record.text,
      `${SAMPLE_BODY.slice(0, -1)},${deadLetterText("unknown_urn", 0, "shop")}}`,
    );
  }
});

test("the retry copy keeps unknown members", () => {
  const body = sampleBodyWith({
    meta: sampleBodyWith({}).match(/"meta":\{[^}]*/)![0] + ',"vendor_flag":true}',
  })
    .replace(/\}$/, ',"extra_top":"x"}');
  const copy = retryOf(decideOn("memory", FAILED_OUTCOME, {}, { body })).text;
  assert.equal(copy, body.replace('"attempts":0', '"attempts":1'));
});

test("counts saturate, and the largest is past every cap", () => {
  for (const written of ["9007199254740991", "9007199254740993", "9223372036854775807"]) {
    const body = sampleBodyWith({ attempts: `"attempts":${written}` });
    const reconciled = reconcile(Number(written), {});
    assert.equal(reconciled, 9007199254740991);
    const { text } = recordOf(
      decideOn("memory", FAILED_OUTCOME, { deadLetter: true }, { body, reconciled }),
    );
    assert.ok(text.includes('},"attempts":9007199254740991,'), text);
    assert.ok(text.includes('"shop","attempts":9007199254740991,"lang"'), text);
    assert.equal(decideOn("memory", FAILED_OUTCOME, {}, { body, reconciled }).kind, "ack");
  }
  const body = sampleBodyWith({ attempts: '"attempts":-4' });
  assert.equal(reconcile(-4, {}), 0);
  assert.equal(
    retryOf(decideOn("memory", FAILED_OUTCOME, {}, { body })).text,
    BODY_AFTER_ONE_ATTEMPT,
  );
});

test("zset: the retry copy is the raw job counted on, not its cjson form", () => {
  assert.deepEqual(retryOf(decideOn("redis zset", FAILED_OUTCOME)), {
    text: BODY_AFTER_ONE_ATTEMPT,
    attempts: 1,
    delayMs: 0,
  });
});

test("zset: three failures make three deliveries and one record with 3", () => {
  const first = retryOf(decideOn("redis zset", FAILED_OUTCOME, { deadLetter: true }));
  const second = retryOf(
    decideOn("redis zset", FAILED_OUTCOME, { deadLetter: true }, {
      body: first.text,
      reconciled: 1,
    }),
  );
  assert.deepEqual([first.text, second.text], [BODY_AFTER_ONE_ATTEMPT, BODY_AFTER_TWO_ATTEMPTS]);
  const third = recordOf(
    decideOn("redis zset", FAILED_OUTCOME, { deadLetter: true }, {
      body: second.text,
      reconciled: 2,
    }),
  );
  assert.deepEqual(third, { queue: "shop.dlq", reason: "failed", text: EXHAUSTED });
});

// Contract: C148.
test("zset: the strategy with an opted-out queue acknowledges", () => {
  const set = { onUnknownUrn: "dead_letter", deadLetterQueue: null } as const;
  assert.equal(decideOn("redis zset", UNKNOWN, set).kind, "ack");
});

test("legacy: the same copy and the same record", () => {
  assert.equal(retryOf(decideOn("redis legacy", FAILED_OUTCOME)).text, BODY_AFTER_ONE_ATTEMPT);
  const last = decideOn("redis legacy", FAILED_OUTCOME, { deadLetter: true }, {
    body: BODY_AFTER_TWO_ATTEMPTS,
    reconciled: 2,
  });
  assert.equal(recordOf(last).text, EXHAUSTED);
});

test("RabbitMQ: the record goes to shop.dlq", () => {
  const last = decideOn("rabbitmq", FAILED_OUTCOME, { deadLetter: true }, {
    body: BODY_AFTER_TWO_ATTEMPTS,
    reconciled: 2,
  });
  assert.deepEqual(recordOf(last), { queue: "shop.dlq", reason: "failed", text: EXHAUSTED });
});

// Contract: C139.
test("SQS: a failure changes the visibility only", () => {
  const retry = { ...backoffWith(), baseMs: 45_000 };
  const decision = decisionOn("sqs", FAILED_OUTCOME, { retry }, { reconciled: 1 });
  assert.ok(decision.settlement.kind === "retry");
  assert.deepEqual([decision.settlement.delayMs, decision.localDelayMs], [45_000, 0]);
});

test("SQS at the cap: the record, or a deletion", () => {
  const last = decideOn("sqs", FAILED_OUTCOME, { deadLetter: true }, {
    body: BODY_AFTER_TWO_ATTEMPTS,
    reconciled: 2,
  });
  assert.deepEqual(recordOf(last), { queue: "shop-dlq", reason: "failed", text: EXHAUSTED });
  assert.equal(
    decideOn("sqs", FAILED_OUTCOME, {}, { body: BODY_AFTER_TWO_ATTEMPTS, reconciled: 2 }).kind,
    "ack",
  );
});

test("SQS: the suffix stands before .fifo, a name of its own wins", () => {
  const name = (queue: string, set: { deadLetterSuffix?: string; deadLetterQueue?: string }) =>
    recordOf(
      decideOn("sqs", FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1, ...set }, { queue }),
    ).queue;
  assert.equal(name("shop", {}), "shop-dlq");
  assert.equal(name("shop.fifo", {}), "shop-dlq.fifo");
  assert.equal(name("shop.fifo", { deadLetterSuffix: "-bad" }), "shop-bad.fifo");
  assert.equal(name("shop.fifo", { deadLetterQueue: "morgue" }), "morgue");
});

test("Service Bus at the cap: the record, or natively dead-lettered", () => {
  const last = decideOn("service bus", FAILED_OUTCOME, { deadLetter: true }, {
    body: BODY_AFTER_TWO_ATTEMPTS,
    reconciled: 2,
  });
  assert.deepEqual(recordOf(last), { queue: "shop.dlq", reason: "failed", text: EXHAUSTED });
  const off = decideOn("service bus", FAILED_OUTCOME, {}, { reconciled: 2 });
  assert.ok(off.kind === "deadLetterNatively");
  assert.equal(off.reason, "max attempts exhausted");
});

test("Pulsar at the cap: the record on the topic beside, or acknowledged", () => {
  const queue = "persistent://public/default/shop";
  const reconciled = reconcile(0, pulsarCounting(undefined, 2));
  const on = recordOf(
    decideOn("pulsar shared", FAILED_OUTCOME, { deadLetter: true }, { queue, reconciled }),
  );
  assert.equal(on.queue, "persistent://public/default/shop.dlq");
  assert.equal(JSON.parse(on.text).dead_letter.attempts, 3);
  assert.equal(decideOn("pulsar shared", FAILED_OUTCOME, {}, { reconciled }).kind, "ack");
  const once = recordOf(
    decideOn("pulsar shared", FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1 }),
  );
  assert.equal(JSON.parse(once.text).dead_letter.attempts, 1);
});

test("Pulsar: a partition's queue and dead-letter topic have no partition number", () => {
  const queue = "persistent://t/ns/shop-partition-3";
  assert.equal(pulsarQueueName(queue), "shop");
  const set = { deadLetter: true, maxAttempts: 1 };
  const { queue: target } = recordOf(decideOn("pulsar shared", FAILED_OUTCOME, set, { queue }));
  assert.equal(target, "persistent://t/ns/shop.dlq");
});

test("Pulsar: poison is counted by the property alone", () => {
  const poison = { kind: "poison", cause: "CAUSE" } as const;
  const counted = (property: string | undefined): number => {
    const reconciled = reconcile(null, pulsarCounting(property, 0));
    const settlement = decideOn("pulsar shared", poison, {}, { body: "not json", reconciled });
    assert.ok(settlement.kind === "retry");
    return settlement.attempts;
  };
  assert.deepEqual([counted("1"), counted(undefined)], [2, 1]);
  const set = { onUnknownUrn: "dead_letter" } as const;
  assert.equal(recordOf(decideOn("pulsar shared", poison, set)).reason, "poison");
});

test("Kafka at the cap: the record on shop.dlq, or committed", () => {
  const at = { body: SAMPLE_BODY, reconciled: reconcile(0, kafkaCounting("2")) };
  const { queue, text } = recordOf(decideOn("kafka", FAILED_OUTCOME, { deadLetter: true }, at));
  assert.deepEqual([queue, text], ["shop.dlq", EXHAUSTED]);
  assert.equal(decideOn("kafka", FAILED_OUTCOME, {}, at).kind, "ack");
});

test("Artemis: counted by the broker below the cap, a record or accepted at it", () => {
  const below = retryOf(decideOn("artemis", FAILED_OUTCOME));
  assert.deepEqual([below.attempts, below.delayMs], [1, 0]);
  const at = { body: SAMPLE_BODY, reconciled: reconcile(0, artemisCounting(2)) };
  const { queue, text } = recordOf(decideOn("artemis", FAILED_OUTCOME, { deadLetter: true }, at));
  assert.deepEqual([queue, text], ["shop.dlq", EXHAUSTED]);
  assert.ok(text.includes(DATA_MEMBER));
  assert.equal(decideOn("artemis", FAILED_OUTCOME, {}, at).kind, "ack");
});

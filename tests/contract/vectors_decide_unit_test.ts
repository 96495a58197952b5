/**
 * Tests backoff (`runtime/api/retry.ts`), retries and dead letters (`runtime/delivery/decide.ts`)
 * against the contract's test vectors.
 *
 * By default, `decideOn` settles the first delivery of `SAMPLE_BODY` from the queue `shop`, with
 * `maxAttempts` 3 and dead-lettering off. `reconciled` is the number of earlier deliveries.
 * A _retry copy_ is the body that is republished for a retry.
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
  META_MEMBER,
  recordOf,
  retryOf,
  SAMPLE_BODY,
  SAMPLE_URN,
  sampleBodyWith,
} from "./vectors.ts";

const UNKNOWN_URN = {
  kind: "unknown_urn",
  error: new UnknownUrnError(SAMPLE_URN, "shop"),
} as const;
const POISON = { kind: "poison", cause: "CAUSE" } as const;

const THIRD_DELIVERY = { body: BODY_AFTER_TWO_ATTEMPTS, reconciled: 2 };

/** The dead letter that is expected after the third failure. */
const EXHAUSTED_RECORD = `${sampleBodyWith({ attempts: '"attempts":3' }).slice(0, -1)},${
  deadLetterText("failed", 3, "shop", "boom", "Error")
}}`;

test("the sample bodies and the clock have the length and time that the test vectors assume", () => {
  assert.equal(bytes(SAMPLE_BODY).length, 244);
  assert.equal(bytes(BODY_AFTER_ONE_ATTEMPT).length, 244);
  assert.equal(bytes(BODY_AFTER_TWO_ATTEMPTS).length, 244);
  assert.equal(NOW_MS, 1_760_000_005_000);
});

test("the backoff grows by the multiplier up to maxMs, or without limit if maxMs is 0", () => {
  const delaysWith = ({ maxMs }: { maxMs: number }): number[] =>
    [1, 2, 3, 4].map((attempt) =>
      retryDelayMs(backoffWith({ baseMs: 2_000, multiplier: 3, maxMs }), attempt, 0.5)
    );
  assert.deepEqual(delaysWith({ maxMs: 10_000 }), [2_000, 6_000, 10_000, 10_000]);
  assert.deepEqual(delaysWith({ maxMs: 0 }), [2_000, 6_000, 18_000, 54_000]);
});

test("the backoff is 0 for every attempt if baseMs is 0", () => {
  const delays = [1, 2, 3].map((attempt) => retryDelayMs(backoffWith(), attempt, 0.5));
  assert.deepEqual(delays, [0, 0, 0]);
});

test("full jitter scales the backoff by the random number", () => {
  assert.equal(retryDelayMs({ ...backoffWith(), baseMs: 4_000, jitter: "full" }, 1, 0.25), 1_000);
});

// Contract: G41.
for (const [broker, policy] of Object.entries(POLICIES)) {
  if (policy.retry === "impossible") continue;

  test(`${broker}: the first two failures are retried, and the third is dead-lettered`, () => {
    const options = { deadLetter: true };
    const retryCounts = [0, 1].map((reconciled) =>
      retryOf(decideOn(broker, FAILED_OUTCOME, options, { reconciled })).attempts
    );
    assert.deepEqual(retryCounts, [1, 2]);
    const { text, reason } = recordOf(decideOn(broker, FAILED_OUTCOME, options, THIRD_DELIVERY));
    assert.equal(text, EXHAUSTED_RECORD);
    assert.equal(reason, "failed");
  });

  test(`${broker}: the first failure is dead-lettered if maxAttempts is 1`, () => {
    const { text } = recordOf(
      decideOn(broker, FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1 }),
    );
    assert.equal(JSON.parse(text).attempts, 1);
  });
}

// Contract: C104, C147.
for (const broker of Object.keys(POLICIES)) {
  test(`${broker}: onUnknownUrn 'dead_letter' dead-letters immediately, with 0 attempts and no error`, () => {
    const record = recordOf(decideOn(broker, UNKNOWN_URN, { onUnknownUrn: "dead_letter" }));
    assert.equal(
      record.text,
      `${SAMPLE_BODY.slice(0, -1)},${deadLetterText("unknown_urn", 0, "shop")}}`,
    );
  });
}

test("a retry copy keeps unknown members, both in meta and at the top level", () => {
  const meta = META_MEMBER.replace("}", ',"vendor_flag":true}');
  const body = sampleBodyWith({ meta }).replace(/\}$/, ',"extra_top":"x"}');
  const copy = retryOf(decideOn("memory", FAILED_OUTCOME, {}, { body })).text;
  assert.equal(copy, body.replace('"attempts":0', '"attempts":1'));
});

// These counts are 2 ** 53 - 1 (the largest safe integer), 2 ** 53 + 1 and 2 ** 63 - 1.
for (const attempts of ["9007199254740991", "9007199254740993", "9223372036854775807"]) {
  test(`a failure with attempts ${attempts} is final, and its count stops at the largest safe integer`, () => {
    const body = sampleBodyWith({ attempts: `"attempts":${attempts}` });
    const reconciled = reconcile(Number(attempts), {});
    assert.equal(reconciled, 9007199254740991);
    const { text } = recordOf(
      decideOn("memory", FAILED_OUTCOME, { deadLetter: true }, { body, reconciled }),
    );
    assert.ok(text.includes('},"attempts":9007199254740991,'), text);
    assert.ok(text.includes('"shop","attempts":9007199254740991,"lang"'), text);
    assert.equal(decideOn("memory", FAILED_OUTCOME, {}, { body, reconciled }).kind, "ack");
  });
}

test("a negative attempts counts as 0, so the retry copy has attempts 1", () => {
  const body = sampleBodyWith({ attempts: '"attempts":-4' });
  assert.equal(reconcile(-4, {}), 0);
  const copy = retryOf(decideOn("memory", FAILED_OUTCOME, {}, { body })).text;
  assert.equal(copy, BODY_AFTER_ONE_ATTEMPT);
});

test("Redis zset: the retry copy is the original body with attempts incremented, not a cjson re-encoding", () => {
  assert.deepEqual(retryOf(decideOn("redis zset", FAILED_OUTCOME)), {
    text: BODY_AFTER_ONE_ATTEMPT,
    attempts: 1,
    delayMs: 0,
  });
});

test("Redis zset: three failures produce two retry copies, and then a dead letter with 3 attempts", () => {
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
  assert.deepEqual(third, { queue: "shop.dlq", reason: "failed", text: EXHAUSTED_RECORD });
});

// Contract: C148.
test("Redis zset: onUnknownUrn 'dead_letter' drops the message if deadLetterQueue is null", () => {
  const options = { onUnknownUrn: "dead_letter", deadLetterQueue: null } as const;
  assert.equal(decideOn("redis zset", UNKNOWN_URN, options).kind, "ack");
});

test("Redis legacy: the first failure produces a retry copy with attempts incremented", () => {
  assert.equal(retryOf(decideOn("redis legacy", FAILED_OUTCOME)).text, BODY_AFTER_ONE_ATTEMPT);
});

test("Redis legacy: the last failure produces a dead letter with 3 attempts", () => {
  const settlement = decideOn("redis legacy", FAILED_OUTCOME, { deadLetter: true }, THIRD_DELIVERY);
  assert.equal(recordOf(settlement).text, EXHAUSTED_RECORD);
});

test("RabbitMQ: the last failure is dead-lettered to shop.dlq", () => {
  const settlement = decideOn("rabbitmq", FAILED_OUTCOME, { deadLetter: true }, THIRD_DELIVERY);
  assert.deepEqual(recordOf(settlement), {
    queue: "shop.dlq",
    reason: "failed",
    text: EXHAUSTED_RECORD,
  });
});

// Contract: C139.
// The transport turns this retry into a change of visibility, which tests/transports/sqs/ checks.
test("SQS: a failure is retried with its backoff at the broker, and no wait in the worker", () => {
  const retry = { ...backoffWith(), baseMs: 45_000 };
  const decision = decisionOn("sqs", FAILED_OUTCOME, { retry }, { reconciled: 1 });
  assert.ok(
    decision.settlement.kind === "retry",
    `the settlement is '${decision.settlement.kind}'`,
  );
  assert.equal(decision.settlement.delayMs, 45_000);
  assert.equal(decision.localDelayMs, 0);
});

test("SQS: the last failure is dead-lettered to shop-dlq", () => {
  const settlement = decideOn("sqs", FAILED_OUTCOME, { deadLetter: true }, THIRD_DELIVERY);
  assert.deepEqual(recordOf(settlement), {
    queue: "shop-dlq",
    reason: "failed",
    text: EXHAUSTED_RECORD,
  });
});

test("SQS: the last failure deletes the message if dead-lettering is off", () => {
  assert.equal(
    decideOn("sqs", FAILED_OUTCOME, {}, THIRD_DELIVERY).kind,
    "ack",
  );
});

test("SQS: the dead-letter suffix goes before .fifo, and deadLetterQueue replaces the whole name", () => {
  const deadLetterQueueFor = (
    queue: string,
    options: { deadLetterSuffix?: string; deadLetterQueue?: string },
  ) =>
    recordOf(
      decideOn("sqs", FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1, ...options }, { queue }),
    ).queue;
  assert.equal(deadLetterQueueFor("shop", {}), "shop-dlq");
  assert.equal(deadLetterQueueFor("shop.fifo", {}), "shop-dlq.fifo");
  assert.equal(deadLetterQueueFor("shop.fifo", { deadLetterSuffix: "-bad" }), "shop-bad.fifo");
  assert.equal(deadLetterQueueFor("shop.fifo", { deadLetterQueue: "morgue" }), "morgue");
});

test("Service Bus: the last failure is dead-lettered to shop.dlq", () => {
  const settlement = decideOn("service bus", FAILED_OUTCOME, { deadLetter: true }, THIRD_DELIVERY);
  assert.deepEqual(recordOf(settlement), {
    queue: "shop.dlq",
    reason: "failed",
    text: EXHAUSTED_RECORD,
  });
});

test("Service Bus: the last failure goes to the broker's own dead-letter queue if dead-lettering is off", () => {
  const settlement = decideOn("service bus", FAILED_OUTCOME, {}, { reconciled: 2 });
  assert.ok(settlement.kind === "deadLetterNatively", `the settlement is '${settlement.kind}'`);
  assert.equal(settlement.reason, "max attempts exhausted");
});

test("Pulsar: the last failure is dead-lettered in the same namespace, or acknowledged if dead-lettering is off", () => {
  const queue = "persistent://public/default/shop";
  const reconciled = reconcile(0, pulsarCounting(undefined, 2));
  const record = recordOf(
    decideOn("pulsar shared", FAILED_OUTCOME, { deadLetter: true }, { queue, reconciled }),
  );
  assert.equal(record.queue, "persistent://public/default/shop.dlq");
  assert.equal(JSON.parse(record.text).dead_letter.attempts, 3);
  assert.equal(decideOn("pulsar shared", FAILED_OUTCOME, {}, { reconciled }).kind, "ack");
});

test("Pulsar: dead_letter.attempts is 1 if maxAttempts is 1", () => {
  const record = recordOf(
    decideOn("pulsar shared", FAILED_OUTCOME, { deadLetter: true, maxAttempts: 1 }),
  );
  assert.equal(JSON.parse(record.text).dead_letter.attempts, 1);
});

test("Pulsar: a partition's dead-letter topic has no partition number", () => {
  const queue = "persistent://t/ns/shop-partition-3";
  const options = { deadLetter: true, maxAttempts: 1 };
  const { queue: target } = recordOf(decideOn("pulsar shared", FAILED_OUTCOME, options, { queue }));
  assert.equal(target, "persistent://t/ns/shop.dlq");
});

test("Pulsar: the retry of a poison message takes its count from the bq-attempts property", () => {
  const retryCountWithProperty = (property: string | undefined): number => {
    const reconciled = reconcile(null, pulsarCounting(property, 0));
    const settlement = decideOn("pulsar shared", POISON, {}, { body: "not json", reconciled });
    assert.ok(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
    return settlement.attempts;
  };
  assert.equal(retryCountWithProperty("1"), 2);
  assert.equal(retryCountWithProperty(undefined), 1);
});

test("Pulsar: onUnknownUrn 'dead_letter' also dead-letters a poison message", () => {
  const settlement = decideOn("pulsar shared", POISON, { onUnknownUrn: "dead_letter" });
  assert.equal(recordOf(settlement).reason, "poison");
});

test("Kafka: the last failure is dead-lettered to shop.dlq, or committed if dead-lettering is off", () => {
  const thirdDelivery = { body: SAMPLE_BODY, reconciled: reconcile(0, kafkaCounting("2")) };
  const { queue, text } = recordOf(
    decideOn("kafka", FAILED_OUTCOME, { deadLetter: true }, thirdDelivery),
  );
  assert.equal(queue, "shop.dlq");
  assert.equal(text, EXHAUSTED_RECORD);
  assert.equal(decideOn("kafka", FAILED_OUTCOME, {}, thirdDelivery).kind, "ack");
});

test("Artemis: the first failure is retried with a count of 1 and no delay", () => {
  const retry = retryOf(decideOn("artemis", FAILED_OUTCOME));
  assert.equal(retry.attempts, 1);
  assert.equal(retry.delayMs, 0);
});

test("Artemis: the last failure by the broker's count is dead-lettered, or accepted if dead-lettering is off", () => {
  const thirdDelivery = { body: SAMPLE_BODY, reconciled: reconcile(0, artemisCounting(2)) };
  const { queue, text } = recordOf(
    decideOn("artemis", FAILED_OUTCOME, { deadLetter: true }, thirdDelivery),
  );
  assert.equal(queue, "shop.dlq");
  assert.equal(text, EXHAUSTED_RECORD);
  assert.ok(text.includes(DATA_MEMBER), text);
  assert.equal(decideOn("artemis", FAILED_OUTCOME, {}, thirdDelivery).kind, "ack");
});

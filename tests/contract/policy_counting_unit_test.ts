/**
 * Tests how `decide` (`runtime/delivery/decide.ts`) counts attempts under each broker's policy.
 *
 * `reconciled` is the number of earlier deliveries, and `maxAttempts` is 3 unless a test sets it.
 * A _retry copy_ is the body that is republished for a retry. A _poison_ message has a body that is
 * not a valid envelope. `describeDecision` gives `retry 1` for a retry with a count of 1, and
 * `failed 3` for a dead letter with a count of 3.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { MAX_ATTEMPTS, reconcile } from "../../core/attempts.ts";
import { pulsarCounting } from "../../transports/pulsar/message.ts";
import { sqsCounting } from "../../transports/sqs/message.ts";
import { bytes, text } from "../fixtures/bytes.ts";
import { NonRetriableError } from "../../core/errors.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Decision, Outcome, Subject } from "../../runtime/delivery/decision.ts";
import { test } from "../fixtures/harness.ts";
import {
  blockOf,
  describeDecision,
  openEnvelope,
  optionsWith,
  POLICIES,
  subjectWith,
} from "./decisions.ts";

const FAILED: Outcome = { kind: "failed", error: new Error("boom") };
const POISON: Outcome = { kind: "poison", cause: "not JSON" };

function decisionOn(
  broker: string,
  outcome: Outcome,
  delivery: Partial<Subject>,
  overrides: Partial<DecideOptions> = {},
): Decision {
  const policy = POLICIES[broker] ?? assert.fail(broker);
  return decide(outcome, subjectWith(delivery), policy, optionsWith(overrides));
}

// Kafka without retry tiers cannot retry at all.
for (const broker of Object.keys(POLICIES).filter((name) => name !== "kafka without tiers")) {
  test(`a failing message on ${broker} is retried twice, and dead-lettered on its third attempt`, () => {
    const decisions = [0, 1, 2].map((reconciled) =>
      describeDecision(FAILED, decisionOn(broker, FAILED, { reconciled }, { deadLetter: true }))
    );
    assert.deepEqual(decisions, ["retry 1", "retry 2", "failed 3"]);
  });

  test(`the first failure on ${broker} is dead-lettered if maxAttempts is 1`, () => {
    const decision = decisionOn(broker, FAILED, { reconciled: 0 }, {
      deadLetter: true,
      maxAttempts: 1,
    });
    assert.equal(describeDecision(FAILED, decision), "failed 1");
  });

  test(`a failure beyond maxAttempts on ${broker} is dead-lettered with its actual count`, () => {
    const decision = decisionOn(broker, FAILED, { reconciled: 7 }, { deadLetter: true });
    assert.equal(describeDecision(FAILED, decision), "failed 8");
  });

  test(`a dead letter on ${broker} has the same count in attempts and dead_letter.attempts (G35)`, () => {
    const { settlement } = decisionOn(broker, FAILED, { reconciled: 2 }, { deadLetter: true });
    assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
    assert.equal(JSON.parse(text(settlement.record)).attempts, 3);
    assert.equal(blockOf(settlement.record)["attempts"], 3);
  });
}

/** Returns a delivery that SQS counts as the third, although its body has `attempts: 0`. */
function thirdSqsDelivery(): Partial<Subject> {
  return { body: bytes(openEnvelope(0) + "}"), reconciled: reconcile(0, sqsCounting("3")) };
}

test("the broker's count replaces the body's count in the dead letter of a failure (G35)", () => {
  const { settlement } = decisionOn("sqs", FAILED, thirdSqsDelivery(), { deadLetter: true });
  assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  assert.equal(JSON.parse(text(settlement.record)).attempts, 3);
});

test("the broker's count replaces the body's count in the dead letter of an unknown URN (G35)", () => {
  const outcome: Outcome = { kind: "unknown_urn", error: new Error("unknown") };
  const { settlement } = decisionOn("sqs", outcome, thirdSqsDelivery(), {
    onUnknownUrn: "dead_letter",
  });
  assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  // This strategy uses no attempt, so only the two earlier deliveries count.
  assert.equal(JSON.parse(text(settlement.record)).attempts, 2);
  assert.equal(blockOf(settlement.record)["attempts"], 2);
});

test("onUnknownUrn 'dead_letter' writes a dead letter with no error, and uses no attempt", () => {
  const error = new Error("unknown");
  const { settlement } = decisionOn("memory", { kind: "unknown_urn", error }, { reconciled: 0 }, {
    onUnknownUrn: "dead_letter",
  });
  assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  assert.equal(settlement.reason, "unknown_urn");
  assert.equal(JSON.parse(text(settlement.record)).attempts, 0);
  assert.deepEqual(blockOf(settlement.record), {
    reason: "unknown_urn",
    error: null,
    exception: null,
    failed_at: 1_760_000_005_000,
    original_queue: "shop",
    attempts: 0,
    lang: "node",
  });
});

// 9007199254740991 is `Number.MAX_SAFE_INTEGER`, the largest count that is ever written.
for (const attempts of ["9007199254740991", "9007199254740993"]) {
  test(`a failure with attempts ${attempts} is final, and its count stops at the largest safe integer`, () => {
    const body = bytes(openEnvelope(0).replace('"attempts":0', `"attempts":${attempts}`) + "}");
    const delivery = { body, reconciled: reconcile(MAX_ATTEMPTS, {}) };
    const { settlement } = decisionOn("memory", FAILED, delivery, { deadLetter: true });
    assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
    assert.match(text(settlement.record), /"attempts":9007199254740991,"dead_letter"/);
    assert.match(text(settlement.record), /"attempts":9007199254740991,"lang"/);

    const withoutDeadLettering = decisionOn("memory", FAILED, delivery);
    assert.equal(describeDecision(FAILED, withoutDeadLettering), "drop");
  });
}

test("a failure with the largest count is dead-lettered even with the largest maxAttempts", () => {
  const options = { deadLetter: true, maxAttempts: MAX_ATTEMPTS };
  const decision = decisionOn("memory", FAILED, { reconciled: MAX_ATTEMPTS }, options);
  assert.equal(describeDecision(FAILED, decision), "failed 9007199254740991");
});

test("a failed message with negative attempts is retried as if it were on its first delivery", () => {
  const body = bytes(openEnvelope(-4) + "}");
  const { settlement } = decisionOn("memory", FAILED, { reconciled: reconcile(-4, {}), body });
  assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
  assert.equal(settlement.attempts, 1);
  assert.equal(text(settlement.body), openEnvelope(1) + "}");
});

test("a retry copy differs from the original body only in attempts", () => {
  const { settlement } = decisionOn("rabbitmq", FAILED, { reconciled: 1 });
  assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
  assert.equal(text(settlement.body), openEnvelope(2) + "}");
});

// `canonical: true` lets `decide` edit the end of the body without scanning the rest.
for (const canonical of [true, false, undefined]) {
  test(`the hint canonical: ${canonical} changes neither the retry copy nor the dead letter`, () => {
    const retry = decisionOn("rabbitmq", FAILED, { canonical }).settlement;
    assert(retry.kind === "retry", `the settlement is '${retry.kind}'`);
    assert.equal(text(retry.body), openEnvelope(1) + "}");

    const lastDelivery = { canonical, reconciled: 2 };
    const { settlement } = decisionOn("rabbitmq", FAILED, lastDelivery, { deadLetter: true });
    assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
    const record = text(settlement.record);
    assert(record.startsWith(openEnvelope(3) + ',"dead_letter":{"reason":"failed"'), record);
  });
}

test("a retry copy is not created until its body is read", () => {
  // This body cannot be edited, so `decide` itself would throw if it created the copy eagerly.
  const broken = bytes("not json");
  const { settlement } = decisionOn("sqs", FAILED, { reconciled: 0, body: broken });
  assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
  assert.throws(() => settlement.body);
});

test("reading a retry's body twice returns the same copy", () => {
  const retry = decisionOn("sqs", FAILED, { reconciled: 0 }).settlement;
  assert(retry.kind === "retry", `the settlement is '${retry.kind}'`);
  assert.equal(retry.body, retry.body);
});

/** Its `attempts` must be ignored, because the body is not a valid envelope. */
const POISON_BODY = bytes('{"x":1,"attempts":9}');

function decidePulsarPoison(
  counts: { property: string | undefined; redeliveries: number },
): Decision {
  const reconciled = reconcile(null, pulsarCounting(counts.property, counts.redeliveries));
  return decisionOn("pulsar shared", POISON, { reconciled, body: POISON_BODY });
}

for (
  const { property, attempts } of [{ property: undefined, attempts: 1 }, {
    property: "1",
    attempts: 2,
  }]
) {
  test(`poison on pulsar with bq-attempts ${property} is retried unchanged with a count of ${attempts}`, () => {
    const { settlement } = decidePulsarPoison({ property, redeliveries: 0 });
    assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
    assert.equal(settlement.attempts, attempts);
    assert.equal(settlement.body, POISON_BODY);
  });
}

test("poison on pulsar is dropped on the third delivery, by bq-attempts or by the redelivery count", () => {
  const byProperty = decidePulsarPoison({ property: "2", redeliveries: 0 });
  assert.equal(describeDecision(POISON, byProperty), "drop");
  const byRedeliveries = decidePulsarPoison({ property: undefined, redeliveries: 2 });
  assert.equal(describeDecision(POISON, byRedeliveries), "drop");
});

// Contract: C153, C156.
for (const broker of ["rabbitmq", "memory", "kafka"]) {
  test(`poison on ${broker} is retried byte for byte until maxAttempts, and then dropped`, () => {
    const body = bytes("not json");
    const decisions = [0, 1, 2].map((reconciled): string => {
      const decision = decisionOn(broker, POISON, { reconciled, body });
      if (decision.settlement.kind === "retry") assert.equal(decision.settlement.body, body);
      return describeDecision(POISON, decision);
    });
    assert.deepEqual(decisions, ["retry 1", "retry 2", "drop"]);
  });
}

/** Asserts that the delivery goes to Service Bus's own dead-letter queue, and returns how. */
function assertNativeDeadLetter(outcome: Outcome, delivery: Partial<Subject> = {}) {
  const { settlement } = decisionOn("service bus", outcome, delivery);
  assert(settlement.kind === "deadLetterNatively", `the settlement is '${settlement.kind}'`);
  return settlement;
}

test("service bus dead-letters the last failure natively, with the error's message (A14, A15)", () => {
  assert.deepEqual(assertNativeDeadLetter(FAILED, { reconciled: 2 }), {
    kind: "deadLetterNatively",
    reason: "max attempts exhausted",
    description: "boom",
  });
});

test("service bus dead-letters a NonRetriableError natively as 'not retriable' (A14, A15)", () => {
  const error = new NonRetriableError("gone");
  assert.equal(assertNativeDeadLetter({ kind: "failed", error }).reason, "not retriable");
});

test("service bus dead-letters an unsupported version natively, quoting 64 characters of it (A14, A15)", () => {
  const { reason, description } = assertNativeDeadLetter({
    kind: "gated",
    version: "9".repeat(70),
  });
  assert.equal(reason, "unsupported schema version");
  assert.equal(description, "9".repeat(64) + "...");
});

test("service bus dead-letters poison natively, with its cause (A14, A15)", () => {
  const { reason, description } = assertNativeDeadLetter(POISON);
  assert.equal(reason, "poison");
  assert.match(description ?? "", /not JSON/);
});

test("a native dead letter's description is cut to 4,096 UTF-16 units, and stays well formed (A15)", () => {
  // The limit falls between the two halves of the surrogate pair.
  const error = new Error("é".repeat(4_095) + "\u{1f980}");
  const { description } = assertNativeDeadLetter({ kind: "failed", error }, { reconciled: 2 });
  assert.equal(description?.length, 4_096);
  assert(
    description?.isWellFormed(),
    `the description ends with ${JSON.stringify(description?.slice(-2))}`,
  );
});

test("only the redis zset policy treats a body without attempts as poison (C48c)", () => {
  for (const [broker, policy] of Object.entries(POLICIES)) {
    const expected = broker === "redis zset" ? "poison" : "dispatch";
    assert.equal(policy.missingAttempts, expected, `${broker} has '${policy.missingAttempts}'`);
  }
});

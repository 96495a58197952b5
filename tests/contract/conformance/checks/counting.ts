/**
 * Conformance checks that need no broker and that the bindings share.
 *
 * The `attempts_reconciliation` blocks check how a body's `attempts` is combined with the broker's
 * delivery count (`core/attempts.ts`). The `schema_version_gate` blocks check which versions in
 * broker metadata allow a body to be decoded (`core/version_gate.ts`). The `retry_backoff` section
 * checks retry delays (`runtime/api/retry.ts`).
 *
 * @module
 */

import assert from "node:assert/strict";
import { reconcile } from "../../../../core/attempts.ts";
import { serviceBusCounting } from "../../../../transports/azure-service-bus/message.ts";
import { artemisCounting } from "../../../../transports/artemis/message.ts";
import { kafkaCounting } from "../../../../transports/kafka/message.ts";
import { pulsarCounting } from "../../../../transports/pulsar/message.ts";
import { sqsCounting } from "../../../../transports/sqs/message.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { retryDelayMs } from "../../../../runtime/api/retry.ts";
import { isRecord, type JsonRecord, member, number, record, string } from "../json.ts";
import { type CaseCheck, SkippedCase } from "../run.ts";

type Counting = Parameters<typeof reconcile>[1];

/**
 * Creates the check for a binding's `attempts_reconciliation` block. `counting` reads the broker's
 * counts from a case. Contract: S11, A11, P10, K12, X10.
 */
function checkReconciliation(counting: (value: JsonRecord) => Counting): CaseCheck {
  return ({ value }) => {
    const attempts = reconcile(number(value, "body_attempts"), counting(value));
    const expected = number(value, "expected_attempts");
    assert.equal(attempts, expected, `the reconciled count is ${attempts}, not ${expected}`);
  };
}

/** Returns a member as the text of a header or attribute, or undefined if it is absent or null. */
function headerText(value: JsonRecord, name: string): string | undefined {
  const found = member(value, name);
  return found === null || found === undefined ? undefined : String(found);
}

function optionalNumber(value: JsonRecord, name: string): number | undefined {
  const found = member(value, name);
  return typeof found === "number" ? found : undefined;
}

/** Checks the attempt count, given SQS's approximate receive count. */
export const checkSqsAttempts: CaseCheck = checkReconciliation((value) =>
  sqsCounting(headerText(value, "approximate_receive_count"))
);
/** Checks the attempt count, given Service Bus's delivery count. */
export const checkServiceBusAttempts: CaseCheck = checkReconciliation((value) =>
  serviceBusCounting(optionalNumber(value, "delivery_count"))
);
/** Checks the attempt count, given Pulsar's attempts property and redelivery count. */
export const checkPulsarAttempts: CaseCheck = checkReconciliation((value) =>
  pulsarCounting(headerText(value, "bq_attempts"), optionalNumber(value, "redelivery_count"))
);
/** Checks the attempt count, given Kafka's attempts header. */
export const checkKafkaAttempts: CaseCheck = checkReconciliation((value) =>
  kafkaCounting(headerText(value, "header_attempts"))
);
/** Checks the attempt count, given Artemis's delivery count. */
export const checkArtemisAttempts: CaseCheck = checkReconciliation((value) =>
  artemisCounting(optionalNumber(value, "delivery_count"))
);

/** Checks a case of a `schema_version_gate` block. Contract: A12, G22, C76–C78. */
export const checkGate: CaseCheck = ({ value, parent }, suite) => {
  const body = readEnvelope(suite.read(string(parent, "fixture"))).validate();
  assert.equal(body.status, "ok", `the block's fixture is not a valid envelope: ${body.cause}`);
  assert.ok(body.versionSupported, "the block's fixture has an unsupported schema version");
  if (value["value_type"] === "float" && Number.isInteger(value["value"])) {
    throw new SkippedCase("ADR-0037", "JavaScript has one number type: 1.0 arrives as 1");
  }
  const expected = string(value, "expect");
  assert.ok(expected === "decode" || expected === "reject", `unknown expectation '${expected}'`);
  const expectedVerdict = expected === "decode" ? "pass" : "gated";
  for (const native of nativeVersions(value)) {
    assert.equal(
      versionGate(native),
      expectedVerdict,
      `the ${typeof native} version '${String(native)}' should give '${expectedVerdict}'`,
    );
  }
};

/**
 * Returns each form in which a broker client may deliver the case's version. An integer may arrive
 * as a number or a bigint.
 */
function nativeVersions(value: JsonRecord): readonly unknown[] {
  if (value["absent"] === true) return [undefined];
  const native = member(value, "value");
  return Number.isInteger(native) ? [native, BigInt(native as number)] : [native];
}

/** Checks a case of the `retry_backoff` section. Contract: G46, C157–C159. */
export const checkBackoff: CaseCheck = ({ value }) => {
  const jitter = string(value, "retry_jitter");
  assert.ok(jitter === "none" || jitter === "full", `unknown jitter '${jitter}'`);
  const retry = {
    baseMs: number(value, "retry_backoff") * 1000,
    multiplier: number(value, "retry_backoff_multiplier"),
    maxMs: number(value, "retry_backoff_max") * 1000,
    jitter,
  } as const;
  const range = member(value, "expect_delay_range_seconds");
  const expected = range === undefined
    ? { min: number(value, "expect_delay_seconds"), max: number(value, "expect_delay_seconds") }
    : record(value, "expect_delay_range_seconds");
  assert.ok(isRecord(expected), `the expected range is ${JSON.stringify(expected)}`);
  const min = number(expected, "min");
  const max = number(expected, "max");
  for (const random of [0, 0.25, 0.5, 0.999_999]) {
    const seconds = retryDelayMs(retry, number(value, "n"), random) / 1000;
    // Allow for rounding, because the suite computes in seconds and the library in milliseconds.
    const slack = 1e-12 * max;
    assert.ok(
      seconds >= min - slack && seconds <= max + slack,
      `with the random value ${random}, the delay is ${seconds} s, not ${min} to ${max} s`,
    );
  }
  if (jitter === "full" && max > 0) {
    // A random value close to 1 must give more than 99.9 % of `max`, which is in seconds.
    const longestDelayMs = retryDelayMs(retry, number(value, "n"), 0.999_999);
    assert.ok(
      longestDelayMs > max * 999,
      `full jitter reaches only ${longestDelayMs} ms of ${max} s`,
    );
    const shortestDelayMs = retryDelayMs(retry, number(value, "n"), 0);
    assert.equal(shortestDelayMs, 0, `full jitter starts at ${shortestDelayMs} ms, not at 0`);
  }
};

/**
 * Tests the backoff formula (`retryDelayMs` in `runtime/api/retry.ts`), and how `decide`
 * (`runtime/delivery/decide.ts`) delays a message under each broker's policy.
 *
 * If a broker cannot delay a message, the worker waits before it settles, which is a _local_ delay.
 * `retry.maxLocalDelayMs` limits that wait, to 30 s unless a test sets it. If a limit shortens a
 * delay, the decision reports the original delay as `requestedMs`. A _release_ requeues a message
 * whose URN has no handler. `reconciled` is the number of earlier deliveries.
 *
 * `retryDelayMs` takes the retry options, the number of the failed attempt, and a random number.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { NonRetriableError, RetryAfterError, UnknownUrnError } from "../../core/errors.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Decision, Outcome } from "../../runtime/delivery/decision.ts";
import { retryDelayMs } from "../../runtime/api/retry.ts";
import { test } from "../fixtures/harness.ts";
import {
  backoffWith,
  describeDecision,
  optionsWith,
  POLICIES,
  RECEIVED_FROM,
  subjectWith,
} from "./decisions.ts";

const FAILED: Outcome = { kind: "failed", error: new Error("boom") };
const UNKNOWN_URN: Outcome = {
  kind: "unknown_urn",
  error: new UnknownUrnError("urn:babel:shop:paid", RECEIVED_FROM),
};

const NATIVELY_DELAYING = [
  "memory",
  "redis zset",
  "rabbitmq",
  "sqs",
  "pulsar shared",
  "pulsar key_shared",
  "artemis",
];
const LOCALLY_DELAYING = ["redis legacy", "service bus", "pulsar exclusive", "pulsar failover"];

function decisionOn(
  broker: string,
  outcome: Outcome,
  overrides: Partial<DecideOptions> = {},
  { reconciled }: { reconciled: number } = { reconciled: 0 },
): Decision {
  const policy = POLICIES[broker];
  assert(policy !== undefined, `no policy for '${broker}'`);
  return decide(outcome, subjectWith({ reconciled }), policy, optionsWith(overrides));
}

function brokerDelayOf({ settlement }: Decision): number {
  assert(
    settlement.kind === "retry" || settlement.kind === "release",
    `the settlement is '${settlement.kind}'`,
  );
  return settlement.delayMs;
}

// Contract: C325.
test("retryDelayMs() grows by the multiplier up to maxMs, or without limit if maxMs is 0", () => {
  const delaysWith = ({ maxMs }: { maxMs: number }): number[] =>
    [1, 2, 3, 4].map((attempt) =>
      retryDelayMs(backoffWith({ baseMs: 2_000, multiplier: 3, maxMs }), attempt, 0)
    );
  assert.deepEqual(delaysWith({ maxMs: 10_000 }), [2_000, 6_000, 10_000, 10_000]);
  assert.deepEqual(delaysWith({ maxMs: 0 }), [2_000, 6_000, 18_000, 54_000]);
});

test("retryDelayMs() is 0 for every attempt if baseMs is 0", () => {
  const delays = [1, 2, 3].map((attempt) => retryDelayMs(backoffWith(), attempt, 0.9));
  assert.deepEqual(delays, [0, 0, 0]);
});

test("retryDelayMs() scales the backoff by the random number only with full jitter", () => {
  const full = backoffWith({ baseMs: 4_000, jitter: "full" });
  assert.equal(retryDelayMs(full, 1, 0.25), 1_000);
  assert.equal(retryDelayMs(full, 1, 0), 0);
  assert.equal(retryDelayMs(backoffWith({ baseMs: 4_000 }), 1, 0.25), 4_000);
});

test("retryDelayMs() applies maxMs before the jitter", () => {
  const retry = backoffWith({ baseMs: 1_000, multiplier: 10, maxMs: 8_000, jitter: "full" });
  assert.equal(retryDelayMs(retry, 9, 0.5), 8_000 * 0.5);
});

// Contract: C163.
test("retryDelayMs() does not round", () => {
  assert.equal(retryDelayMs(backoffWith({ baseMs: 1.5 }), 1, 0), 1.5);
  assert.equal(retryDelayMs(backoffWith({ baseMs: 500, multiplier: 3 }), 3, 0), 500 * 3 ** 2);
});

/** With a multiplier of 2, the factor for this attempt overflows to `Infinity`. */
const HUGE_ATTEMPT = Number.MAX_SAFE_INTEGER;

for (const jitter of ["none", "full"] as const) {
  for (const random of [0, 0.5]) {
    test(`retryDelayMs() stays finite when the factor overflows (jitter ${jitter}, random ${random})`, () => {
      const growing = backoffWith({ baseMs: 1, multiplier: 2, jitter });
      const delayMs = retryDelayMs(growing, HUGE_ATTEMPT, random);
      assert(Number.isFinite(delayMs), `the delay is ${delayMs} ms`);
      // Here `baseMs` is 0, and 0 * Infinity would be NaN.
      assert.equal(retryDelayMs(backoffWith({ multiplier: 2, jitter }), HUGE_ATTEMPT, random), 0);
    });
  }
}

test("retryDelayMs() returns maxMs when the factor overflows", () => {
  const retry = backoffWith({ baseMs: 1, multiplier: 2, maxMs: 60_000 });
  assert.equal(retryDelayMs(retry, HUGE_ATTEMPT, 0), 60_000);
});

for (const broker of NATIVELY_DELAYING) {
  // Contract: C160, G47.
  test(`decide() passes the backoff of a retry to the broker on ${broker}`, () => {
    const retry = backoffWith({ baseMs: 2_000, multiplier: 3 });
    const secondFailure = decisionOn(broker, FAILED, { retry }, { reconciled: 1 });
    assert.equal(secondFailure.localDelayMs, 0);
    assert.equal(brokerDelayOf(secondFailure), 2_000 * 3);
    assert.equal(secondFailure.requestedMs, undefined);
  });

  test(`decide() passes the delay of a release to the broker on ${broker}`, () => {
    const release = { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 7_000 } as const;
    assert.equal(brokerDelayOf(decisionOn(broker, UNKNOWN_URN, release)), 7_000);
    assert.equal(decisionOn(broker, UNKNOWN_URN, release).localDelayMs, 0);
    assert.equal(brokerDelayOf(decisionOn(broker, UNKNOWN_URN, { onUnknownUrn: "release" })), 0);
  });
}

for (const broker of LOCALLY_DELAYING) {
  // Contract: C160, G47.
  test(`decide() delays a retry locally on ${broker}`, () => {
    const delayed = decisionOn(broker, FAILED, { retry: backoffWith({ baseMs: 2_000 }) });
    assert.equal(brokerDelayOf(delayed), 0);
    assert.equal(delayed.localDelayMs, 2_000);
    assert.equal(delayed.requestedMs, undefined);
    assert.equal(decisionOn(broker, FAILED).localDelayMs, 0);
  });

  test(`decide() shortens a local delay to retry.maxLocalDelayMs on ${broker}, and reports requestedMs`, () => {
    const overLimit = decisionOn(broker, FAILED, { retry: backoffWith({ baseMs: 120_000 }) });
    assert.equal(brokerDelayOf(overLimit), 0);
    assert.equal(overLimit.localDelayMs, 30_000);
    assert.equal(overLimit.requestedMs, 120_000);
  });

  test(`decide() keeps a local delay of exactly retry.maxLocalDelayMs on ${broker}`, () => {
    const atLimit = decisionOn(broker, FAILED, {
      retry: backoffWith({ baseMs: 120_000, maxLocalDelayMs: 120_000 }),
    });
    assert.equal(atLimit.localDelayMs, 120_000);
    assert.equal(atLimit.requestedMs, undefined);
  });

  // The default pause prevents a busy loop.
  test(`decide() delays a release locally by 1 s on ${broker} if no delay is set`, () => {
    const decision = decisionOn(broker, UNKNOWN_URN, { onUnknownUrn: "release" });
    assert.equal(decision.localDelayMs, 1_000);
    assert.equal(brokerDelayOf(decision), 0);
    assert.equal(decision.requestedMs, undefined);
  });

  test(`decide() shortens unknownUrnReleaseDelayMs to retry.maxLocalDelayMs on ${broker}`, () => {
    const decision = decisionOn(broker, UNKNOWN_URN, {
      onUnknownUrn: "release",
      unknownUrnReleaseDelayMs: 45_000,
    });
    assert.equal(decision.localDelayMs, 30_000);
    assert.equal(decision.requestedMs, 45_000);
  });

  test(`decide() reports no requestedMs when it shortens a release's default pause on ${broker}`, () => {
    const decision = decisionOn(broker, UNKNOWN_URN, {
      onUnknownUrn: "release",
      retry: backoffWith({ maxLocalDelayMs: 200 }),
    });
    assert.equal(decision.localDelayMs, 200);
    assert.equal(decision.requestedMs, undefined);
  });
}

// Kafka delays a message in _tiers_, retry topics with fixed delays.
const DELAYS_IGNORED_ON_KAFKA: readonly { what: string; outcome: Outcome }[] = [
  { what: "the backoff", outcome: FAILED },
  {
    what: "a RetryAfterError's delay",
    outcome: { kind: "failed", error: new RetryAfterError(9_000) },
  },
];
for (const { what, outcome } of DELAYS_IGNORED_ON_KAFKA) {
  test(`decide() ignores ${what} on kafka, and leaves the delay to the tiers`, () => {
    const decision = decisionOn("kafka", outcome, { retry: backoffWith({ baseMs: 2_000 }) });
    assert.equal(describeDecision(outcome, decision), "retry 1");
    assert.equal(brokerDelayOf(decision), 0);
    assert.equal(decision.requestedMs, undefined);
  });
}

test("decide() ignores unknownUrnReleaseDelayMs on kafka, and leaves the delay to the tiers", () => {
  const decision = decisionOn("kafka", UNKNOWN_URN, {
    onUnknownUrn: "release",
    unknownUrnReleaseDelayMs: 9_000,
  });
  assert.equal(brokerDelayOf(decision), 0);
  assert.equal(decision.localDelayMs, 0);
});

// Contract: C161.
test("decide() shortens a delay to 12 hours on sqs, and reports requestedMs (S21)", () => {
  const overLimit = decisionOn("sqs", FAILED, { retry: backoffWith({ baseMs: 43_200_001 }) });
  assert.equal(brokerDelayOf(overLimit), 43_200_000);
  assert.equal(overLimit.requestedMs, 43_200_001);

  const atLimit = decisionOn("sqs", FAILED, { retry: backoffWith({ baseMs: 43_200_000 }) });
  assert.equal(brokerDelayOf(atLimit), 43_200_000);
  assert.equal(atLimit.requestedMs, undefined);

  const release = decisionOn("sqs", UNKNOWN_URN, {
    onUnknownUrn: "release",
    unknownUrnReleaseDelayMs: 50_000_000,
  });
  assert.equal(brokerDelayOf(release), 43_200_000);
  assert.equal(release.requestedMs, 50_000_000);
});

test("decide() shortens a delay on rabbitmq to 30 days, the limit of its delay queues", () => {
  const overLimit = decisionOn("rabbitmq", FAILED, { retry: backoffWith({ baseMs: 2 ** 32 }) });
  assert.equal(brokerDelayOf(overLimit), 30 * 24 * 60 * 60 * 1_000);
  assert.equal(overLimit.requestedMs, 2 ** 32);
});

for (const broker of NATIVELY_DELAYING) {
  test(`decide() shortens an overflowing backoff on ${broker}, so that it ends at a valid date`, () => {
    // The backoff would be 10 ** 400 ms, which is more than a double can hold.
    const decision = decisionOn(broker, FAILED, {
      maxAttempts: Number.MAX_SAFE_INTEGER,
      retry: backoffWith({ baseMs: 1, multiplier: 10 }),
    }, { reconciled: 400 });
    const delayMs = brokerDelayOf(decision);
    const dueAtMs = subjectWith().nowMs + delayMs;
    assert(Number.isSafeInteger(dueAtMs), `${dueAtMs} is not a safe integer`);
    assert(!Number.isNaN(new Date(dueAtMs).getTime()), `${dueAtMs} is not a valid date`);
    assert(
      decision.requestedMs !== undefined && decision.requestedMs > delayMs,
      `requestedMs is ${decision.requestedMs} for a delay of ${delayMs} ms`,
    );
  });
}

test("decide() rounds a delay up to whole milliseconds", () => {
  const retry = backoffWith({ baseMs: 1_000, jitter: "full", multiplier: 1.1 });
  const { settlement } = decide(
    FAILED,
    subjectWith({ random: 0.3333 }),
    POLICIES["memory"] ?? assert.fail(),
    optionsWith({ retry }),
  );
  assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
  // The jitter scales 1,000 ms to 333.3 ms.
  assert.equal(settlement.delayMs, 334);
});

test("decide() uses the delay of a RetryAfterError instead of the backoff, even if it is 0", () => {
  const retry = backoffWith({ baseMs: 2_000, maxMs: 3_000, jitter: "full" });
  const outcome: Outcome = { kind: "failed", error: new RetryAfterError(12_000) };
  assert.equal(brokerDelayOf(decisionOn("sqs", outcome, { retry })), 12_000);
  assert.equal(decisionOn("service bus", outcome, { retry }).localDelayMs, 12_000);

  const retryNow: Outcome = { kind: "failed", error: new RetryAfterError(0) };
  assert.equal(brokerDelayOf(decisionOn("sqs", retryNow, { retry })), 0);
  assert.equal(decisionOn("service bus", retryNow, { retry }).localDelayMs, 0);
});

test("decide() counts a RetryAfterError towards maxAttempts, like any other failure", () => {
  const outcome: Outcome = { kind: "failed", error: new RetryAfterError(1) };
  assert.equal(
    describeDecision(outcome, decisionOn("sqs", outcome, { deadLetter: true }, { reconciled: 1 })),
    "retry 2",
  );
  assert.equal(
    describeDecision(outcome, decisionOn("sqs", outcome, { deadLetter: true }, { reconciled: 2 })),
    "failed 3",
  );
});

test("decide() dead-letters a subclass of NonRetriableError on the first attempt", () => {
  class GoneError extends NonRetriableError {}
  const outcome: Outcome = { kind: "failed", error: new GoneError("gone") };
  assert.equal(
    describeDecision(outcome, decisionOn("sqs", outcome, { deadLetter: true })),
    "failed 1",
  );
});

test("decide() applies the backoff when it retries a poison message", () => {
  const outcome: Outcome = { kind: "poison", cause: "not JSON" };
  const retry = backoffWith({ baseMs: 2_000 });
  assert.equal(brokerDelayOf(decisionOn("rabbitmq", outcome, { retry })), 2_000);
  assert.equal(decisionOn("pulsar exclusive", outcome, { retry }).localDelayMs, 2_000);
});

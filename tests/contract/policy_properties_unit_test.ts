/**
 * Property tests of `decide` (`runtime/delivery/decide.ts`). Each test generates outcomes,
 * deliveries and options, and checks them under every broker's policy. On a failure, fast-check
 * prints the input, and the assertion's message names the broker.
 *
 * A _poison_ message has a body that is not a valid envelope. A _gated_ message has an unsupported
 * schema version in the broker's metadata. A _local_ delay is spent in the worker, and `reconciled`
 * is the number of earlier deliveries.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import { MAX_ATTEMPTS } from "../../core/attempts.ts";
import { NonRetriableError, RetryAfterError, UnknownUrnError } from "../../core/errors.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Outcome, Subject } from "../../runtime/delivery/decision.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { test } from "../fixtures/harness.ts";
import { blockOf, openEnvelope, POLICIES } from "./decisions.ts";

const durationsMs = fc.oneof(fc.constant(0), fc.double({ min: 0, max: 1e300, noNaN: true }));

const thrownValues: fc.Arbitrary<unknown> = fc.oneof(
  fc.string().map((message) => new Error(message)),
  fc.string().map((message) => new NonRetriableError(message)),
  durationsMs.map((delayMs) => new RetryAfterError(delayMs)),
  fc.constantFrom(undefined, null, "text", 7, Symbol("s"), Object.create(null), {
    toString(): string {
      throw new Error("no text");
    },
  }),
);

const outcomes: fc.Arbitrary<Outcome> = fc.oneof(
  fc.constantFrom<Outcome>({ kind: "handled" }, { kind: "writeFailed" }, { kind: "shutdown" }),
  thrownValues.map((error): Outcome => ({ kind: "failed", error })),
  fc.string().map((urn): Outcome => ({
    kind: "unknown_urn",
    error: new UnknownUrnError(urn, "shop"),
  })),
  fc.string().map((cause): Outcome => ({ kind: "poison", cause })),
  fc.oneof(fc.string(), fc.integer(), fc.boolean(), fc.uint8Array())
    .map((version): Outcome => ({ kind: "gated", version })),
);

const optionSets: fc.Arbitrary<DecideOptions> = fc.record({
  onUnknownUrn: fc.constantFrom(undefined, "fail", "delete", "release", "dead_letter"),
  maxAttempts: fc.oneof(fc.integer({ min: 1, max: 5 }), fc.constant(MAX_ATTEMPTS)),
  deadLetter: fc.boolean(),
  deadLetterQueue: fc.constantFrom(undefined, null, "graveyard"),
  deadLetterSuffix: fc.constantFrom(undefined, "-bad"),
  retry: fc.record({
    baseMs: fc.option(durationsMs, { nil: undefined }),
    multiplier: fc.double({ min: 1, max: 100, noNaN: true }),
    maxMs: durationsMs,
    jitter: fc.constantFrom("none", "full"),
    maxLocalDelayMs: fc.integer({ min: 0, max: 60_000 }),
  }),
  unknownUrnReleaseDelayMs: durationsMs,
});

const counts = fc.oneof(fc.integer({ min: 0, max: 6 }), fc.constant(MAX_ATTEMPTS));

interface Input {
  readonly outcome: Outcome;
  readonly delivery: Subject;
  readonly options: DecideOptions;
}

const inputs: fc.Arbitrary<Input> = fc.record({
  outcome: outcomes,
  options: optionSets,
  reconciled: counts,
  random: fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true }),
  raw: fc.uint8Array(),
  metaQueue: fc.constantFrom(undefined, null, "", "shop"),
}).map(({ outcome, options, reconciled, random, raw, metaQueue }) => {
  const isUnreadable = outcome.kind === "poison" || outcome.kind === "gated";
  const body = isUnreadable ? raw : bytes(openEnvelope(reconciled) + "}");
  const delivery = { queue: "shop-eu", body, metaQueue, reconciled, nowMs: 1, random };
  return { outcome, delivery, options };
});

async function assertForAllInputs(
  check: (input: Input, broker: string, policy: SettlementPolicy) => void,
): Promise<void> {
  await fc.assert(
    fc.property(inputs, (input) => {
      for (const [broker, policy] of Object.entries(POLICIES)) check(input, broker, policy);
    }),
    { numRuns: 300 },
  );
}

/** Returns true if the options turn dead-lettering on. Contract: G30. */
function isDeadLetteringOn(options: DecideOptions): boolean {
  if (options.deadLetterQueue === null) return false;
  return options.deadLetter || options.deadLetterQueue !== undefined ||
    options.onUnknownUrn === "dead_letter";
}

test("decide() returns equal decisions for the same input, and does not modify the body", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const before = delivery.body.slice();
    const first = decide(outcome, delivery, policy, options);
    assert.deepEqual(decide(outcome, delivery, policy, options), first, broker);
    assert.deepEqual(delivery.body, before, broker);
  });
});

test("decide() keeps every wait finite and every local delay within retry.maxLocalDelayMs, unless a write failed", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const { settlement, localDelayMs, requestedMs } = decide(outcome, delivery, policy, options);
    // The pause after a failed write comes from the policy, and may exceed `maxLocalDelayMs`.
    const isFailedWrite = outcome.kind === "writeFailed";
    const limitMs = isFailedWrite ? policy.writeFailed.localDelayMs : options.retry.maxLocalDelayMs;
    const localReport = `${broker}: the local delay is ${localDelayMs} ms`;
    assert(Number.isInteger(localDelayMs) && localDelayMs >= 0, localReport);
    assert(localDelayMs <= limitMs, `${localReport}, over the limit of ${limitMs} ms`);
    if (settlement.kind === "retry" || settlement.kind === "release") {
      const report = `${localReport}, and the broker's delay is ${settlement.delayMs} ms`;
      assert(Number.isSafeInteger(settlement.delayMs) && settlement.delayMs >= 0, report);
      // The message waits in the worker or at the broker, but never in both.
      assert(localDelayMs === 0 || settlement.delayMs === 0, report);
      // `requestedMs` is set only if the delay was shortened.
      assert(
        requestedMs === undefined || requestedMs > localDelayMs + settlement.delayMs,
        `${report}, but requestedMs is ${requestedMs}`,
      );
    } else assert.equal(requestedMs, undefined, `${broker}: requestedMs is ${requestedMs}`);
  });
});

test("decide() writes no dead letter if dead-lettering is off, except for poison on redis", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const { settlement } = decide(outcome, delivery, policy, options);
    const isRedisPoison = broker.startsWith("redis") && outcome.kind === "poison";
    if (isRedisPoison) assert.equal(settlement.kind, "deadLetter", `${broker}: ${settlement.kind}`);
    else if (!isDeadLetteringOn(options)) assert.notEqual(settlement.kind, "deadLetter", broker);
  });
});

test("decide() never drops a failed message if dead-lettering is on", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    if (outcome.kind !== "failed") return;
    const { settlement } = decide(outcome, delivery, policy, options);
    if (isDeadLetteringOn(options)) assert.notEqual(settlement.kind, "ack", broker);
  });
});

test("decide() keeps a retry's count below maxAttempts, and a dead letter's count within MAX_ATTEMPTS", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const { settlement } = decide(outcome, delivery, policy, options);
    if (settlement.kind === "retry") {
      const report = `${broker}: the retry's count is ${settlement.attempts}`;
      assert(settlement.attempts < options.maxAttempts, report);
      assert.equal(settlement.attempts, delivery.reconciled + 1, report);
    }
    if (settlement.kind === "deadLetter" && settlement.reason !== "gated") {
      const attempts = Number(blockOf(settlement.record)["attempts"]);
      assert(
        attempts <= MAX_ATTEMPTS && attempts >= delivery.reconciled,
        `${broker}: the dead letter's count is ${attempts}`,
      );
    }
  });
});

test("decide() treats an unset onUnknownUrn as 'fail'", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const unset = decide(outcome, delivery, policy, { ...options, onUnknownUrn: undefined });
    const fail = decide(outcome, delivery, policy, { ...options, onUnknownUrn: "fail" });
    assert.deepEqual(fail, unset, broker);
  });
});

test("decide() treats onUnknownUrn 'release' as 'fail' for every outcome but an unknown URN (G24, C152)", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    if (outcome.kind === "unknown_urn") return;
    const release = decide(outcome, delivery, policy, { ...options, onUnknownUrn: "release" });
    const fail = decide(outcome, delivery, policy, { ...options, onUnknownUrn: "fail" });
    assert.deepEqual(release, fail, broker);
  });
});

test("decide() ignores the attempt count and maxAttempts for a gated message (G24)", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    if (outcome.kind !== "gated") return;
    const firstDelivery = { ...delivery, reconciled: 0 };
    const decision = decide(outcome, delivery, policy, options);
    assert.deepEqual(
      decide(outcome, firstDelivery, policy, { ...options, maxAttempts: 1 }),
      decision,
      broker,
    );
    if (decision.settlement.kind === "deadLetter") {
      assert.equal(decision.settlement.record, delivery.body, broker);
    }
  });
});

test("decide() runs a retry in the worker exactly if the broker cannot retry, and never releases there (K25)", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    const { settlement, isInPlace = false } = decide(outcome, delivery, policy, options);
    assert.equal(isInPlace, policy.retry === "impossible" && settlement.kind === "retry", broker);
    if (policy.retry === "possible") return;
    if (settlement.kind === "retry") assert.equal(settlement.delayMs, 0, broker);
    assert.notEqual(settlement.kind, "release", broker);
  });
});

test("the dead letter of a poison message contains the original body (C112, C113)", async () => {
  await assertForAllInputs(({ outcome, delivery, options }, broker, policy) => {
    if (outcome.kind !== "poison") return;
    const { settlement } = decide(outcome, delivery, policy, options);
    if (settlement.kind !== "deadLetter") return;
    const record = JSON.parse(text(settlement.record));
    assert.equal(record.dead_letter.reason, "poison", broker);
    assert.equal(record.dead_letter.original_queue, "shop-eu", broker);
    // A JSON object gets `dead_letter` appended, and is not wrapped in `raw`.
    if (record.raw === undefined) {
      delete record.dead_letter;
      assert.deepEqual(record, JSON.parse(text(delivery.body)), broker);
      return;
    }
    const recordedBody = record.raw_encoding === "base64"
      ? Uint8Array.from(atob(record.raw), (c) => c.charCodeAt(0))
      : bytes(record.raw);
    assert.deepEqual(recordedBody, delivery.body, broker);
  });
});

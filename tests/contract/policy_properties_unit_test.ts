/**
 * Tests the properties that `decide` has for every policy and input.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import { MAX_ATTEMPTS } from "../../core/attempts.ts";
import { NonRetriableError, RetryAfterError, UnknownUrnError } from "../../core/errors.ts";
import {
  decide,
  type DecideOptions,
  type Outcome,
  type Subject,
} from "../../runtime/delivery/decide.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { test } from "../fixtures/harness.ts";
import { blockOf, openEnvelope, POLICIES } from "./decisions.ts";

const millis = fc.oneof(fc.constant(0), fc.double({ min: 0, max: 1e300, noNaN: true }));

const thrown: fc.Arbitrary<unknown> = fc.oneof(
  fc.string().map((message) => new Error(message)),
  fc.string().map((message) => new NonRetriableError(message)),
  millis.map((delayMs) => new RetryAfterError(delayMs)),
  fc.constantFrom(undefined, null, "text", 7, Symbol("s"), Object.create(null), {
    toString(): string {
      throw new Error("no text");
    },
  }),
);

const outcomes: fc.Arbitrary<Outcome> = fc.oneof(
  fc.constantFrom<Outcome>({ kind: "handled" }, { kind: "writeFailed" }, { kind: "shutdown" }),
  thrown.map((error): Outcome => ({ kind: "failed", error })),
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
    baseMs: millis,
    multiplier: fc.double({ min: 1, max: 100, noNaN: true }),
    maxMs: millis,
    jitter: fc.constantFrom("none", "full"),
    maxLocalDelayMs: fc.integer({ min: 0, max: 60_000 }),
  }),
  unknownUrnReleaseDelayMs: millis,
});

const counts = fc.oneof(fc.integer({ min: 0, max: 6 }), fc.constant(MAX_ATTEMPTS));

interface Draw {
  readonly outcome: Outcome;
  readonly delivery: Subject;
  readonly set: DecideOptions;
}

const draws: fc.Arbitrary<Draw> = fc.record({
  outcome: outcomes,
  set: optionSets,
  reconciled: counts,
  random: fc.double({ min: 0, max: 1, maxExcluded: true, noNaN: true }),
  raw: fc.uint8Array(),
  metaQueue: fc.constantFrom(undefined, null, "", "shop"),
}).map(({ outcome, set, reconciled, random, raw, metaQueue }) => {
  const unreadable = outcome.kind === "poison" || outcome.kind === "gated";
  const body = unreadable ? raw : bytes(openEnvelope(reconciled) + "}");
  const delivery = { queue: "shop-eu", body, metaQueue, reconciled, nowMs: 1, random };
  return { outcome, delivery, set };
});

function forEachDraw(check: (draw: Draw, broker: string, policy: SettlementPolicy) => void): void {
  fc.assert(
    fc.property(draws, (draw) => {
      for (const [broker, policy] of Object.entries(POLICIES)) check(draw, broker, policy);
    }),
    { numRuns: 300 },
  );
}

/** Checks whether a dead-letter record may be written. Contract: G30. */
function recordsOn(set: DecideOptions): boolean {
  if (set.deadLetterQueue === null) return false;
  return set.deadLetter || set.deadLetterQueue !== undefined || set.onUnknownUrn === "dead_letter";
}

test("decide() is pure: equal input gives equal answers, and the body is never written to", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    const before = delivery.body.slice();
    const first = decide(outcome, delivery, policy, set);
    assert.deepEqual(decide(outcome, delivery, policy, set), first, broker);
    assert.deepEqual(delivery.body, before, broker);
  });
});

test("decide() keeps every wait finite and every local delay within retry.maxLocalDelayMs", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    const { settlement, localDelayMs, requestedMs } = decide(outcome, delivery, policy, set);
    const fixed = policy.writeFailed.localDelayMs;
    assert(Number.isInteger(localDelayMs) && localDelayMs >= 0, broker);
    assert(localDelayMs <= Math.max(fixed, set.retry.maxLocalDelayMs), broker);
    if (settlement.kind === "retry" || settlement.kind === "release") {
      assert(Number.isSafeInteger(settlement.delayMs) && settlement.delayMs >= 0, broker);
      assert(localDelayMs === 0 || settlement.delayMs === 0, broker);
      assert(requestedMs === undefined || requestedMs > localDelayMs + settlement.delayMs, broker);
    } else assert.equal(requestedMs, undefined, broker);
  });
});

test("decide() never writes a record that is switched off, redis poison excepted", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    const { settlement } = decide(outcome, delivery, policy, set);
    const always = broker.startsWith("redis") && outcome.kind === "poison";
    if (always) assert.equal(settlement.kind, "deadLetter");
    else if (!recordsOn(set)) assert.notEqual(settlement.kind, "deadLetter", broker);
  });
});

test("decide() never loses a failure that may be recorded", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    if (outcome.kind !== "failed") return;
    const { settlement } = decide(outcome, delivery, policy, set);
    if (recordsOn(set)) assert.notEqual(settlement.kind, "ack", broker);
  });
});

test("decide() writes no count above the largest integer, and a retry stays below the cap", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    const { settlement } = decide(outcome, delivery, policy, set);
    if (settlement.kind === "retry") {
      assert(settlement.attempts < set.maxAttempts, broker);
      assert.equal(settlement.attempts, delivery.reconciled + 1, broker);
    }
    if (settlement.kind === "deadLetter" && settlement.reason !== "gated") {
      const attempts = Number(blockOf(settlement.record)["attempts"]);
      assert(attempts <= MAX_ATTEMPTS && attempts >= delivery.reconciled, broker);
    }
  });
});

test("decide() treats an explicit fail like an unset strategy", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    const unset = decide(outcome, delivery, policy, { ...set, onUnknownUrn: undefined });
    const fail = decide(outcome, delivery, policy, { ...set, onUnknownUrn: "fail" });
    assert.deepEqual(fail, unset, broker);
  });
});

test("decide() treats release as fail for everything but an unknown URN (G24, C152)", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    if (outcome.kind === "unknown_urn") return;
    const release = decide(outcome, delivery, policy, { ...set, onUnknownUrn: "release" });
    const fail = decide(outcome, delivery, policy, { ...set, onUnknownUrn: "fail" });
    assert.deepEqual(release, fail, broker);
  });
});

test("decide() settles a gated message alike whatever the counters and caps say (G24)", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    if (outcome.kind !== "gated") return;
    const first = { ...delivery, reconciled: 0 };
    const decision = decide(outcome, delivery, policy, set);
    assert.deepEqual(decide(outcome, first, policy, { ...set, maxAttempts: 1 }), decision, broker);
    if (decision.settlement.kind === "deadLetter") {
      assert.equal(decision.settlement.record, delivery.body, broker);
    }
  });
});

test("decide() never retries where nothing can be retried", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    if (policy.retry === "possible") return;
    const { settlement } = decide(outcome, delivery, policy, set);
    assert.notEqual(settlement.kind, "retry", broker);
    assert.notEqual(settlement.kind, "release", broker);
  });
});

test("a poison record holds the body (C112, C113)", () => {
  forEachDraw(({ outcome, delivery, set }, broker, policy) => {
    if (outcome.kind !== "poison") return;
    const { settlement } = decide(outcome, delivery, policy, set);
    if (settlement.kind !== "deadLetter") return;
    const record = JSON.parse(text(settlement.record));
    assert.equal(record.dead_letter.reason, "poison", broker);
    assert.equal(record.dead_letter.original_queue, "shop-eu", broker);
    if (record.raw === undefined) return;
    const kept = record.raw_encoding === "base64"
      ? Uint8Array.from(atob(record.raw), (c) => c.charCodeAt(0))
      : bytes(record.raw);
    assert.deepEqual(kept, delivery.body, broker);
  });
});

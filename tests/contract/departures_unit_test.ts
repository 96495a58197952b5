/**
 * Tests the rules about failing messages from which this library departs. `docs/contract/` marks
 * each as "Our choice". The functions under test are `withWorkerDefaults`
 * (`runtime/delivery/worker_defaults.ts`) and `decide` (`runtime/delivery/decide.ts`).
 *
 * `decision_table.ts` explains the notation of a decision, such as `retry 1 +1s`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DeferError, UnknownUrnError } from "../../core/errors.ts";
import { type BabelQueueOptions, resolveOptions } from "../../runtime/api/options.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { Decision, Outcome } from "../../runtime/delivery/decision.ts";
import { modeOf } from "../../runtime/delivery/mode.ts";
import { withWorkerDefaults } from "../../runtime/delivery/worker_defaults.ts";
import type { WorkerOptions } from "../../runtime/api/run_options.ts";
import type { DeadLetterReason } from "../../transports/kit/transport.ts";
import { bytes, text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import {
  describeDecision,
  openEnvelope,
  POLICIES,
  RECEIVED_FROM,
  subjectWith,
} from "./decisions.ts";

const FAILED: Outcome = { kind: "failed", error: new Error("boom") };
const UNKNOWN: Outcome = {
  kind: "unknown_urn",
  error: new UnknownUrnError("urn:babel:shop:paid", RECEIVED_FROM),
};
const TIERLESS = "kafka without tiers";

interface Situation {
  readonly outcome?: Outcome;
  /** The number of the attempt, of three. */
  readonly attempt?: number;
  readonly options?: BabelQueueOptions;
  /** The random number for jitter. The default, 1, gives the longest default waits. */
  readonly random?: number;
  /** Empty for `run()`. */
  readonly worker?: Pick<WorkerOptions, "untilEmpty" | "pushed">;
}

function decisionOn(broker: string, situation: Situation = {}): Decision {
  const { outcome = FAILED, attempt = 1, options, worker = {} } = situation;
  const policy = POLICIES[broker]!;
  const mode = modeOf(worker as WorkerOptions);
  const workerOptions = withWorkerDefaults(resolveOptions(options), policy, mode);
  const subject = subjectWith({ reconciled: attempt - 1, random: situation.random ?? 1 });
  return decide(outcome, subject, policy, workerOptions);
}

function cellOn(broker: string, situation: Situation = {}): string {
  return describeDecision(situation.outcome ?? FAILED, decisionOn(broker, situation));
}

/** Returns the waits after the first and the second attempt, in the worker or at the broker. */
function waitsOn(broker: string, situation: Situation = {}): number[] {
  return [1, 2].map((attempt) => {
    const { settlement, localDelayMs } = decisionOn(broker, { ...situation, attempt });
    assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
    return localDelayMs + settlement.delayMs;
  });
}

function refusedDeadLetter(reason: DeadLetterReason, crashesWorkers = false): Outcome {
  const settlement = { kind: "deadLetter", queue: "dlq", record: bytes("{}"), reason } as const;
  return { kind: "writeFailed", failed: { settlement, failures: 1, forMs: 0, crashesWorkers } };
}

for (const broker of Object.keys(POLICIES)) {
  test(`${broker}: with no options, the last failure keeps the message (C126, G30)`, () => {
    assert.equal(cellOn(broker, { attempt: 3 }), broker === "service bus" ? "native" : "failed 3");
  });

  test(`${broker}: with deadLetter false, the last failure writes no dead letter (G30)`, () => {
    const cell = cellOn(broker, { attempt: 3, options: { deadLetter: false } });
    assert.equal(cell, broker === "service bus" ? "native" : "drop");
  });

  // Kafka's tiers have their own delays.
  const waitsMs = broker === "memory" || broker === "kafka" ? [0, 0] : [1_000, 30_000];
  test(`${broker}: with no options, retries wait ${waitsMs.join(" and ")} ms (C126, C159)`, () => {
    assert.deepEqual(waitsOn(broker), waitsMs);
    assert.deepEqual(waitsOn(broker, { outcome: UNKNOWN }), waitsMs);
  });

  test(`${broker}: with baseMs 0, retries are immediate (C159)`, () => {
    assert.deepEqual(waitsOn(broker, { options: { retry: { baseMs: 0 } } }), [0, 0]);
  });
}

test("service bus: with deadLetter true, the last failure writes a dead letter (G30)", () => {
  assert.equal(cellOn("service bus", { attempt: 3, options: { deadLetter: true } }), "failed 3");
});

test("memory: a pushed message gets no dead letter, even with deadLetter true (G30)", () => {
  const options = resolveOptions({ deadLetter: true });
  const deadLetterQueueOf = (broker: string, worker: Situation["worker"]): unknown =>
    withWorkerDefaults(options, POLICIES[broker]!, modeOf(worker as WorkerOptions)).deadLetterQueue;
  assert.equal(deadLetterQueueOf("memory", { pushed: true }), null);
  assert.equal(deadLetterQueueOf("memory", {}), undefined);
  assert.equal(deadLetterQueueOf("sqs", { pushed: true }), undefined);
});

test("onUnknownUrn 'dead_letter' leaves a message with its sender if it was pushed to memory (G30)", () => {
  const options = { ...resolveOptions({ onUnknownUrn: "dead_letter" }), deadLetterQueue: null };
  const policy = { ...POLICIES.memory!, exhaustedOff: "native" } as const;
  assert.equal(
    decide(UNKNOWN, subjectWith(), policy, options).settlement.kind,
    "deadLetterNatively",
  );
});

test("the default waits are spread over 0.5 to 1 s and 27 to 30 s (C159)", () => {
  assert.deepEqual(waitsOn("sqs", { random: 0 }), [500, 27_000]);
  assert.deepEqual(waitsOn("sqs", { random: 0.5 }), [750, 28_500]);
});

test("full jitter spreads a default wait over its whole length (C159)", () => {
  const options = { retry: { jitter: "full" } } as const;
  assert.deepEqual(waitsOn("sqs", { options, random: 0.5 }), [500, 15_000]);
});

test("maxMs caps the default backoff after its jitter (C159)", () => {
  const options = { retry: { maxMs: 5_000 } };
  assert.deepEqual(waitsOn("sqs", { options }), [1_000, 5_000]);
  assert.deepEqual(waitsOn("sqs", { options, random: 0 }), [500, 5_000]);
});

test("consume() has no default backoff, except on Kafka without tiers (C159, K25)", () => {
  const worker = { untilEmpty: true };
  assert.deepEqual(waitsOn("sqs", { worker }), [0, 0]);
  assert.deepEqual(waitsOn(TIERLESS, { worker }), [1_000, 30_000]);
  // With a companion, the retry does not run in the worker.
  assert.deepEqual(waitsOn(TIERLESS, { worker, options: { companion: true } }), [0, 0]);
});

test("kafka with tiers keeps baseMs at 0, so that a companion leaves retries to the tiers (C159)", () => {
  const mode = modeOf({} as WorkerOptions);
  assert.equal(withWorkerDefaults(resolveOptions(), POLICIES.kafka!, mode).retry.baseMs, 0);
});

test("artemis: the worker spends the default backoff, and the broker any other (C159)", () => {
  assert.equal(cellOn("artemis"), "retry 1 +1s");
  assert.equal(cellOn("artemis", { options: { retry: { baseMs: 1_000 } } }), "retry 1");
});

test("kafka without tiers runs three attempts in the worker, and then dead-letters (K25)", () => {
  assert.deepEqual(
    [1, 2, 3].map((attempt) => cellOn(TIERLESS, { attempt })),
    ["again 1 +1s", "again 2 +30s", "failed 3"],
  );
});

test("kafka without tiers keeps a deferred record in the worker, and uses no attempt (K25)", () => {
  const outcome: Outcome = { kind: "deferred", error: new DeferError(5_000) };
  assert.equal(cellOn(TIERLESS, { outcome }), "again 0 +5s");
});

for (const broker of ["pulsar shared", "pulsar key_shared"]) {
  test(`${broker}: a copy with a delay of 30 s replaces a refused dead letter (G36)`, () => {
    const outcome = refusedDeadLetter("failed");
    const { settlement, localDelayMs } = decisionOn(broker, { outcome, attempt: 3 });
    assert(settlement.kind === "retry", `the settlement is '${settlement.kind}'`);
    assert.equal(settlement.delayMs, 30_000);
    assert.equal(localDelayMs, 0);
    // The copy keeps the count, so its delivery is the third attempt again.
    assert.equal(settlement.attempts, 2);
    assert.equal(text(settlement.body), `${openEnvelope(2)}}`);
  });

  test(`${broker}: an unsupported version is requeued if its dead letter is refused (G36)`, () => {
    assert.equal(cellOn(broker, { outcome: refusedDeadLetter("gated") }), "return");
  });

  test(`${broker}: a message that crashes workers is requeued if its dead letter is refused (G36)`, () => {
    assert.equal(cellOn(broker, { outcome: refusedDeadLetter("failed", true) }), "return");
  });
}

for (const broker of ["pulsar exclusive", "pulsar failover"]) {
  test(`${broker}: a message is requeued if its dead letter is refused (G36)`, () => {
    assert.equal(cellOn(broker, { outcome: refusedDeadLetter("failed"), attempt: 3 }), "return");
  });
}

/**
 * Tests `decide` (`runtime/delivery/decide.ts`) and `retryDelayMs` (`runtime/api/retry.ts`) against
 * the conformance suite that all BabelQueue SDKs share.
 *
 * Each title names a section and a case in the suite's `manifest.json`, which holds the inputs and
 * the expected results. The suite gives durations in seconds.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { bytes } from "../fixtures/bytes.ts";
import { retryDelayMs } from "../../runtime/api/retry.ts";
import type { UnknownUrnStrategy } from "../../runtime/api/options.ts";
import { test } from "../fixtures/harness.ts";
import { backoffWith } from "./decisions.ts";
import { absentPublicSuite, PUBLIC_SUITE } from "./public_suite.ts";
import { settleOutcome } from "./settle_outcome.ts";

const ignore = absentPublicSuite();

interface SettlementCase {
  readonly name: string;
  readonly kind: "failed" | "unknown_urn" | "poison";
  readonly body_attempts?: number;
  readonly bq_attempts?: string;
  readonly redelivery_count?: number;
  readonly max_attempts?: number;
  readonly dead_letter: boolean | "on" | "off";
  readonly on_unknown_urn?: UnknownUrnStrategy;
  readonly dlq_write?: "ok" | "fails";
  readonly expect: {
    readonly outcome: string;
    readonly reason?: string;
    readonly dead_letter_attempts?: number;
    readonly record?: "incoming_body";
  };
}

interface BackoffCase {
  readonly name: string;
  readonly retry_backoff: number;
  readonly retry_backoff_multiplier: number;
  readonly retry_backoff_max: number;
  readonly retry_jitter: "none" | "full";
  readonly n: number;
  readonly expect_delay_seconds?: number;
  readonly expect_delay_range_seconds?: { readonly min: number; readonly max: number };
}

interface Section<T> {
  readonly cases: readonly T[];
  readonly incoming_bodies?: readonly { readonly name: string; readonly body: string }[];
}

/** Reads a section of the manifest. If the suite is absent, the section has no cases. */
function readSection<T>(name: string): Section<T> {
  if (ignore) return { cases: [] };
  const found = JSON.parse(readFileSync(`${PUBLIC_SUITE}/manifest.json`, "utf8"))[name] as
    | Section<T>
    | undefined;
  assert(found !== undefined && found.cases.length > 0, `the suite has no section '${name}'`);
  return found;
}

for (const testCase of readSection<SettlementCase>("pulsar_exhaustion").cases) {
  test(`conformance pulsar_exhaustion: ${testCase.name}`, () => {
    const result = settleOutcome({
      broker: "pulsar",
      kind: testCase.kind,
      bodyAttempts: testCase.body_attempts,
      bqAttempts: testCase.bq_attempts,
      redeliveryCount: testCase.redelivery_count,
      maxAttempts: testCase.max_attempts,
      deadLetter: testCase.dead_letter === true,
      onUnknownUrn: testCase.on_unknown_urn,
    });
    const { expect } = testCase;
    assert.equal(result.outcome, expect.outcome);
    if (expect.reason !== undefined) assert.equal(result.reason, expect.reason);
    if (expect.dead_letter_attempts !== undefined) {
      assert.equal(result.deadLetterAttempts, expect.dead_letter_attempts);
    }
  });
}

for (const broker of ["pulsar", "artemis", "sqs", "asb"] as const) {
  const { cases, incoming_bodies: bodies = [] } = readSection<SettlementCase>(
    `version_gate_${broker}`,
  );
  for (const testCase of cases) {
    test(`conformance version_gate_${broker}: ${testCase.name}`, () => {
      assert(bodies.length > 0, "the section has no incoming_bodies");
      for (const incoming of bodies) {
        const body = bytes(incoming.body);
        const result = settleOutcome({
          broker,
          kind: "gated",
          bqAttempts: testCase.bq_attempts,
          deadLetter: testCase.dead_letter === "on",
          onUnknownUrn: testCase.on_unknown_urn,
          dlqWrite: testCase.dlq_write,
          body,
        });
        assert.equal(
          result.outcome,
          testCase.expect.outcome,
          `body '${incoming.name}': got '${result.outcome}', expected '${testCase.expect.outcome}'`,
        );
        if (testCase.expect.record === "incoming_body") {
          assert.deepEqual(
            result.record,
            body,
            `the dead letter differs from body '${incoming.name}'`,
          );
        }
      }
    });
  }
}

for (const testCase of readSection<BackoffCase>("retry_backoff").cases) {
  test(`conformance retry_backoff: ${testCase.name}`, () => {
    const retry = backoffWith({
      baseMs: testCase.retry_backoff * 1_000,
      multiplier: testCase.retry_backoff_multiplier,
      maxMs: testCase.retry_backoff_max * 1_000,
      jitter: testCase.retry_jitter,
    });
    const range = testCase.expect_delay_range_seconds;
    if (range === undefined) {
      assert.equal(
        retryDelayMs(retry, testCase.n, 0.5),
        (testCase.expect_delay_seconds ?? NaN) * 1_000,
      );
      return;
    }
    for (const random of [0, 0.25, 0.999]) {
      const seconds = retryDelayMs(retry, testCase.n, random) / 1_000;
      assert(
        seconds >= range.min && seconds <= range.max,
        `random ${random} gives ${seconds} s, outside ${range.min} to ${range.max} s`,
      );
    }
  });
}

/**
 * Checks the conformance sections `pulsar_exhaustion` and `version_gate_*` against
 * `runtime/delivery/decide.ts`, without a broker.
 *
 * A _gated_ message has an unsupported schema version. Its outcome is `ack` (discarded), `dlq_raw`
 * (dead-lettered unchanged), `native` (left to the broker's own dead-lettering) or `unsettled`
 * (still on its queue).
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { bytes, strictText } from "../../../fixtures/bytes.ts";
import { versionGate } from "../../../../core/version_gate.ts";
import type { UnknownUrnStrategy } from "../../../../runtime/api/options.ts";
import { type SettleCase, settleOutcome } from "../../settle_outcome.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  number,
  record,
  string,
} from "../json.ts";
import type { CaseCheck } from "../run.ts";
import type { SuiteCase } from "../suite.ts";

type Broker = SettleCase["broker"];

/** Returns `onUnknownUrn` and `bqAttempts`, each only if the case sets it. */
function optionsOf(value: JsonRecord): Partial<SettleCase> {
  const bqAttempts = member(value, "bq_attempts");
  return {
    ...strategyOption(value),
    ...(bqAttempts === undefined ? {} : { bqAttempts: String(bqAttempts) }),
  };
}

/** Returns the option `onUnknownUrn` if the case or step sets it. */
export function strategyOption(value: JsonRecord): { onUnknownUrn?: UnknownUrnStrategy } {
  const strategy = member(value, "on_unknown_urn");
  return strategy === undefined ? {} : { onUnknownUrn: strategyOf(strategy) };
}

function strategyOf(value: unknown): UnknownUrnStrategy {
  assert.ok(
    value === "fail" || value === "delete" || value === "release" || value === "dead_letter",
    `unknown strategy '${String(value)}'`,
  );
  return value;
}

const BODY = bytes(
  '{"job":"urn:babel:shop:paid","trace_id":"t","data":{},"meta":{"id":"i","queue":"shop",' +
    '"lang":"go","schema_version":1,"created_at":1},"attempts":0}',
);

/**
 * Section `pulsar_exhaustion`: a failed, unknown or poison message has the expected outcome and
 * dead letter. Contract: P10, P11, P14, P15.
 */
export const checkPulsarExhaustion: CaseCheck = ({ value }) => {
  const kind = string(value, "kind");
  assert.ok(
    kind === "failed" || kind === "unknown_urn" || kind === "poison",
    `unknown kind '${kind}'`,
  );
  const deadLetter = member(value, "dead_letter");
  assert.ok(typeof deadLetter === "boolean", "dead_letter is not a boolean");
  const maxAttempts = member(value, "max_attempts");
  const settled = settleOutcome({
    broker: "pulsar",
    kind,
    ...(kind === "poison" ? {} : { bodyAttempts: number(value, "body_attempts"), body: BODY }),
    redeliveryCount: number(value, "redelivery_count"),
    ...(maxAttempts === undefined ? {} : { maxAttempts: number(value, "max_attempts") }),
    deadLetter,
    ...optionsOf(value),
  });
  const expected = record(value, "expect");
  assertSameJson(settled.outcome, string(expected, "outcome"), "the outcome");
  const reason = member(expected, "reason");
  if (reason !== undefined) assertSameJson(settled.reason, reason, "the dead-letter reason");
  const attempts = member(expected, "dead_letter_attempts");
  if (attempts !== undefined) {
    assert.deepEqual({ attempts: settled.deadLetterAttempts }, { attempts });
  }
  if (settled.outcome === "dlq") assertDeadLetter(settled.record, reason, attempts);
};

function assertDeadLetter(bytes: Uint8Array | undefined, reason: unknown, attempts: unknown): void {
  assert.ok(bytes !== undefined, "no dead letter was written");
  const written: unknown = JSON.parse(strictText(bytes));
  assert.ok(isRecord(written), "the record is not an object");
  const block = record(written, "dead_letter");
  assertSameJson(block["reason"], reason, "dead_letter.reason");
  if (attempts === undefined) return;
  assert.deepEqual({ deadLetterAttempts: block["attempts"] }, { deadLetterAttempts: attempts });
  assert.deepEqual({ bodyAttempts: written["attempts"] }, { bodyAttempts: attempts });
}

/**
 * Returns the check for a broker's `version_gate_*` section: a gated message has the expected
 * outcome, whatever its body and even if its attempts are exhausted. Contract: G24, G25, G30–G33.
 */
export function checkVersionGate(broker: Broker): CaseCheck {
  return ({ value, parent }) => {
    assert.equal(versionGate("2"), "gated", "version 2 passes the gate");
    const expected = record(value, "expect");
    const bodies = list(parent, "incoming_bodies");
    assert.ok(bodies.length > 0, "there is no incoming body");
    for (const incoming of bodies) {
      assert.ok(isRecord(incoming), "an incoming body is not an object");
      const body = bytes(string(incoming, "body"));
      for (const counters of [{}, { redeliveryCount: 9, maxAttempts: 1 }]) {
        const settled = settleOutcome({
          broker,
          kind: "gated",
          deadLetter: isOn(string(value, "dead_letter")),
          ...dlqWriteOf(value),
          body,
          ...counters,
          ...optionsOf(value),
        });
        const label: string = JSON.stringify({ body: incoming["body"], ...counters });
        assertSameJson(settled.outcome, string(expected, "outcome"), `the outcome for ${label}`);
        if (settled.outcome !== "dlq_raw") continue;
        assert.equal(
          expected["record"],
          "incoming_body",
          `unknown expected record '${expected["record"]}'`,
        );
        assert.deepEqual(
          settled.record,
          body,
          `the dead letter differs from the body for ${label}`,
        );
      }
    }
  };
}

function isOn(value: string): boolean {
  assert.ok(value === "on" || value === "off", `unknown dead_letter '${value}'`);
  return value === "on";
}

function dlqWriteOf(value: JsonRecord): Partial<SettleCase> {
  const write = member(value, "dlq_write") ?? "ok";
  assert.ok(write === "ok" || write === "fails", `unknown dlq_write '${String(write)}'`);
  return { dlqWrite: write };
}

/** Returns the bodies that the case's section sends as gated messages. */
export function gatedBodies({ parent }: SuiteCase): string[] {
  return list(parent, "incoming_bodies").map((incoming) => {
    assert.ok(isRecord(incoming), "an incoming body is not an object");
    return string(incoming, "body");
  });
}

/** Returns the client options for a `version_gate_*` case. */
export function gatedOptions(value: JsonRecord): BabelQueueOptions {
  return {
    deadLetter: isOn(string(value, "dead_letter")) || { queue: null },
    ...strategyOption(value),
  };
}

/**
 * Turns a decision table, written as text, into tests of `decide` (`runtime/delivery/decide.ts`).
 *
 * A _row_ names the outcome of a delivery, and `1/3` means the first of three attempts. "Fails for
 * good" is a `NonRetriableError`, "gated" is an unsupported schema version in the broker's
 * metadata, and "write fails" means that a retry copy or a dead letter could not be published.
 *
 * A _column_ names the options. `on` and `off` set `deadLetter`, and `null` is `on` with
 * `deadLetterQueue: null`. `delete`, `release` and `dead_letter` set `onUnknownUrn`.
 *
 * A _cell_ is the expected decision. If a row has only one cell, it applies to every column.
 *
 * | Cell                                    | Meaning                                           |
 * | --------------------------------------- | ------------------------------------------------- |
 * | `ack`, `drop`                           | acknowledged after a success, or without one      |
 * | `retry n`                               | retried with an attempt count of n                |
 * | `again n`                               | the same, but the worker runs the attempt itself  |
 * | `failed n`, `unknown_urn n`, `poison n` | dead-lettered with that reason and n attempts     |
 * | `raw`                                   | dead-lettered with the body unchanged             |
 * | `native`                                | moved to the broker's own dead-letter queue       |
 * | `release`, `return`, `leave`            | the settlement of that name                       |
 * | `+1s`                                   | the worker waits for one second before it settles |
 *
 * The tests also check the body of each retry copy, and the body and queue of each dead letter.
 *
 * @module
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { NonRetriableError, UnknownUrnError } from "../../core/errors.ts";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Outcome, Subject } from "../../runtime/delivery/decision.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { test } from "../fixtures/harness.ts";
import {
  describeDecision,
  NOW_MS,
  openEnvelope,
  optionsWith,
  RECEIVED_FROM,
  subjectWith,
} from "./decisions.ts";

const POISON_BODY = '{"x":1}';
const GATED_BODY = '{ "job": "urn:babel:shop:paid", "meta": { "schema_version": 2 } }\n';

/** The queue names expected for the dead letters of a table. */
export interface RecordNames {
  /** The dead-letter queue of `shop-eu`. */
  readonly deadLetterQueue: string;
  /** The `original_queue` in the dead letter of a readable message. */
  readonly originalQueue: string;
}

/** Registers one test for each row of a table. */
export function decisionTable(
  broker: string,
  policy: SettlementPolicy,
  names: RecordNames,
  table: string,
): void {
  const [header, ...rows] = table.trim().split("\n").map(splitCells);
  assert(header !== undefined && rows.length > 0, `the table for ${broker} has no rows`);
  for (const [label = "", ...row] of rows) {
    test(`decide() on ${broker} settles '${label}' as the decision table specifies`, () => {
      const expected = row.length === 1 ? header.slice(1).map(() => row[0]) : row;
      assert.equal(
        expected.length,
        header.length - 1,
        `the row has ${row.length} cells for ${header.length - 1} columns`,
      );
      header.slice(1).forEach((column, index) => {
        const what = `row '${label}', column '${column}'`;
        const { outcome, delivery } = parseRowLabel(label);
        const decision = decide(outcome, delivery, policy, columnOptions(column));
        const actual = describeDecision(outcome, decision);
        assert.equal(
          actual,
          expected[index],
          `${what}: got '${actual}', expected '${expected[index]}'`,
        );
        assert.equal(
          decision.requestedMs,
          undefined,
          `${what}: a delay of ${decision.requestedMs} ms was shortened`,
        );
        assertSettlementContents(what, outcome, delivery, decision.settlement, names);
      });
    });
  }
}

function splitCells(line: string): string[] {
  return line.split("|").slice(1, -1).map((cell) => cell.trim());
}

/** Converts a column heading, such as `delete on`, to options. */
function columnOptions(column: string): DecideOptions {
  const options: { -readonly [K in keyof DecideOptions]?: DecideOptions[K] } = {};
  for (const word of column.split(" ")) {
    if (word === "on" || word === "off") options.deadLetter = word === "on";
    else if (word === "null") Object.assign(options, { deadLetter: true, deadLetterQueue: null });
    else if (word === "delete" || word === "release" || word === "dead_letter") {
      options.onUnknownUrn = word;
    } else assert.fail(`unknown column '${column}'`);
  }
  return optionsWith(options);
}

function parseRowLabel(label: string): { outcome: Outcome; delivery: Subject } {
  const [, situation = "", attempt] = /^(.*?)(?: (\d)\/3)?$/.exec(label) ?? [];
  const reconciled = attempt === undefined ? 0 : Number(attempt) - 1;
  const readable = subjectWith({ reconciled });
  switch (situation) {
    case "ok":
      return { outcome: { kind: "handled" }, delivery: readable };
    case "fails":
      return { outcome: { kind: "failed", error: new TypeError("boom") }, delivery: readable };
    case "fails for good":
      return {
        outcome: { kind: "failed", error: new NonRetriableError("boom") },
        delivery: readable,
      };
    case "unknown URN": {
      const error = new UnknownUrnError("urn:babel:shop:paid", RECEIVED_FROM);
      return { outcome: { kind: "unknown_urn", error }, delivery: readable };
    }
    case "poison":
      return {
        outcome: { kind: "poison", cause: "no identity" },
        delivery: subjectWith({ reconciled, body: bytes(POISON_BODY), metaQueue: null }),
      };
    case "gated":
      return {
        outcome: { kind: "gated", version: "2" },
        delivery: subjectWith({ reconciled, body: bytes(GATED_BODY), metaQueue: null }),
      };
    case "write fails":
      return { outcome: { kind: "writeFailed" }, delivery: readable };
    case "shutdown":
      return { outcome: { kind: "shutdown" }, delivery: readable };
    default:
      return assert.fail(`unknown row '${label}'`);
  }
}

/** Checks the contents of a retry or a dead letter. `what` names the cell in a failure. */
function assertSettlementContents(
  what: string,
  outcome: Outcome,
  delivery: Subject,
  settlement: ReturnType<typeof decide>["settlement"],
  names: RecordNames,
): void {
  if (settlement.kind === "retry") {
    const expected = outcome.kind === "poison"
      ? POISON_BODY
      : openEnvelope(settlement.attempts) + "}";
    assert.equal(text(settlement.body), expected, `${what}: the copy is ${text(settlement.body)}`);
    assert.equal(settlement.delayMs, 0, `${what}: the delay is ${settlement.delayMs} ms`);
  }
  if (settlement.kind !== "deadLetter") return;
  assert.equal(
    settlement.queue,
    names.deadLetterQueue,
    `${what}: the queue is ${settlement.queue}`,
  );
  const record = text(settlement.record);
  const failureMessage = `${what}: the dead letter is ${record}`;
  switch (settlement.reason) {
    case "gated":
      assert.equal(record, GATED_BODY, failureMessage);
      break;
    case "poison": {
      const error = /"error":"(Undecodable BabelQueue body: .*?)","exception"/.exec(record)?.[1];
      assert(error !== undefined, failureMessage);
      const block = { error, exception: "BabelQueueError" };
      const lastMember = blockText("poison", block, RECEIVED_FROM, delivery.reconciled);
      assert.equal(record, `{"x":1,${lastMember}}`, failureMessage);
      break;
    }
    default: {
      const attemptsText = /"attempts":(\d+)/.exec(record)?.[1];
      const attempts = Number(attemptsText);
      // A failure uses an attempt and records its error. Dead-lettering an unknown URN with
      // `onUnknownUrn: "dead_letter"` does neither.
      const usedNoAttempt = attempts === delivery.reconciled;
      assert(usedNoAttempt || attempts === delivery.reconciled + 1, failureMessage);
      const error = "error" in outcome && !usedNoAttempt
        ? { error: (outcome.error as Error).message, exception: (outcome.error as Error).name }
        : { error: null, exception: null };
      const lastMember = blockText(settlement.reason, error, names.originalQueue, attempts);
      assert.equal(record, `${openEnvelope(attempts)},${lastMember}}`, failureMessage);
    }
  }
}

function blockText(
  reason: string,
  error: { readonly error: string | null; readonly exception: string | null },
  originalQueue: string,
  attempts: number,
): string {
  const block = {
    reason,
    ...error,
    failed_at: NOW_MS,
    original_queue: originalQueue,
    attempts,
    lang: "node",
  };
  return `"dead_letter":${JSON.stringify(block)}`;
}

/**
 * Checks the conformance section `poison_dlq` against `core/poison.ts`.
 *
 * A poison message's dead letter has one of two shapes. A _splice_ is the original JSON object with
 * a `dead_letter` member added. A _wrapper_ is a new object that carries the body in `raw`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { strictText } from "../../../fixtures/bytes.ts";
import { poisonBlock, poisonRecord } from "../../../../core/poison.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  record,
  string,
} from "../json.ts";
import type { CaseCheck } from "../run.ts";
import { depthOf, scanMembers } from "../scan.ts";
import { rawBody } from "./validation.ts";

/** The maximum nesting depth of a body that is spliced, including the root. Contract: C68. */
const MAX_SPLICE_DEPTH = 1000;

/**
 * The dead letter preserves the body in the expected shape, and has exactly one `dead_letter`
 * member. Contract: C112–C119.
 */
export const checkPoisonRecord: CaseCheck = (item) => {
  const originalQueue = string(item.parent, "original_queue");
  const block = poisonBlock({
    cause: "test",
    originalQueue,
    attempts: 0,
    failedAtMs: 1_790_000_000_000,
  });
  const bytes = poisonRecord(rawBody(item), block);
  const written = strictText(bytes);
  assert.ok(
    !written.includes("\ufffd") || bodyHasReplacementCharacter(item.value),
    "the dead letter contains U+FFFD, but the body does not",
  );
  const members = scanMembers(written);
  const blocks = members.filter(({ name }) => name === "dead_letter");
  assertSameJson(blocks.length, 1, "the number of top-level dead_letter members");
  const writtenBlock: unknown = JSON.parse(blocks[0]!.valueText);
  assert.ok(isRecord(writtenBlock), "dead_letter is not an object");
  assertSameJson(writtenBlock["reason"], "poison", "dead_letter.reason");
  assertSameJson(writtenBlock["original_queue"], originalQueue, "dead_letter.original_queue");

  const expected = record(item.value, "expect");
  const expectedRecord = record(expected, "record");
  const shape = string(expected, "shape");
  const otherMembers = members.filter(({ name }) => name !== "dead_letter");
  const isWrapper = otherMembers.some(({ name }) => name === "raw") &&
    otherMembers.every(({ name }) => name === "raw" || name === "raw_encoding");
  if (shape === "splice_or_wrapper" && !isWrapper) {
    for (const literal of list(expected, "splice_literals")) {
      assert.ok(written.includes(String(literal)), `the record lost ${literal}`);
    }
    const names = new Set(otherMembers.map(({ name }) => name));
    assertSameJson(
      [...names].sort(),
      [...list(expected, "splice_keys")].sort(),
      "the list of members",
    );
    return;
  }
  if (shape === "splice_or_wrapper") {
    // The suite allows either shape, but this library must splice unless the body is too deep.
    const depth = depthOf(string(item.value, "body"));
    assert.ok(depth > MAX_SPLICE_DEPTH, `a body of depth ${depth} was wrapped instead of spliced`);
  } else {
    assert.ok(shape === "splice" || shape === "wrapper", `the runner does not know '${shape}'`);
  }
  const parsed: unknown = JSON.parse(written);
  assert.ok(isRecord(parsed), "the record is not an object");
  const { dead_letter: _block, ...rest } = parsed;
  assertSameJson(rest, expectedRecord, "the record without dead_letter");
};

function bodyHasReplacementCharacter(value: JsonRecord): boolean {
  return String(member(value, "body") ?? "").includes("\ufffd");
}

/**
 * Checks the validation of a body: the sections `identity_verdict` and `kafka_poison`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { bytes } from "../../../fixtures/bytes.ts";
import { identityVerdict } from "../../../../core/identity.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { member, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import type { SuiteCase } from "../suite.ts";

/** The raw body of a case: text, or base64 where the bytes are not UTF-8. */
export function rawBody({ value }: Pick<SuiteCase, "value">): Uint8Array {
  if (member(value, "body_base64") === undefined) {
    return bytes(string(value, "body"));
  }
  return Uint8Array.from(
    atob(string(value, "body_base64")),
    (character) => character.charCodeAt(0),
  );
}

/** Validates the bytes, and checks that the text and the worker's reading give the same status. */
function statusOf(item: SuiteCase): string {
  const body = rawBody(item);
  const { verdict: status, cause } = identityVerdict(body);
  assert.equal(typeof cause, "string", "the cause is no string");
  assert.equal(readEnvelope(body).validate().status, status, "the worker's status differs");
  if (Object.hasOwn(item.value, "body")) {
    assert.equal(
      identityVerdict(string(item.value, "body")).verdict,
      status,
      "text and bytes differ",
    );
  }
  return status;
}

/** Section `kafka_poison`: all three statuses are distinguished. Contract: C44–C48, K53. */
export const checkThreeStatuses: CaseCheck = (item) => {
  assert.equal(statusOf(item), string(item.value, "expect"), "the status");
};

/** Section `identity_verdict`: what is not `ok` takes the poison route. Contract: C44–C48, G10. */
export const checkIdentityVerdict: CaseCheck = (item) => {
  const status = statusOf(item) === "ok" ? "ok" : "poison";
  assert.equal(status, string(item.value, "expect"), "the status");
};

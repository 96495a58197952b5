/**
 * Checks the conformance sections `identity_verdict` and `kafka_poison` against `core/identity.ts`
 * and `core/reading.ts`.
 *
 * A body's _status_ is `ok`, `no_identity` (it has no URN) or `poison` (it is malformed).
 *
 * @module
 */

import { bytes } from "../../../fixtures/bytes.ts";
import { identityVerdict } from "../../../fixtures/identity_verdict.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { assertSameJson, member, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import type { SuiteCase } from "../suite.ts";

/** Returns a case's body. The suite stores it as text, or as base64 if it is not UTF-8. */
export function rawBody({ value }: Pick<SuiteCase, "value">): Uint8Array {
  if (member(value, "body_base64") === undefined) {
    return bytes(string(value, "body"));
  }
  return Uint8Array.from(
    atob(string(value, "body_base64")),
    (character) => character.charCodeAt(0),
  );
}

/**
 * Returns the status of the body's bytes, and asserts that the worker's validation and the body as
 * a string give the same status.
 */
function assertConsistentStatus(item: SuiteCase): string {
  const body = rawBody(item);
  const { verdict: status, cause } = identityVerdict(body);
  assertSameJson(typeof cause, "string", "the type of the cause");
  assertSameJson(readEnvelope(body).validate().status, status, "the worker's status");
  if (Object.hasOwn(item.value, "body")) {
    assertSameJson(
      identityVerdict(string(item.value, "body")).verdict,
      status,
      "the status of the body as a string",
    );
  }
  return status;
}

/** Section `kafka_poison`: the body has exactly the expected status. Contract: C44–C48, K53. */
export const checkThreeStatuses: CaseCheck = (item) => {
  assertSameJson(assertConsistentStatus(item), string(item.value, "expect"), "the status");
};

/**
 * Section `identity_verdict`: the body has the expected status, where `no_identity` counts as
 * `poison`. The reading is `wide`, because the suite makes an unpaired surrogate poison.
 * Contract: C44–C48, C67, G10.
 */
export const checkIdentityVerdict: CaseCheck = (item) => {
  assertConsistentStatus(item);
  const wideStatus = readEnvelope(rawBody(item), { wide: true }).validate().status;
  const status = wideStatus === "ok" ? "ok" : "poison";
  assertSameJson(status, string(item.value, "expect"), "the status");
};

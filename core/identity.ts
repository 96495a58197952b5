/**
 * Checks that a body is well-formed and has an _identity_, that is, a URN to route on. This is a
 * shortcut for consumers that need nothing else from `readEnvelope`.
 *
 * @module
 */

import { readEnvelope } from "./reading.ts";

/** Result of {@linkcode identityVerdict}. */
export interface IdentityVerdict {
  /**
   * `no_identity` means that the body has no URN, and `poison` means that it is malformed. A worker
   * treats both in the same way.
   */
  readonly verdict: "ok" | "no_identity" | "poison";
  /** Why the verdict is not `ok`. It is empty for `ok`. */
  readonly cause: string;
}

/**
 * Checks the field types and the URN of a body. It does not check the schema version; do that after
 * an `ok`.
 *
 * @param body The body, as bytes or text. The function never throws.
 * @returns The verdict and its cause.
 *
 * @example Distinguish the three results
 * ```ts
 * import { identityVerdict } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * assert.equal(identityVerdict('{"job":"urn:babel:orders:created"}').verdict, "ok");
 * assert.equal(identityVerdict('{"attempts":1}').verdict, "no_identity");
 * assert.equal(identityVerdict('{"job":"x","attempts":1.0}').verdict, "poison");
 * ```
 */
// Contract: C48.
export function identityVerdict(body: Uint8Array | string): IdentityVerdict {
  const { status, cause } = readEnvelope(body).validate();
  return { verdict: status, cause };
}

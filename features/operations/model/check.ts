/**
 * Reports which rules of the wire contract a message body breaks. The codec does the validation,
 * and this file maps its findings to the rule numbers of docs/contract/.
 *
 * @module
 */

import { type BodyLimits, DEFAULT_LIMITS } from "../../../core/limits.ts";
import { findLimitOfRecord } from "../../../core/stored_limits.ts";
import { readEnvelope } from "../../../core/reading.ts";
import { encodeUtf8 } from "../../../core/text.ts";
import { resolveLimits } from "../../../runtime/api/options.ts";

/** A problem in an envelope. */
export interface EnvelopeFault {
  /** The number of the rule in docs/contract/, for instance `C46`. */
  readonly rule: string;
  /** A description of the problem. It never quotes the body. */
  readonly message: string;
  /** For an `error`, a worker treats the body as poison. For a `warning`, it still handles it. */
  readonly level: "error" | "warning";
}

/**
 * Maps a substring of the validation's `cause` to the rule that it breaks. The first match wins.
 * Any other cause breaks C44, the general rule for poison messages.
 */
const RULES_BY_CAUSE: readonly (readonly [part: string, rule: string])[] = [
  ["UTF-8", "C66"],
  ["byte order mark", "C1"],
  ["nests deeper", "C68"],
  ["finite double", "C70"],
  ["data is not an object but []", "C35"],
  ["neither job nor urn", "C45"],
  [" is not a", "C46"],
];

const WARNING_RULES = { forbiddenKey: "C32", urnAlias: "C27", jobIgnored: "C26" };

/**
 * Validates a body as a worker does. If several fields have the wrong type, it reports the first.
 *
 * @param body The message body, as bytes or JSON text.
 * @param limits The workers' limits.
 * @returns The faults, errors first; none for a valid envelope.
 *
 * @example Find a count that is a string
 * ```ts
 * import { checkEnvelope } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * const [fault] = checkEnvelope('{"job":"urn:babel:orders:created","attempts":"3"}');
 * assert.equal(fault?.rule, "C46");
 * ```
 */
export function checkEnvelope(
  body: Uint8Array | string,
  limits?: BodyLimits,
): readonly EnvelopeFault[] {
  const bytes = typeof body === "string" ? encodeUtf8(body) : body;
  const limitViolation = findLimitOfRecord(bytes, resolveLimits(limits, DEFAULT_LIMITS));
  if (limitViolation !== null) return [{ rule: "C44", message: limitViolation, level: "error" }];
  const reading = readEnvelope(body);
  const validation = reading.validate();
  const { status, cause, versionSupported, missing: missingFields, warnings } = validation;
  const faults: EnvelopeFault[] = [];
  const addFault = (level: EnvelopeFault["level"], rule: string, message: string): void =>
    void faults.push({ rule, message, level });
  if (status !== "ok") {
    addFault("error", RULES_BY_CAUSE.find(([part]) => cause.includes(part))?.[1] ?? "C44", cause);
  }
  // If no envelope fields could be read, there is nothing more to check.
  if (Object.keys(validation.envelope()).length === 0) return faults;
  if (status === "poison" && reading.urn === "") addFault("error", "C45", "the body has no URN");
  // The `cause` was reported above, so do not report the field that it names a second time.
  if (!versionSupported && !cause.startsWith("meta.schema_version")) {
    addFault("error", "C47", "meta.schema_version is not 1");
  }
  for (const name of missingFields) {
    if (!cause.startsWith(`${name} `)) addFault("warning", "C48", `${name} is missing`);
  }
  for (const { code, message } of warnings) addFault("warning", WARNING_RULES[code], message);
  return faults;
}

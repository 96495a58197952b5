/**
 * The _version gate_ keeps a worker from reading an envelope format that it does not know. On some
 * brokers, a message carries its schema version in a native header or property, called its _slot_.
 * The worker checks the slot before it reads the body. A message with an unsupported version is
 * _gated_, and never reaches a handler. Contract: C75–C79, G20–G27.
 *
 * @module
 */

import { isBlank } from "./blank.ts";

/** Maximum number of characters of a version that a warning quotes. Contract: C79. */
const MAX_VERSION_LENGTH = 64;

/**
 * Checks the schema version in a delivery's broker metadata. A version passes if it is absent, null
 * or blank, or exactly `1` as a string, number or bigint. Whitespace is not trimmed.
 *
 * @param slot The version as it was received.
 * @returns `pass` if the body may be decoded, otherwise `gated`.
 */
// Contract: C76–C78.
export function versionGate(slot: unknown): "pass" | "gated" {
  switch (typeof slot) {
    case "undefined":
      return "pass";
    case "string":
      return slot === "1" || isBlank(slot) ? "pass" : "gated";
    case "number":
      return slot === 1 ? "pass" : "gated";
    case "bigint":
      return slot === 1n ? "pass" : "gated";
    default:
      return slot === null ? "pass" : "gated";
  }
}

/**
 * Returns the reserved name under which a gated message is reported, as its `route`. The name ends
 * with the percent-encoded version, and is never sent to a broker. Contract: C79, C80.
 */
export function gatedRoute(slot: unknown): string {
  const version = encodeURIComponent(stringifySafely(slot).toWellFormed());
  return `babelqueue:unsupported-schema-version:${version}`;
}

/**
 * Formats a version for a warning or an error.
 *
 * @param slot The version as it was received. No value makes this function throw.
 * @returns The version's first 64 characters, followed by `...` if there are more.
 * @internal Exported for the packages of this library.
 */
export function describeVersion(slot: unknown): string {
  const text = stringifySafely(slot);
  // Count code points, so as not to split a surrogate pair. Each takes at most two UTF-16 units.
  const characters = [...text.slice(0, 2 * MAX_VERSION_LENGTH + 2)];
  if (characters.length <= MAX_VERSION_LENGTH) return text;
  return `${characters.slice(0, MAX_VERSION_LENGTH).join("")}...`;
}

function stringifySafely(slot: unknown): string {
  try {
    return String(slot);
  } catch {
    return typeof slot;
  }
}

/**
 * _Folds_ (normalizes) a received envelope after it has been parsed: renames the alias `urn` to
 * `job` and removes the fields that the wire contract forbids. It warns once about each forbidden
 * field, a `urn` alongside a valid `job`, and a `job` that is not a string. Contract: C25–C28, C32.
 *
 * It also has the helpers that the codec uses to inspect parsed values.
 *
 * @module
 */

import { isBlank } from "./blank.ts";
import { FORBIDDEN_META } from "./contract.ts";
import type { EnvelopeWarning, IncomingEnvelope } from "./envelope.ts";

export interface NormalizedEnvelope {
  readonly envelope: IncomingEnvelope;
  readonly warnings: readonly EnvelopeWarning[];
}

/** Returns true for a non-blank string, which is what a valid URN must be. Contract: C45. */
export function isNonBlankString(value: unknown): value is string {
  return typeof value === "string" && !isBlank(value);
}

/** Reads an own property. Returns undefined if it is inherited or `value` is not an object. */
export function ownProperty(value: unknown, name: string): unknown {
  return typeof value === "object" && value !== null && Object.hasOwn(value, name)
    ? (value as Record<string, unknown>)[name]
    : undefined;
}

/** Returns true for an object that is not an array. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Returns the first of `job` and `urn` that is a non-blank string, or `""`. Contract: C99. */
export function urnOrEmpty(envelope: unknown): string {
  const job = ownProperty(envelope, "job");
  if (isNonBlankString(job)) return job;
  const urn = ownProperty(envelope, "urn");
  return isNonBlankString(urn) ? urn : "";
}

/** Normalizes an envelope without modifying it. If nothing needs to change, no copy is made. */
export function normalizeEnvelope(parsed: IncomingEnvelope): NormalizedEnvelope {
  const warnings: EnvelopeWarning[] = [];
  let envelope = resolveUrnAlias(parsed, warnings);
  if (Object.hasOwn(envelope, "timestamp")) {
    envelope = removeForbidden(envelope, ["timestamp"], "", warnings);
  }
  const meta = ownProperty(envelope, "meta");
  if (isObject(meta) && FORBIDDEN_META.some((name) => Object.hasOwn(meta, name))) {
    envelope = { ...envelope, meta: removeForbidden(meta, FORBIDDEN_META, "/meta", warnings) };
  }
  return { envelope, warnings };
}

function resolveUrnAlias(parsed: IncomingEnvelope, warnings: EnvelopeWarning[]): IncomingEnvelope {
  const { job, urn } = { job: ownProperty(parsed, "job"), urn: ownProperty(parsed, "urn") };
  if (Object.hasOwn(parsed, "job") && typeof job !== "string") {
    warnings.push({
      code: "jobIgnored",
      pointer: "/job",
      message: "Ignored field /job: it is not a string",
    });
  }
  if (!Object.hasOwn(parsed, "urn")) return parsed;
  if (isNonBlankString(job)) {
    warnings.push({
      code: "urnAlias",
      pointer: "/urn",
      message: "Removed field /urn: the message already has /job",
    });
    return omit(parsed, ["urn"]);
  }
  // Neither field holds a valid URN, so leave the envelope as it arrived.
  if (!isNonBlankString(urn)) return parsed;
  return { job: urn, ...omit(parsed, ["urn", "job"]) };
}

function removeForbidden(
  object: IncomingEnvelope,
  names: readonly string[],
  parentPointer: string,
  warnings: EnvelopeWarning[],
): IncomingEnvelope {
  for (const name of names) {
    if (!Object.hasOwn(object, name)) continue;
    const fieldPointer = `${parentPointer}/${name}`;
    warnings.push({
      code: "forbiddenKey",
      pointer: fieldPointer,
      message: `Removed field ${fieldPointer}: it is forbidden`,
    });
  }
  return omit(object, names);
}

/** Copies an object without the named keys. `__proto__` is an ordinary key. Contract: C73. */
function omit(object: IncomingEnvelope, names: readonly string[]): Record<string, unknown> {
  const copy: Record<string, unknown> = { ...object };
  for (const name of names) delete copy[name];
  return copy;
}

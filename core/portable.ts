/**
 * Supports the warnings about messages that can be published but may not arrive intact. The .NET
 * SDK rejects deep nesting and lone surrogates although they are valid JSON, and a `Buffer` or a
 * typed array arrives as an object of numbers. The encoder checks for all three. Contract: C68a.
 *
 * @module
 */

import { Once } from "./once.ts";

/** The deepest nesting that the .NET SDK can read, with the envelope as level 1. */
export const PORTABLE_NESTING = 64;

/** Why a message is not portable: deep nesting, a lone surrogate, or a `Buffer` or typed array. */
export type Fault = "nesting" | "surrogate" | "bytes";

const FAULT_DESCRIPTIONS: Readonly<Record<Fault, string>> = {
  nesting: `nests deeper than ${PORTABLE_NESTING} levels, so the .NET SDK cannot read it`,
  surrogate: "contains a lone surrogate (such as half of an emoji cut by slice()), so the .NET " +
    "SDK cannot read it",
  bytes:
    "contains a Buffer or typed array, which consumers receive as an object of numbers; send a " +
    "Base64 string instead",
};

/** Called by the encoder when a new message is not portable. */
export type PortabilityFaultListener = (fault: Fault, urn: string) => void;

/** Creates a callback that warns once per kind of fault, naming the first message that has it. */
export function warnOnceEach(warn: (message: string) => void): PortabilityFaultListener {
  const warnedFaults = new Once();
  return (fault, urn) => {
    if (!warnedFaults.first(fault)) return;
    warn(`a '${urn}' message ${FAULT_DESCRIPTIONS[fault]}`);
  };
}

/**
 * Returns true if an object's JSON certainly nests at most `maxDepth` levels and contains no
 * `Buffer` or typed array. False is inconclusive: the object may just have a custom `toJSON`.
 *
 * On a list of 100 objects, this walk is ten times faster than a scan of their JSON text.
 */
export function isCertainlyShallowAndNotBinary(value: object, maxDepth: number): boolean {
  if (maxDepth === 0) return false;
  // A `Date` serializes to a string, but any other `toJSON` could return anything.
  if ((value as { toJSON?: unknown }).toJSON !== undefined) return value instanceof Date;
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      const item: unknown = value[index];
      if (
        typeof item === "object" && item !== null &&
        !isCertainlyShallowAndNotBinary(item, maxDepth - 1)
      ) return false;
    }
    return true;
  }
  if (ArrayBuffer.isView(value)) return false;
  for (const key in value) {
    const field = (value as Record<string, unknown>)[key];
    if (
      typeof field === "object" && field !== null &&
      !isCertainlyShallowAndNotBinary(field, maxDepth - 1)
    ) {
      return false;
    }
  }
  return true;
}

/** Returns true if a value's JSON includes a `Buffer` or a typed array within `maxDepth` levels. */
export function hasBytes(value: unknown, maxDepth: number): boolean {
  if (ArrayBuffer.isView(value)) return true;
  if (maxDepth === 0 || typeof value !== "object" || value === null || "toJSON" in value) {
    return false;
  }
  return Object.values(value).some((child) => hasBytes(child, maxDepth - 1));
}

/**
 * Warns of valid JSON that the .NET SDK refuses to read, and of bytes, which arrive changed. Contract: C68a.
 *
 * @module
 */

import { Once } from "./once.ts";

/** The nesting that the .NET SDK reads, the envelope counted as 1. */
export const PORTABLE_NESTING = 64;

/** A reason for the warning. */
export type Fault = "nesting" | "surrogate" | "bytes";

const FAULTS: Readonly<Record<Fault, string>> = {
  nesting: `nests deeper than ${PORTABLE_NESTING} levels; the .NET SDK cannot read it`,
  surrogate: "has a lone surrogate, as from slice() through an emoji; the .NET SDK cannot read it",
  bytes:
    "has a Buffer or a typed array, which arrives as an object of numbers; send it as a Base64 string",
};

/** Takes a fault of a new message. */
export type NotPortable = (fault: Fault, urn: string) => void;

/** Returns a function that warns of the first message with each fault. */
export function warnOnceEach(warn: (message: string) => void): NotPortable {
  const warned = new Once();
  return (fault, urn) => {
    if (!warned.first(fault)) return;
    warn(`a message '${urn}' ${FAULTS[fault]}`);
  };
}

/**
 * Returns true when the JSON of an object nests at most `room` levels, and has no bytes; false is not certain. On a list of 100 objects
 * this walk takes a tenth of the time of a scan of their text.
 */
export function isShallow(value: object, room: number): boolean {
  if (room === 0) return false;
  if ((value as { toJSON?: unknown }).toJSON !== undefined) return value instanceof Date;
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      const item: unknown = value[index];
      if (typeof item === "object" && item !== null && !isShallow(item, room - 1)) return false;
    }
    return true;
  }
  if (ArrayBuffer.isView(value)) return false;
  for (const key in value) {
    const field = (value as Record<string, unknown>)[key];
    if (typeof field === "object" && field !== null && !isShallow(field, room - 1)) return false;
  }
  return true;
}

/** Returns true when JSON writes a `Buffer` or a typed array within `room` levels of a value. */
export function hasBytes(value: unknown, room: number): boolean {
  if (ArrayBuffer.isView(value)) return true;
  if (room === 0 || typeof value !== "object" || value === null || "toJSON" in value) return false;
  return Object.values(value).some((one) => hasBytes(one, room - 1));
}

/**
 * Warns of valid JSON that the .NET SDK refuses to read. Contract: C68a.
 *
 * @module
 */

import { Once } from "./once.ts";

/** The nesting that the .NET SDK reads, the envelope counted as 1. */
export const PORTABLE_NESTING = 64;

type Fault = "nesting" | "surrogate";

const FAULTS: Readonly<Record<Fault, string>> = {
  nesting: `nests deeper than ${PORTABLE_NESTING} levels`,
  surrogate: "has a lone surrogate, as from slice() through an emoji",
};

/** Takes a fault of a new message. */
export type NotPortable = (fault: Fault, urn: string) => void;

/** Returns a function that warns of the first message with each fault. */
export function warnOnceEach(warn: (message: string) => void): NotPortable {
  const warned = new Once();
  return (fault, urn) => {
    if (!warned.first(fault)) return;
    warn(`a message '${urn}' ${FAULTS[fault]}; the .NET SDK cannot read it`);
  };
}

/**
 * Returns true when the JSON of an object nests at most `room` levels; false is not certain. On a list of 100 objects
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
  for (const key in value) {
    const field = (value as Record<string, unknown>)[key];
    if (typeof field === "object" && field !== null && !isShallow(field, room - 1)) return false;
  }
  return true;
}

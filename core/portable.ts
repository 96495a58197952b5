/**
 * Supports the warnings about messages that are valid JSON, but that another SDK rejects: those
 * with deep nesting, or with a lone surrogate that a publish lets through. Contract: C68a.
 *
 * @module
 */

import { Once } from "./once.ts";

/** The deepest nesting that the .NET SDK can read, with the envelope as level 1. */
export const PORTABLE_NESTING = 64;

/** Why a message is not portable: deep nesting, or a lone surrogate. */
export type Fault = "nesting" | "surrogate";

const FAULT_DESCRIPTIONS: Readonly<Record<Fault, string>> = {
  nesting: `nests deeper than ${PORTABLE_NESTING} levels, so the .NET SDK cannot read it`,
  surrogate: "contains a lone surrogate (such as half of an emoji cut by slice()), so the Python " +
    "and .NET SDKs reject it, and so does Redis's zset layout; repair the text with toWellFormed()",
};

/** Called when a new message is not portable. */
export type PortabilityFaultListener = (fault: Fault, urn: string) => void;

/** Creates a callback that warns once per kind of fault, naming the first message that has it. */
export function warnOnceEach(warn: (message: string) => void): PortabilityFaultListener {
  const warnedFaults = new Once();
  return (fault, urn) => {
    if (!warnedFaults.first(fault)) return;
    warn(`a '${urn}' message ${FAULT_DESCRIPTIONS[fault]}`);
  };
}

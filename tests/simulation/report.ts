/**
 * Reports a failed _history_ (one simulated run, determined by its seed) and how to replay it.
 *
 * @module
 */

import { type History, simulate } from "./history.ts";
import type { HistoryKind } from "./simulated_broker.ts";

/** Simulates a seed. If the run breaks a rule, throws an error with the full {@linkcode report}. */
export async function expectGreen(seed: number, kind: HistoryKind): Promise<History> {
  // Tracing is slow, so only a failed seed is run again with a trace.
  const history = await simulate(seed, false, kind);
  if (history.violations.length > 0) throw new Error(await report(seed, kind));
  return history;
}

/** Simulates a seed, and returns its trace, the rules that it breaks and its replay command. */
export async function report(seed: number, kind: HistoryKind): Promise<string> {
  const { trace, violations } = await simulate(seed, true, kind);
  return [...trace, "", ...violations, `again: ${replayCommand(seed, kind)}`].join("\n");
}

/** Returns the shell command that replays a history with a trace. */
export function replayCommand(seed: number, kind: HistoryKind): string {
  return `deno task sim ${kind === "plain" ? "" : `--${kind} `}--seed ${seed} --trace`;
}

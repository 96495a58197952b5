/**
 * Reports a failed history, with the command that repeats it.
 *
 * @module
 */

import { type History, simulate } from "./history.ts";
import type { HistoryKind } from "./simulated_broker.ts";

/** Plays a seed; when it breaks a rule, throws the whole trace and the one command that plays it again. */
export async function expectGreen(seed: number, kind: HistoryKind): Promise<History> {
  const history = await simulate(seed, false, kind);
  if (history.violations.length > 0) throw new Error(await report(seed, kind));
  return history;
}

/** The trace of a seed, what it breaks, and how to play it again. */
export async function report(seed: number, kind: HistoryKind): Promise<string> {
  const { trace, violations } = await simulate(seed, true, kind);
  return [...trace, "", ...violations, `again: ${commandOf(seed, kind)}`].join("\n");
}

/** The command that plays a history again. */
export function commandOf(seed: number, kind: HistoryKind): string {
  return `deno task sim ${kind === "plain" ? "" : `--${kind} `}--seed ${seed} --trace`;
}

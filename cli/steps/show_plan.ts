/**
 * Shows the plan of a command that changes a queue, as text and as JSON.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type FoundMessage, lookCost, type Plan } from "@bq/core/operations";
import type { Session } from "../setup/session.ts";
import { nameOf } from "../terminal/messages.ts";
import type { Output, Part } from "../terminal/output.ts";
import { withoutFrames } from "../text/frames.ts";
import { cut, printable } from "../text/printable.ts";
import { whySkipped } from "../text/skip_words.ts";
import { counted, number, targetStatus } from "../text/words.ts";
import { placeLine, placeValue } from "./whereabouts.ts";

/** The verb of each action, for the question and for the report. */
export const VERBS = {
  redrive: { ask: "Redrive", past: "Redrove" },
  drop: { ask: "Drop", past: "Dropped" },
  edit: { ask: "Edit and send", past: "Edited and sent" },
  import: { ask: "Import", past: "Imported" },
  now: { ask: "Send", past: "Sent" },
  retry: { ask: "Retry", past: "Retried" },
} as const;

const MAX_SAMPLE = 3;

/** A plan, and the words in which its command speaks of it. */
export interface Proposal {
  readonly plan: Plan;
  readonly action: keyof typeof VERBS;
  readonly noun: "job" | "timer" | "message";
  /** The filter, as the shell has passed it. */
  readonly where: string | undefined;
  /** More lines of the plan. */
  readonly details: readonly string[];
  readonly dryRun: boolean;
}

/** Prints a plan and its warnings. */
export function showPlan(session: Session, bq: BabelQueue, proposal: Proposal): void {
  const { out } = session;
  const { plan, action, where, dryRun } = proposal;
  // The plan is the result of a dry run. Otherwise it belongs to the question, which a pipe must not hide.
  const isResult = dryRun && !out.json;
  const print = isResult ? out.line.bind(out) : out.note.bind(out);
  const { isTTY = false } = session.io[isResult ? "stdout" : "stderr"];
  // `mayLook` has printed the cost of browsing before the plan was made.
  const shown = { ...plan, notes: plan.notes.filter((note) => note !== lookCost(bq)) };
  const [title, ...lines] = linesOf(out, { ...proposal, plan: shown }, isTTY);
  print(title!);
  print(...placeLine(session, plan.location));
  if ((plan.timers || action === "retry") && session.companionPlace) {
    print(`  in the companion ${out.redact(session.companionPlace)}`);
  }
  if (where !== undefined) print(`  filter: ${where}`);
  for (const line of lines) print(line);
  for (const warning of plan.warnings) out.problem("warning", warning);
}

/** Returns the fields of the plan for `--json`. */
export function planValue(session: Session, { plan, action, dryRun }: Proposal): object {
  const { queue, count, examined, skipped, targets, notes } = plan;
  return {
    action,
    queue,
    count,
    examined,
    skipped,
    targets,
    notes,
    ...placeValue(session, plan.location),
    consumers: plan.consumers,
    statuses: plan.statuses,
    groups: plan.groups,
    warnings: plan.warnings,
    dryRun,
  };
}

function linesOf(
  out: Output,
  { plan, action, noun, details }: Proposal,
  isTerminal: boolean,
): Part[] {
  const { queue, count, examined, skipped, targets, notes, sample } = plan;
  const source = action === "import" ? "" : ` of ${number(examined)} examined in '${queue}'`;
  const short = (text: string): string =>
    isTerminal ? cut(printable(text.slice(0, 500)), 100) : text;
  const errorOf = ({ deadLetter }: FoundMessage): string =>
    out.redact(withoutFrames(deadLetter?.error ?? ""));
  return [
    {
      text: `Plan: ${VERBS[action].ask.toLowerCase()} ${counted(count, noun)}${source}`,
      style: "bold",
    },
    ...Object.entries(targets).map(([target, sent]) => `  ${number(sent)} to '${target}'`),
    ...Object.entries(plan.groups).map(([group, sent]) =>
      `  ${number(sent)} only for '${group}', where they failed`
    ),
    ...details.map((detail) => `  ${detail}`),
    ...Object.entries(skipped).map(([reason, left]): Part => (
      { text: `  ${number(left)} skipped: ${whySkipped(reason, action)}`, style: "yellow" }
    )),
    ...sample.slice(0, MAX_SAMPLE).map((one): Part => ({
      text: short(
        `  such as ${nameOf(one)}  ${one.urn}  ${errorOf(one)}`.trimEnd(),
      ),
      style: "dim",
    })),
    ...Object.keys(plan.consumers).map((target) =>
      `  Status of '${target}': ${targetStatus(plan, target)}`
    ),
    ...notes.map((note) => `  ${note}`),
  ];
}

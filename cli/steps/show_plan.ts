/**
 * Prints a _plan_, the preview of what a command would change, as text or as JSON.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type FoundMessage, lookCost, type Plan } from "@bq/core/operations";
import type { Session } from "../setup/session.ts";
import { nameOf } from "../terminal/messages.ts";
import type { Output, Part } from "../terminal/output.ts";
import { oneLineError } from "../text/one_line.ts";
import { cut, printable } from "../text/printable.ts";
import { whySkipped } from "../text/skip_words.ts";
import { counted, number, targetStatus } from "../text/words.ts";
import { locationJson, locationLine } from "./broker_location.ts";

/** Each action's verb, as used in the confirmation question and in the final report. */
export const VERBS = {
  redrive: { ask: "Redrive", past: "Redrove" },
  drop: { ask: "Drop", past: "Dropped" },
  edit: { ask: "Edit and send", past: "Edited and sent" },
  import: { ask: "Import", past: "Imported" },
  now: { ask: "Send", past: "Sent" },
  retry: { ask: "Retry", past: "Retried" },
} as const;

const MAX_SAMPLE_MESSAGES = 3;

/** A plan, with what is needed to describe it to the user. */
export interface Proposal {
  readonly plan: Plan;
  readonly action: keyof typeof VERBS;
  readonly noun: "job" | "timer" | "message";
  /** The `--where` filter, exactly as the shell passed it. */
  readonly where: string | undefined;
  /** Command-specific lines to print in the plan, such as where dropped messages are kept. */
  readonly details: readonly string[];
  readonly dryRun: boolean;
}

export function showPlan(session: Session, bq: BabelQueue, proposal: Proposal): void {
  const { out } = session;
  const { plan, action, where, dryRun } = proposal;
  // In a dry run without `--json`, the plan is the result and goes to stdout. Otherwise it goes to
  // stderr, so that the user still sees what they are confirming if stdout is piped.
  const printsToStdout = dryRun && !out.json;
  const print = printsToStdout ? out.line.bind(out) : out.note.bind(out);
  const { isTTY = false } = session.io[printsToStdout ? "stdout" : "stderr"];
  // The plan's notes repeat the side effects of browsing (`lookCost`), which were already printed.
  const planToShow = { ...plan, notes: plan.notes.filter((note) => note !== lookCost(bq)) };
  const [title, ...lines] = formatPlanLines(out, { ...proposal, plan: planToShow }, isTTY);
  print(title!);
  print(...locationLine(session, plan.location));
  if ((plan.timers || action === "retry") && session.companionAddress) {
    print(`  in the companion ${out.redact(session.companionAddress)}`);
  }
  if (where !== undefined) print(`  filter: ${where}`);
  for (const line of lines) print(line);
  for (const warning of plan.warnings) out.problem("warning", warning);
}

export function planJson(session: Session, { plan, action, dryRun }: Proposal): object {
  const { queue, count, examined, skipped, targets, notes } = plan;
  return {
    action,
    queue,
    count,
    examined,
    skipped,
    targets,
    notes,
    ...locationJson(session, plan.location),
    consumers: plan.consumers,
    statuses: plan.statuses,
    groups: plan.groups,
    warnings: plan.warnings,
    dryRun,
  };
}

function formatPlanLines(
  out: Output,
  { plan, action, noun, details }: Proposal,
  isTerminal: boolean,
): Part[] {
  const { queue, count, examined, skipped, targets, notes, sample } = plan;
  const sourceSuffix = action === "import" ? "" : ` of ${number(examined)} examined in '${queue}'`;
  const truncateOnTerminal = (text: string): string =>
    isTerminal ? cut(printable(text.slice(0, 500)), 100) : text;
  const formatError = ({ deadLetter }: FoundMessage): string =>
    out.redact(oneLineError(deadLetter?.error ?? ""));
  return [
    {
      text: `Plan: ${VERBS[action].ask.toLowerCase()} ${counted(count, noun)}${sourceSuffix}`,
      style: "bold",
    },
    ...Object.entries(targets).map(([target, total]) => `  ${number(total)} to '${target}'`),
    ...Object.entries(plan.groups).map(([group, total]) =>
      `  ${number(total)} only for the consumer group '${group}', where they failed`
    ),
    ...details.map((detail) => `  ${detail}`),
    ...Object.entries(skipped).map(([reason, skippedCount]): Part => (
      { text: `  ${number(skippedCount)} skipped: ${whySkipped(reason, action)}`, style: "yellow" }
    )),
    ...sample.slice(0, MAX_SAMPLE_MESSAGES).map((message): Part => ({
      text: truncateOnTerminal(
        `  such as ${nameOf(message)}  ${message.urn}  ${formatError(message)}`.trimEnd(),
      ),
      style: "dim",
    })),
    ...Object.keys(plan.consumers).map((target) =>
      `  Status of '${target}': ${targetStatus(plan, target)}`
    ),
    ...notes.map((note) => `  ${note}`),
  ];
}

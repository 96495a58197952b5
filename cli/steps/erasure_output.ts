/**
 * Prints the plan and the result of `bq erase`, as text or as JSON, and sets the exit code.
 *
 * A _gap_ is a place that the erasure could not see or could not clean. Scripts take exit code 0 as
 * proof of an erasure, so any gap prevents that code, even in a dry run.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  type ErasureCount,
  type ErasureGap,
  type ErasureKind,
  type ErasurePlan,
  type ErasureReport,
  lookCost,
} from "@bq/core/operations";
import type { Session } from "../setup/session.ts";
import { EXIT, exitCodeOf } from "../terminal/exit.ts";
import { counted, due, number, utc } from "../text/words.ts";
import { locationJson, locationLine } from "./broker_location.ts";

/** An erasure's plan, with what is needed to describe it to the user. */
export interface ErasureProposal {
  readonly plan: ErasurePlan;
  /** The `--where` filter, exactly as the shell passed it. */
  readonly where: string;
  /** The queues that the command line or the config names. Undefined means all queues. */
  readonly queues: readonly string[] | undefined;
  readonly dryRun: boolean;
  /** True if the user is asked to confirm the plan. */
  readonly asks: boolean;
}

const NOUNS: Readonly<Record<ErasureKind, string>> = {
  outboxRows: "outbox row",
  schedules: "schedule",
  timers: "timer",
  messages: "message",
  deadLetters: "dead letter",
  jobs: "job",
  parts: "part",
};

export function showErasurePlan(session: Session, bq: BabelQueue, proposal: ErasureProposal): void {
  const { out, companionAddress } = session;
  const { plan, where, queues, dryRun, asks } = proposal;
  // As in `showPlan`, the plan goes to stdout only if it is the command's result.
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  const title = `Plan: erase ${counted(plan.count, "item")} of ${number(plan.examined)} examined`;
  print({ text: title, style: "bold" });
  print(...locationLine(session, plan.location));
  if (companionAddress) print(`  in the companion ${out.redact(companionAddress)}`);
  print(`  filter: ${where}`);
  if (queues) print(`  only for ${quotedList(queues)}`);
  for (const count of plan.counts) print(`  ${countText(count)}`);
  // The side effects of browsing (`lookCost`) were printed before the search.
  for (const note of plan.notes) if (note !== lookCost(bq)) print(`  ${note}`);
  // With `--yes`, the report follows immediately, and names the gaps that remain.
  if (!dryRun && !asks) return;
  for (const gap of plan.gaps) out.problem("warning", gapText(gap));
}

/** Finishes a dry run, whose plan has been shown. */
export function reportDryRun(session: Session, proposal: ErasureProposal): void {
  const { out } = session;
  const { counts, gaps, completeAtMs } = proposal.plan;
  if (out.json) {
    const report = { counts, gaps, completeAtMs, done: 0, passes: 0, stopped: false };
    out.jsonLine(erasureJson(session, proposal, report));
  } else {
    if (completeAtMs !== null) out.line(expiryText(completeAtMs));
    out.note(session.reassurance("Dry run: nothing was changed."));
  }
  if (gaps.length > 0) session.exitCode = EXIT.partly;
}

export function reportErasure(
  session: Session,
  proposal: ErasureProposal,
  report: ErasureReport,
): void {
  const { out } = session;
  const { done, gaps, completeAtMs, stopped, error } = report;
  session.exitCode = chooseExitCode(report);
  if (out.json) out.jsonLine(erasureJson(session, proposal, report));
  else {
    out.line(`Erased ${counted(done, "item")}. ${verdictText(proposal, report)}`);
    if (completeAtMs !== null) out.line(expiryText(completeAtMs));
  }
  for (const gap of gaps) out.problem("error", gapText(gap));
  if (error !== undefined) out.problem("error", error.message);
  if (stopped || error !== undefined) {
    out.note(`${stopped ? "Interrupted. " : ""}To continue, run the command again.`);
  }
}

function chooseExitCode({ done, gaps, stopped, error }: ErasureReport): number {
  if (stopped) return EXIT.interrupted;
  if (error === undefined) return gaps.length > 0 ? EXIT.partly : EXIT.done;
  if (done > 0) return EXIT.partly;
  return exitCodeOf(error) === EXIT.unreachable ? EXIT.unreachable : EXIT.failed;
}

/** In a dry run, `counts` has what the plan found. Otherwise it has what was removed. */
function erasureJson(
  session: Session,
  { plan, queues, dryRun }: ErasureProposal,
  { counts, gaps, completeAtMs, done, passes, stopped, error }: ErasureReport,
): object {
  const { action, count, examined, notes } = plan;
  return {
    action,
    queues: queues ?? null,
    count,
    examined,
    notes,
    ...locationJson(session, plan.location),
    dryRun,
    done,
    counts,
    gaps: gaps.map((gap) => ({ ...gap, text: session.out.redact(gap.text) })),
    completeAtMs,
    passes,
    stopped,
    error: error === undefined ? null : session.out.redact(error.message),
  };
}

function verdictText({ queues }: ErasureProposal, report: ErasureReport): string {
  if (chooseExitCode(report) !== EXIT.done) return "The erasure is incomplete.";
  const scope = queues ? ` for ${quotedList(queues)}` : "";
  const exception = report.completeAtMs === null
    ? ""
    : ", apart from finished jobs and workers' reports";
  return `Nothing is left${scope}${exception}.`;
}

function expiryText(completeAtMs: number): string {
  return "Finished jobs and workers' reports do not show whose data they have, so they are left " +
    `to expire. The last one expires at ${utc(completeAtMs)} (${due(completeAtMs)}).`;
}

function countText({ kind, queue, count }: ErasureCount): string {
  return `${counted(count, NOUNS[kind])}${queue === null ? "" : ` of '${queue}'`}`;
}

function gapText({ place, text, nextStep }: ErasureGap): string {
  return `${place}: ${text}. ${nextStep}`;
}

function quotedList(names: readonly string[]): string {
  return names.map((name) => `'${name}'`).join(", ");
}

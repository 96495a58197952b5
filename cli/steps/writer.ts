/**
 * Runs the steps shared by the commands that change messages, such as redrive, drop and import:
 *
 * 1. Build a _plan_, a preview of the change. Each command supplies a `Writer` that does this.
 * 2. Show the plan. Stop here if this is a dry run, or if the plan is empty.
 * 3. Ask for confirmation, unless `--yes` was given.
 * 4. Apply the plan, and report the result.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import type { DropOptions, Plan, Report } from "@bq/core/operations";
import { Option } from "@commander-js/extra-typings";
import { positive } from "../terminal/arguments.ts";
import { canAsk, confirm } from "./consent.ts";
import { UsageError } from "../terminal/exit.ts";
import { ExportFile } from "../files/export_file.ts";
import { withProgress } from "./progress.ts";
import { type Range, reportChange, reportNoChange, skipsAny } from "./report.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { type Proposal, showPlan, VERBS } from "./show_plan.ts";
import { counted } from "../text/words.ts";

/** The flags that {@linkcode write} reads. Not every command offers all of them. */
export interface WriterOptions extends Range {
  readonly where?: string | undefined;
  readonly yes?: true | undefined;
  readonly dryRun?: true | undefined;
  readonly rate?: number | undefined;
}

export function yesOption(): Option<"-y, --yes"> {
  return new Option("-y, --yes", "do not ask for confirmation");
}

export function dryRunOption(): Option<"--dry-run"> {
  return new Option("--dry-run", "show the plan and change nothing");
}

export function rateOption(): Option<"--rate <count>", undefined, undefined, number> {
  return new Option("--rate <count>", "the maximum number of messages per second").argParser(
    positive,
  );
}

export function keepOption(): Option<"--keep <file>"> {
  return new Option(
    "--keep <file>",
    "first append the messages to this file, so that 'bq import' can restore them",
  );
}

/** The command-specific part of a change. */
export interface Writer {
  /** Builds the plan. The `keep` callback, if given, saves messages before they are dropped. */
  plan(bq: BabelQueue, keep: DropOptions["keep"]): Promise<Plan>;
  /** Replaces `session.client()`, for a command that needs the companion (timer and job store). */
  client?(): Promise<BabelQueue>;
  /** Overrides `plan.action` in the output, because a job retry's plan has the action "redrive". */
  readonly action?: "retry";
  /** Replaces the default hint for a plan that neither changes nor skips any message. */
  onNoMatch?(plan: Plan): void;
  /** The message id from the command line, if any. */
  readonly id?: string | undefined;
  /** Extra lines to print in the plan. */
  readonly details?: readonly string[];
  /** The file to which messages are saved before they are removed. */
  readonly keep?: ExportFile | undefined;
}

/** Like {@linkcode write}, for a command that removes messages and so supports `--keep`. */
export async function drop(
  session: Session,
  options: WriterOptions & { readonly keep?: string },
  writer: Writer,
): Promise<void> {
  const file = options.keep === undefined ? undefined : new ExportFile(session.io, options.keep);
  const details = [
    file ? `kept in '${file.name}'` : "dropped permanently; pass --keep FILE to save a copy",
  ];
  await write(session, options, { ...writer, details, keep: file }).finally(() => file?.close());
}

/** Throws if the change needs confirmation but there is no terminal to ask on. */
export function checkCanAsk(session: Session, { yes, dryRun }: WriterOptions): void {
  if (!yes && !dryRun && !canAsk(session)) {
    throw new UsageError(
      "Cannot ask for confirmation without a terminal: pass --yes, or --dry-run to see the plan",
    );
  }
}

/** Plans, confirms, applies and reports a change, and sets the exit code. */
export async function write(
  session: Session,
  options: WriterOptions,
  writer: Writer,
): Promise<void> {
  checkCanAsk(session, options);
  const { where, dryRun = false } = options;
  const { keep: backupFile, details = [] } = writer;
  const bq = await (writer.client?.() ?? session.client());
  const plan = await writer.plan(bq, backupFile && ((lines) => backupFile.add(lines)));
  session.io.signal.throwIfAborted();
  const action = writer.action ?? plan.action;
  const noun = action === "retry" ? "job" : plan.timers ? "timer" : "message";
  const proposal: Proposal = { plan, action, noun, where, details, dryRun };

  showPlan(session, bq, proposal);
  explainEmptyPlan(session, proposal, writer);
  if (dryRun || plan.count === 0) return reportNoChange(session, proposal);
  const report = await askAndApply(session, proposal, options, backupFile);
  reportChange(session, proposal, report, options, backupFile);
}

/** Prints a hint if the command selected no messages at all. */
function explainEmptyPlan(
  session: Session,
  { plan, action, noun }: Proposal,
  writer: Writer,
): void {
  const { out, name } = session;
  if (plan.count > 0 || skipsAny(plan) || action === "import") return;
  if (writer.onNoMatch) writer.onNoMatch(plan);
  else if (plan.examined === 0) {
    const hint = plan.timers
      ? `'${name} timers list' shows all timers`
      : `'${name} stats' lists the dead-letter queues`;
    const message = `No ${noun} in '${plan.queue}'. ${hint}.`;
    out.note(plan.timers ? withCompanionHint(session, message) : message);
  } else if (writer.id) {
    out.note(`No ${noun} has the id '${writer.id}'. To filter, use --where.`);
  }
}

async function askAndApply(
  session: Session,
  { plan, action, noun }: Proposal,
  { yes, rate }: WriterOptions,
  backupFile: ExportFile | undefined,
): Promise<Report> {
  const { count } = plan;
  const { signal } = session.io;
  if (!yes) await confirm(session, `${VERBS[action].ask} ${counted(count, noun)}?`);
  await backupFile?.open("append");
  return await withProgress(session, (showProgress) => {
    showProgress(0, count);
    const onProgress = ({ done, failed }: Pick<Report, "done" | "failed">): void =>
      showProgress(done + failed, count);
    return plan.apply({ signal, onProgress, rate });
  });
}

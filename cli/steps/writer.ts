/**
 * The course of every command that changes a queue: plan, ask, apply, report.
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

/** The options of every writer. */
export interface WriterOptions extends Range {
  readonly where?: string | undefined;
  readonly yes?: true | undefined;
  readonly dryRun?: true | undefined;
  readonly rate?: number | undefined;
}

/** `--yes`. */
export function yesOption(): Option<"-y, --yes"> {
  return new Option("-y, --yes", "do not ask for confirmation");
}

/** `--dry-run`. */
export function dryRunOption(): Option<"--dry-run"> {
  return new Option("--dry-run", "show the plan and change nothing");
}

/** `--rate`. */
export function rateOption(): Option<"--rate <count>", undefined, undefined, number> {
  return new Option("--rate <count>", "the maximum number of messages per second").argParser(
    positive,
  );
}

/** `--keep`. */
export function keepOption(): Option<"--keep <file>"> {
  return new Option("--keep <file>", "first append them to this file, for 'bq import'");
}

/** What differs between the writers. */
export interface Writer {
  plan(bq: BabelQueue, keep: DropOptions["keep"]): Promise<Plan>;
  /** Gives the client, for a writer that needs the companion. */
  client?(): Promise<BabelQueue>;
  /** Replaces the action of the plan, which calls a retry of jobs a redrive. */
  readonly action?: "retry";
  /** Replaces the hint for a plan that neither takes nor skips a message. */
  onNoMatch?(plan: Plan): void;
  /** The argument that names one message. */
  readonly id?: string | undefined;
  /** More lines of the plan. */
  readonly details?: readonly string[];
  /** The file that gets the messages before they are removed. */
  readonly keep?: ExportFile | undefined;
}

/** Runs a writer that removes messages, and has the option `--keep`. */
export async function drop(
  session: Session,
  options: WriterOptions & { readonly keep?: string },
  writer: Writer,
): Promise<void> {
  const keep = options.keep === undefined ? undefined : new ExportFile(session.io, options.keep);
  const details = [keep ? `kept in '${keep.name}'` : "permanently; --keep FILE would keep a copy"];
  await write(session, options, { ...writer, details, keep }).finally(() => keep?.close());
}

/** Throws when a change needs a yes that nobody can give. */
export function checkCanAsk(session: Session, { yes, dryRun }: WriterOptions): void {
  if (!yes && !dryRun && !canAsk(session)) {
    throw new UsageError("Cannot ask without a terminal: pass --yes, or --dry-run to see the plan");
  }
}

/** Runs a writer, and sets the exit code. */
export async function write(
  session: Session,
  options: WriterOptions,
  writer: Writer,
): Promise<void> {
  checkCanAsk(session, options);
  const { where, dryRun = false } = options;
  const { keep, details = [] } = writer;
  const bq = await (writer.client?.() ?? session.client());
  const made = await writer.plan(bq, keep && ((lines) => keep.add(lines)));
  session.io.signal.throwIfAborted();
  const plan = session.guessesCompanion && !made.timers ? withoutAbsence(made) : made;
  const action = writer.action ?? plan.action;
  const noun = action === "retry" ? "job" : plan.timers ? "timer" : "message";
  const proposal: Proposal = { plan, action, noun, where, details, dryRun };

  showPlan(session, bq, proposal);
  explainEmptyPlan(session, proposal, writer);
  if (dryRun || plan.count === 0) return reportNoChange(session, proposal);
  const report = await askAndApply(session, proposal, options, keep);
  reportChange(session, proposal, report, options, keep);
}

/** Gives a hint if the command has selected nothing at all. */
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
      ? `'${name} timers list' shows all`
      : `'${name} stats' lists the dead-letter queues`;
    const none = `No ${noun} in '${plan.queue}'. ${hint}.`;
    out.note(plan.timers ? withCompanionHint(session, none) : none);
  } else if (writer.id) {
    out.note(`No ${noun} has the id '${writer.id}'. To filter, use --where.`);
  }
}

async function askAndApply(
  session: Session,
  { plan, action, noun }: Proposal,
  { yes, rate }: WriterOptions,
  keep: ExportFile | undefined,
): Promise<Report> {
  const { count } = plan;
  const { signal } = session.io;
  if (!yes) await confirm(session, `${VERBS[action].ask} ${counted(count, noun)}?`);
  await keep?.open("append");
  return await withProgress(session, (show) => {
    show(0, count);
    const onProgress = ({ done, failed }: Pick<Report, "done" | "failed">): void =>
      show(done + failed, count);
    return plan.apply({ signal, onProgress, rate });
  });
}

/** The workers may not use a companion that nobody has named, so their absence from it proves nothing. */
function withoutAbsence(plan: Plan): Plan {
  const consumers = Object.entries(plan.consumers).map(([name, count]) => [name, count || null]);
  return {
    ...plan,
    consumers: Object.fromEntries(consumers),
    warnings: plan.warnings.filter((warning) => !plan.noWorkerWarnings?.includes(warning)),
  };
}

/**
 * The course of every command that changes a queue: plan, ask, apply, report.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type DropOptions, lookCost, type Plan, type Report } from "@bq/core/operations";
import { Option } from "@commander-js/extra-typings";
import { positive } from "../terminal/arguments.ts";
import { canAsk, confirm } from "./consent.ts";
import { EXIT, exitCodeOf, UsageError } from "../terminal/exit.ts";
import { ExportFile } from "../files/export_file.ts";
import { nameOf } from "../terminal/messages.ts";
import type { Part } from "../terminal/output.ts";
import { cut, printable } from "../text/printable.ts";
import { whySkipped } from "../text/skip_words.ts";
import { withProgress } from "./progress.ts";
import type { Session } from "../setup/session.ts";
import { placeLine, placeValue } from "./whereabouts.ts";
import { counted, number, targetStatus } from "../text/words.ts";

/** The options of every writer. */
export interface WriterOptions {
  readonly yes?: true | undefined;
  readonly dryRun?: true | undefined;
  readonly rate?: number | undefined;
  readonly max?: number | undefined;
  readonly skip?: number | undefined;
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

const VERBS = {
  redrive: ["Redrive", "Redrove"],
  drop: ["Drop", "Dropped"],
  edit: ["Edit and send", "Edited and sent"],
  import: ["Import", "Imported"],
  now: ["Send", "Sent"],
  retry: ["Retry", "Retried"],
} as const;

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
  const { out, io: { signal } } = session;
  const { yes, dryRun, rate } = options;
  checkCanAsk(session, options);
  const { keep } = writer;
  const bq = await (writer.client?.() ?? session.client());
  const made = await writer.plan(bq, keep && ((lines) => keep.add(lines)));
  const plan = session.guessesCompanion && !made.timers ? withoutAbsence(made) : made;
  const action = writer.action ?? plan.action;
  const noun = action === "retry" ? "job" : plan.timers ? "timer" : "message";
  signal.throwIfAborted();
  const { queue, count, examined, skipped, targets, notes } = plan;
  const planned = {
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
    dryRun: dryRun ?? false,
  };
  // The plan is the result of a dry run. Otherwise it belongs to the question, which a pipe must not hide.
  const isResult = dryRun && !out.json;
  const print = isResult ? out.line.bind(out) : out.note.bind(out);
  const { isTTY = false } = session.io[isResult ? "stdout" : "stderr"];
  // `mayLook` has printed the cost of browsing before the plan was made.
  const shown = { ...plan, notes: notes.filter((note) => note !== lookCost(bq)) };
  const [title, ...lines] = linesOf(shown, action, noun, writer.details ?? [], isTTY);
  print(title!);
  print(...placeLine(session, plan.location));
  if ((plan.timers || action === "retry") && session.companionPlace) {
    print(`  in the companion ${out.redact(session.companionPlace)}`);
  }
  for (const line of lines) print(line);
  for (const warning of plan.warnings) out.problem("warning", warning);
  const left = Object.values(skipped).some((messages) => messages > 0);
  if (count === 0 && !left && action !== "import") {
    if (writer.onNoMatch) writer.onNoMatch(plan);
    else if (examined === 0) {
      const hint = plan.timers
        ? `'${session.name} timers list' shows all`
        : `'${session.name} stats' lists the dead-letter queues`;
      out.note(`No ${noun} in '${queue}'. ${hint}.`);
    } else if (writer.id) {
      out.note(`No ${noun} has the id '${writer.id}'. To filter, use --where.`);
    }
  }
  if (dryRun || count === 0) {
    if (out.json) {
      out.value({ ...planned, done: 0, failed: 0, missing: 0, stopped: false, error: null });
    } else if (dryRun) out.note("Dry run: nothing was changed.");
    else out.line("Nothing was changed.");
    if (left && !dryRun) session.exitCode = EXIT.failed;
    return;
  }
  if (!yes) await confirm(session, `${VERBS[action][0]} ${counted(count, noun)}?`);
  await keep?.open("append");
  const report = await withProgress(session, (show) => {
    show(0, count);
    const onProgress = ({ done, failed }: Pick<Report, "done" | "failed">): void =>
      show(done + failed, count);
    return plan.apply({ signal, onProgress, rate });
  });
  const { done, failed, stopped, error, missing = 0 } = report;
  const why = error === undefined ? null : out.redact(error.message);
  const result = `${VERBS[action][1]} ${number(done)} of ${counted(count, noun)}` +
    (failed > 0 ? `; ${number(failed)} failed.` : ".");
  if (out.json) out.value({ ...planned, done, failed, missing, stopped, error: why });
  else out.line(result);
  if (why !== null) out.problem("error", why);
  if (stopped || error !== undefined || failed > 0) {
    out.note(`${stopped ? "Interrupted. " : ""}Nothing is lost. ${restOf(report, options)}`);
    if (error !== undefined && action !== "drop") out.note("The last batch may then arrive twice.");
  } else if (missing > 0) {
    const fate = plan.timers
      ? "had been released, cancelled or replaced meanwhile"
      : action === "retry"
      ? "had changed meanwhile, or another operator holds their dead letters"
      : "had left the queue meanwhile, or a worker or another operator holds them";
    out.note(
      `${counted(missing, noun)} of the plan ${fate}. Run the command again to see what is left.`,
    );
  }
  if (keep !== undefined && keep.added > done) {
    out.note(
      `'${keep.name}' also holds ${counted(keep.added - done)} that this run has not removed, ` +
        "so importing it can create duplicates.",
    );
  }
  session.exitCode = exitCodeOfReport(report, left || missing > 0);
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

/** Says how to finish a run that ended early. The same `--max` would touch more than was meant. */
function restOf({ done, total, skip }: Report, { max, skip: skipped = 0 }: WriterOptions): string {
  const rest = total - (skip === undefined ? done : skip - skipped);
  if (rest === 0) return "No message of the plan is left to send.";
  // Only a retry exceeds its `max`, by the parts of its jobs. Its report does not say how many parents are left.
  if (max !== undefined && total > max && rest < total) {
    return "For the rest, run the command again and check its plan: --max starts counting again.";
  }
  const changes = [skip && `--skip ${skip}`, max && rest < total && `--max ${rest}`].filter(
    Boolean,
  );
  return changes.length === 0
    ? "Run the command again for the rest."
    : `For the rest, run the command with ${changes.join(" ")}.`;
}

function exitCodeOfReport({ done, failed, stopped, error }: Report, skipped: boolean): number {
  if (stopped) return EXIT.interrupted;
  if (failed === 0 && error === undefined) return skipped ? EXIT.partly : EXIT.done;
  if (done > 0) return EXIT.partly;
  return exitCodeOf(error) === EXIT.unreachable ? EXIT.unreachable : EXIT.failed;
}

const MAX_SAMPLE = 3;

/** With `deadLetter: { stack: true }`, the frames would stand between an error and its causes. */
function withoutFrames(error: string | null | undefined): string {
  return error?.replace(/\n[ \t]+at .*/g, "") ?? "";
}

function linesOf(
  plan: Plan,
  action: keyof typeof VERBS,
  noun: string,
  details: readonly string[],
  isTerminal: boolean,
): Part[] {
  const { queue, count, examined, skipped, targets, notes, sample } = plan;
  const source = action === "import" ? "" : ` of ${number(examined)} examined in '${queue}'`;
  const short = (text: string): string =>
    isTerminal ? cut(printable(text.slice(0, 500)), 100) : text;
  return [
    {
      text: `Plan: ${VERBS[action][0].toLowerCase()} ${counted(count, noun)}${source}`,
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
        `  such as ${nameOf(one)}  ${one.urn}  ${withoutFrames(one.deadLetter?.error)}`.trimEnd(),
      ),
      style: "dim",
    })),
    ...Object.keys(plan.consumers).map((target) =>
      `  Status of '${target}': ${targetStatus(plan, target)}`
    ),
    ...notes.map((note) => `  ${note}`),
  ];
}

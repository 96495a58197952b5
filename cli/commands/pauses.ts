/**
 * The commands `pause` and `resume`.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  type FoundWorker,
  type PausePlan,
  type PauseReport,
  planPause,
  planResume,
} from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { canAsk, confirm } from "../steps/consent.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import type { Session } from "../setup/session.ts";
import { placeLine, placeValue } from "../steps/whereabouts.ts";
import { counted, number } from "../text/words.ts";
import { dryRunOption, type WriterOptions, yesOption } from "../steps/writer.ts";
import { pauseText } from "./workers.ts";

const VERBS = {
  pause: { asks: "Pause", done: "Paused", unchanged: "Already paused:" },
  resume: { asks: "Resume", done: "Resumed", unchanged: "No pause was set for" },
} as const;

/** The pauses of a worker that no command can end. */
const OTHER_PAUSES: Readonly<Record<string, string>> = {
  retryAfter: "until the time that a handler's RateLimitError (429) asked for",
  circuitOpen: "until a probe closes its circuit breaker",
};

/** Adds the commands. */
export function addPauses(program: CommandUnknownOpts, session: Session): void {
  const { env, signal } = session.io;

  program.command("pause")
    .description("stop every worker of a queue from starting handlers, until 'bq resume'")
    .argument("[queue]", "the queue to pause")
    .option("--all", "all queues, including those created later")
    .option("--reason <text>", "the reason, shown in the status of the queue")
    .addOption(yesOption())
    .addOption(dryRunOption())
    .addHelpText("after", examples("bq pause orders --reason 'migration'", "bq pause --all --yes"))
    .action((named, { all, reason, ...options }) => {
      const queue = targetOf("pause", named, all);
      const by = env["USER"] || env["USERNAME"] || undefined;
      return change(
        session,
        "pause",
        options,
        (bq) => planPause(bq, queue, { reason, by, signal }),
      );
    });

  program.command("resume")
    .description("resume a paused queue")
    .argument("[queue]", "the queue to resume")
    .option("--all", "undo 'bq pause --all'; queues that were paused by name stay paused")
    .addOption(yesOption())
    .addOption(dryRunOption())
    .addHelpText("after", examples("bq resume orders", "bq resume --all --yes"))
    .action((named, { all, ...options }) => {
      const queue = targetOf("resume", named, all);
      return change(session, "resume", options, (bq) => planResume(bq, queue, { signal }));
    });
}

/** An unset variable of a script must not mean all queues. */
function targetOf(action: string, queue: string | undefined, all: true | undefined): string | null {
  if ((queue === undefined) !== (all === undefined)) return queue ?? null;
  throw new UsageError(`Cannot ${action}: name one queue, or pass --all instead`);
}

async function change(
  session: Session,
  action: PausePlan["action"],
  { yes, dryRun }: WriterOptions,
  planOf: (bq: BabelQueue) => Promise<PausePlan>,
): Promise<void> {
  const { out, io: { signal } } = session;
  const bq = await session.companionClient(`${action} workers`);
  if (!yes && !dryRun && !canAsk(session)) {
    throw new UsageError("Cannot ask without a terminal: pass --yes, or --dry-run to see the plan");
  }
  const plan = await planOf(bq);
  const { queue, pause, workers, silent, warnings } = plan;
  const what = queue === null ? "all queues" : `'${queue}'`;
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  print({ text: `Plan: ${action} ${what} in ${counted(workers.length, "worker")}`, style: "bold" });
  print(...placeLine(session, plan.location));
  const { companionPlace } = session;
  if (companionPlace !== undefined) print(`  through the companion ${out.redact(companionPlace)}`);
  if (pause !== null) print(`  ${pauseText(pause)}`);
  for (const worker of workers) print(`  ${nameOf(worker)}`);
  for (const warning of warnings) out.problem("warning", warning);
  const planned = {
    action,
    queue,
    ...placeValue(session, plan.location),
    workers,
    silent,
    warnings,
    dryRun: dryRun ?? false,
  };
  if (dryRun) {
    return out.json
      ? out.value({ ...planned, changed: false })
      : out.note("Dry run: nothing was changed.");
  }
  if (!yes) await confirm(session, `${VERBS[action].asks} ${what}?`);
  if (workers.length > 0) out.note("Waiting for the workers, which read pauses every 2 seconds.");
  const report = await plan.apply({ signal });
  const { changed, followed, pending, error } = report;
  const why = error === undefined ? null : out.redact(error.message);
  if (out.json) out.value({ ...planned, ...report, error: why });
  else {
    out.line(`${VERBS[action][changed ? "done" : "unchanged"]} ${what}.`);
    for (const worker of followed) {
      const cause = worker.paused && OTHER_PAUSES[worker.paused];
      if (cause) out.line({ text: `  still paused: ${nameOf(worker)}, ${cause}`, style: "yellow" });
      else out.line(`  confirmed: ${nameOf(worker)}${stillRunning(worker)}`);
    }
    for (const worker of pending) {
      out.line({ text: `  not confirmed: ${nameOf(worker)}`, style: "yellow" });
    }
  }
  if (why !== null) out.problem("error", why);
  if (pending.length > 0) {
    const own = action === "resume"
      ? " A worker that was paused by its own code stays paused."
      : "";
    out.note(
      `The change is stored; '${session.name} workers' shows which workers have applied it.${own}`,
    );
  }
  session.exitCode = exitCodeOfReport(queue, report);
  // One broker can have two host names, and its workers then read the companion that was skipped.
  const reachesNobody = workers.length === 0 && (action === "pause" || !changed);
  if (session.skipsCompanion && reachesNobody && session.exitCode === EXIT.done) {
    out.problem(
      "error",
      `Cannot confirm the ${action}: no worker reports to the broker's own server. Pass --companion with the workers' companion.`,
    );
    session.exitCode = EXIT.partly;
  }
}

function nameOf({ name, queue }: FoundWorker): string {
  return `${name} on '${queue}'`;
}

function stillRunning({ paused, runningCount }: FoundWorker): string {
  return paused && runningCount > 0 ? `, ${number(runningCount)} still running` : "";
}

function exitCodeOfReport(queue: string | null, report: PauseReport): number {
  const { changed, pending, remaining, stopped, error } = report;
  if (stopped) return EXIT.interrupted;
  if (queue !== null && remaining.length > 0 && !changed) return EXIT.failed;
  return pending.length + remaining.length > 0 || error ? EXIT.partly : EXIT.done;
}

/**
 * The commands `pause` and `resume`.
 *
 * A pause is stored in the _companion_, a store alongside the broker that workers poll and report
 * to. Each command shows the affected workers, asks for confirmation, stores the change, and then
 * waits until the workers report that they have applied it.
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
import { locationJson, locationLine } from "../steps/broker_location.ts";
import { counted, countedWorkers } from "../text/words.ts";
import { dryRunOption, type WriterOptions, yesOption } from "../steps/writer.ts";
import { describePause } from "./workers.ts";

/** The wording for each action: `asks` starts the prompt, and the others start the result. */
const WORDING = {
  pause: { asks: "Pause", done: "Paused", unchanged: "Already paused:" },
  resume: { asks: "Resume", done: "Resumed", unchanged: "No pause was set for" },
} as const;

/** Describes how long each kind of automatic pause lasts. `bq resume` cannot end these pauses. */
const AUTOMATIC_PAUSE_ENDS: Readonly<Record<string, string>> = {
  retryAfter: "until the retry time requested by a handler's RateLimitError (429)",
  circuitOpen: "until a trial run of a queued message succeeds and closes the circuit breaker",
};

/** Registers `pause` and `resume`. */
export function addPauses(program: CommandUnknownOpts, session: Session): void {
  const { env, signal } = session.io;

  program.command("pause")
    .description("stop every worker of a queue from starting handlers, until 'bq resume'")
    .argument("[queue]", "the queue to pause")
    .option("--all", "all queues, including those created later")
    .option("--reason <text>", "the reason, shown in the queue's status")
    .addOption(yesOption())
    .addOption(dryRunOption())
    .addHelpText("after", examples("bq pause orders --reason 'migration'", "bq pause --all --yes"))
    .action((namedQueue, { all, reason, ...options }) => {
      const queue = targetOf("pause", namedQueue, all);
      const by = env["USER"] || env["USERNAME"] || undefined;
      return changePause(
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
    .action((namedQueue, { all, ...options }) => {
      const queue = targetOf("resume", namedQueue, all);
      return changePause(session, "resume", options, (bq) => planResume(bq, queue, { signal }));
    });
}

/**
 * Returns the queue's name, or null for all queues. Exactly one of the name and `--all` is
 * required, so that an unset shell variable cannot select all queues.
 */
function targetOf(action: string, queue: string | undefined, all: true | undefined): string | null {
  if ((queue === undefined) !== (all === undefined)) return queue ?? null;
  throw new UsageError(`Cannot ${action}: pass either one queue name or --all`);
}

async function changePause(
  session: Session,
  action: PausePlan["action"],
  { yes, dryRun }: WriterOptions,
  createPlan: (bq: BabelQueue) => Promise<PausePlan>,
): Promise<void> {
  const { out, io: { signal } } = session;
  const bq = await session.companionClient(`${action} workers`);
  if (!yes && !dryRun && !canAsk(session)) {
    throw new UsageError(
      "Cannot ask for confirmation without a terminal: pass --yes, or --dry-run to see the plan",
    );
  }
  const plan = await createPlan(bq);
  const { queue, pause, workers, silent, warnings } = plan;
  const what = queue === null ? "all queues" : `'${queue}'`;
  // In a dry run the plan is the result, so it goes to stdout, unless `--json` reserves stdout.
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  print({ text: `Plan: ${action} ${what} in ${countedWorkers(workers)}`, style: "bold" });
  print(...locationLine(session, plan.location));
  const { companionAddress: companionPlace } = session;
  if (companionPlace !== undefined) print(`  through the companion ${out.redact(companionPlace)}`);
  if (pause !== null) print(`  ${describePause(pause)}`);
  for (const worker of workers) print(`  ${nameOf(worker)}`);
  for (const warning of warnings) out.problem("warning", warning);
  const planJson = {
    action,
    queue,
    ...locationJson(session, plan.location),
    workers,
    silent,
    warnings,
    dryRun: dryRun ?? false,
  };
  if (dryRun) {
    return out.json
      ? out.jsonLine({ ...planJson, changed: false })
      : out.note("Dry run: nothing was changed.");
  }
  if (!yes) await confirm(session, `${WORDING[action].asks} ${what}?`);
  if (workers.length > 0) {
    out.note("Waiting for the workers, which check for pauses every 2 seconds.");
  }
  const report = await plan.apply({ signal });
  const { changed, followed: confirmedWorkers, pending: unconfirmedWorkers, error } = report;
  const errorMessage = error === undefined ? null : out.redact(error.message);
  if (out.json) out.jsonLine({ ...planJson, ...report, error: errorMessage });
  else {
    out.line(`${WORDING[action][changed ? "done" : "unchanged"]} ${what}.`);
    for (const worker of confirmedWorkers) {
      const until = worker.paused && AUTOMATIC_PAUSE_ENDS[worker.paused];
      if (until) out.line({ text: `  still paused: ${nameOf(worker)}, ${until}`, style: "yellow" });
      else out.line(`  confirmed: ${nameOf(worker)}${stillRunningSuffix(worker)}`);
    }
    for (const worker of unconfirmedWorkers) {
      out.line({ text: `  not confirmed: ${nameOf(worker)}`, style: "yellow" });
    }
  }
  if (errorMessage !== null) out.problem("error", errorMessage);
  if (unconfirmedWorkers.length > 0) {
    const selfPauseNote = action === "resume"
      ? " A worker that was paused by its own code stays paused."
      : "";
    out.note(
      `The change was saved. Run '${session.name} workers' to see which workers have ` +
        `applied it.${selfPauseNote}`,
    );
  }
  session.exitCode = chooseExitCode(queue, report);
  // `skipsCompanion` means that the configured companion was ignored, because it seems to belong to
  // another broker. That may just be a second host name for this broker. Its workers then poll the
  // ignored companion and never see this change, so do not report success if no worker was found.
  const reachesNoWorker = workers.length === 0 && (action === "pause" || !changed);
  if (session.skipsCompanion && reachesNoWorker && session.exitCode === EXIT.done) {
    out.problem(
      "error",
      `Cannot confirm the ${action}: this command used the default companion store on the ` +
        "broker's server, but no workers are reporting to that store. Pass --companion to " +
        "specify the workers' store.",
    );
    session.exitCode = EXIT.partly;
  }
}

function nameOf({ name, queue }: FoundWorker): string {
  return `${name} on '${queue}'`;
}

function stillRunningSuffix({ paused, runningCount }: FoundWorker): string {
  return paused && runningCount > 0 ? `, ${counted(runningCount, "handler")} still running` : "";
}

function chooseExitCode(queue: string | null, report: PauseReport): number {
  const { changed, pending, remaining, stopped, error } = report;
  if (stopped) return EXIT.interrupted;
  // `remaining` lists the pauses that still apply after a resume. Resuming one queue has failed if
  // it changed nothing and `pause --all` still covers the queue.
  if (queue !== null && remaining.length > 0 && !changed) return EXIT.failed;
  return pending.length + remaining.length > 0 || error ? EXIT.partly : EXIT.done;
}

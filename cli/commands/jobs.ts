/**
 * The commands for jobs: `jobs list`, `show` and `cancel`.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { cancelJob, findJob, type JobDetails, listJobs, locationOf } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../arguments.ts";
import { confirm } from "../consent.ts";
import { EXIT, UsageError } from "../exit.ts";
import {
  cancelEffect,
  filterOf,
  isUnfinished,
  jobProgress,
  NO_JOBS,
  NO_RECORD,
  partCounts,
  SOME_JOBS,
} from "../job_words.ts";
import type { Column } from "../output.ts";
import type { Session } from "../session.ts";
import { placeLine, placeValue } from "../whereabouts.ts";
import { age, number, shellWord } from "../words.ts";
import { checkCanAsk, dryRunOption, type WriterOptions, yesOption } from "../writer.ts";

const NAMES: readonly Column<JobDetails>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue ?? "" },
  { title: "JOB", cell: ({ id }) => id, whole: true },
  { title: "URN", cell: ({ urn }) => urn ?? "-" },
];

const ACTIVE: readonly Column<JobDetails>[] = [
  ...NAMES,
  { title: "STATE", cell: ({ state }) => state, whole: true },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "UPDATED", cell: ({ updatedAtMs }) => age(updatedAtMs), right: true },
  { title: "PROGRESS", cell: (job) => jobProgress(job) ?? "" },
];

/** Adds the commands. */
export function addJobs(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;
  const jobs = program.command("jobs")
    .description("list, show and cancel jobs")
    .addHelpText("after", examples("bq jobs list", "bq jobs cancel --help"));

  jobs.command("list")
    .alias("ls")
    .description("list the jobs that run, and those that wait for their parts")
    .argument("[queues...]", "default: those of the config, or all")
    .addHelpText("after", examples("bq jobs list", "bq jobs list exports"))
    .action(async (named) => {
      const bq = await session.companionClient("list jobs");
      const found = await listJobs(bq, { ...await session.queues(named), signal });
      out.table(ACTIVE, found.jobs);
      if (!found.isComplete) {
        out.note({ text: SOME_JOBS, style: "yellow" });
        session.exitCode = EXIT.partly;
      } else if (found.jobs.length === 0) out.note(NO_JOBS);
    });

  jobs.command("show")
    .description("show the state of a job, and its failed parts")
    .argument("<id>", "the id of the job")
    .addHelpText("after", examples("bq jobs show export-4711"))
    .action(async (id) => {
      const bq = await session.companionClient("show a job");
      const job = await jobOf(session, bq, id, "show");
      if (out.json) out.value(job);
      else show(session, bq, job);
    });

  jobs.command("cancel")
    .description("cancel a job and its parts")
    .argument("<id>", "the id of the job")
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addHelpText("after", examples("bq jobs cancel export-4711"))
    .action((id, options) => cancel(session, id, options));
}

async function jobOf(
  session: Session,
  bq: BabelQueue,
  id: string,
  verb: string,
): Promise<JobDetails> {
  const job = await findJob(bq, id, { ...await session.queues(), signal: session.io.signal });
  if (job !== undefined) return job;
  throw new UsageError(`Cannot ${verb} job '${id}': ${NO_RECORD}`);
}

function show({ out, name: command }: Session, bq: BabelQueue, job: JobDetails): void {
  const errorOf = ({ error }: JobDetails): string | undefined =>
    error && out.redact(`${error.name}: ${error.message}`);
  const { state, sinceMs, attempt, failedParts = [] } = job;
  const facts = Object.entries({
    Job: job.id,
    URN: job.urn,
    Queue: job.queue,
    State: sinceMs === undefined ? state : `${state} for ${age(sinceMs)}`,
    Worker: job.worker,
    Attempt: attempt > 0 && number(attempt),
    Updated: `${age(job.updatedAtMs)} ago`,
    Progress: JSON.stringify(job.progress),
    Parts: partCounts(job),
    "Part of": job.parentId,
    Error: errorOf(job),
  });
  for (const [name, value] of facts) {
    if (value) out.line({ text: name.padEnd(10), style: "bold" }, value);
  }
  if (failedParts.length > 0) {
    out.line();
    const isCut = failedParts.length < (job.parts?.failed ?? 0);
    const text = isCut ? `${number(failedParts.length)} of the failed parts` : "Failed parts";
    out.line({ text, style: "bold" });
    out.table([...NAMES, { title: "ERROR", cell: (part) => errorOf(part) ?? "" }], failedParts);
  }
  const failed = [job, ...failedParts].filter(({ state, queue }) => state === "failed" && queue);
  for (const queue of new Set(failed.map(({ queue }) => queue!))) {
    const where = filterOf(failed.find((one) => one.queue === queue)!);
    const source = shellWord(bq.internals.deadLetterQueueOf(queue));
    out.note(`To see a dead letter: ${command} dlq show ${source} --where ${shellWord(where)}`);
  }
}

async function cancel(session: Session, id: string, options: WriterOptions): Promise<void> {
  const { out } = session;
  const { yes, dryRun = false } = options;
  checkCanAsk(session, options);
  const bq = await session.companionClient("cancel a job");
  const job = await jobOf(session, bq, id, "cancel");
  // A repeat completes a cancel that has failed on the way.
  if (!isUnfinished(job) && job.state !== "cancelled") {
    throw new Error(`Cannot cancel job '${id}': it has ended as ${job.state}`);
  }
  const location = locationOf(bq);
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  const home = job.queue === null ? "" : ` of '${job.queue}'`;
  print({ text: `Plan: cancel the ${job.state} job '${id}'${home}`, style: "bold" });
  print(...placeLine(session, location));
  if (session.companionPlace) print(`  in the companion ${out.redact(session.companionPlace)}`);
  print(`  ${cancelEffect(job)}`);
  if (!yes && !dryRun) await confirm(session, "Cancel the job?");
  session.io.signal.throwIfAborted();
  const cancelled = !dryRun && await cancelJob(bq, id);
  if (out.json) out.value({ ...job, ...placeValue(session, location), dryRun, cancelled });
  else if (dryRun) out.note("Dry run: nothing was changed.");
  else out.line(cancelled ? `Cancelled '${id}'.` : `'${id}' had ended already.`);
  if (!dryRun && !cancelled && job.state !== "cancelled") session.exitCode = EXIT.failed;
}

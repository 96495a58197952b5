/**
 * The commands for jobs: `jobs list`, `show` and `cancel`.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  cancelJob,
  findJob,
  type JobDetails,
  jobQueueHints,
  listJobs,
  locationOf,
  searchJobs,
} from "@bq/core/operations";
import { type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { confirm } from "../steps/consent.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import {
  cancelEffect,
  FAILURES_EXPIRE,
  filterOf,
  isUnfinished,
  JOB_STATES,
  jobProgress,
  NO_RECORD,
  noJobs,
  noneFound,
  OLD_JOBS,
  partCounts,
  progressOf,
  retryLine,
  SEARCH_CUT,
  SEARCH_SKIPS,
  SOME_JOBS,
  STUCK_JOBS,
} from "../text/job_words.ts";
import type { Column } from "../terminal/output.ts";
import { maxOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { placeLine, placeValue } from "../steps/whereabouts.ts";
import { shellFilter, shellWord } from "../text/shell.ts";
import { age, due, number, utc } from "../text/words.ts";
import { checkCanAsk, dryRunOption, type WriterOptions, yesOption } from "../steps/writer.ts";
import { TERMINAL_ROWS } from "./dlq_look.ts";
import { addJobsRetry } from "./jobs_retry.ts";

interface ListOptions {
  readonly queues?: readonly string[];
  readonly urn?: string;
  readonly max?: number;
  readonly after?: string;
}

const NAMES: readonly Column<JobDetails>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue ?? "" },
  { title: "JOB", cell: ({ id }) => id, whole: true },
  { title: "URN", cell: ({ urn }) => urn ?? "-" },
];

const UPDATED: Column<JobDetails> = {
  title: "UPDATED",
  cell: ({ updatedAtMs }) => age(updatedAtMs),
  right: true,
};

const DUE: Column<JobDetails> = { title: "DUE", cell: ({ dueAtMs }) => due(dueAtMs), whole: true };

const ACTIVE: readonly Column<JobDetails>[] = [
  ...NAMES,
  { title: "STATE", cell: ({ state }) => state, whole: true },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  UPDATED,
];

const PROGRESS: Column<JobDetails> = { title: "PROGRESS", cell: (job) => jobProgress(job) ?? "" };

/** Adds the commands. */
export function addJobs(program: CommandUnknownOpts, session: Session): void {
  const { out } = session;
  const jobs = program.command("jobs")
    .description("list, show, retry and cancel jobs")
    .addHelpText("after", examples("bq jobs list", "bq jobs cancel --help"));

  jobs.command("list")
    .alias("ls")
    .description("list the jobs that run or wait for their parts, or those in one state")
    .argument("[queues...]", "default: those of the config, or all")
    .addOption(new Option("--state <state>", "list the jobs in this state").choices(JOB_STATES))
    .option("--urn <urn>", "only the jobs with this URN, which may be short or have a *")
    .addOption(
      maxOption(`with --state: the maximum number (default: ${TERMINAL_ROWS} on a terminal)`),
    )
    .option("--after <place>", "with --state: go on where the last answer has stopped")
    .addHelpText("after", examples("bq jobs list", "bq jobs list exports --state failed"))
    .action(async (named, { state, ...given }) => {
      const options = { ...given, ...await session.queues(named) };
      const listed =
        await (state ? listByState(session, state, options) : listActive(session, options));
      await noteUnknownQueues(session, named, listed);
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

  addJobsRetry(jobs, session);

  jobs.command("cancel")
    .description("cancel a job and its parts")
    .argument("<id>", "the id of the job")
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addHelpText("after", examples("bq jobs cancel export-4711"))
    .action((id, options) => cancel(session, id, options));
}

async function listActive(
  session: Session,
  { queues, urn, max, after }: ListOptions,
): Promise<readonly JobDetails[]> {
  const { out, io: { signal } } = session;
  if (max !== undefined || after !== undefined) {
    throw new UsageError("Cannot list jobs: --max and --after need --state");
  }
  const bq = await session.companionClient("list jobs");
  const found = await listJobs(bq, { queues, urn, signal });
  out.table(columnsOf(found.jobs), found.jobs);
  if (!found.isComplete) {
    out.note({ text: SOME_JOBS, style: "yellow" });
    session.exitCode = EXIT.partly;
  } else if (found.mayLackStuck) out.note(`${STUCK_JOBS} To find it, add --state running`);
  else if (found.jobs.length === 0) {
    out.note(
      `${withCompanionHint(session, noJobs(urn))} To see others, add --state, as in --state failed`,
    );
  }
  return found.jobs;
}

async function listByState(
  session: Session,
  state: JobDetails["state"],
  options: ListOptions,
): Promise<readonly JobDetails[]> {
  const { out, io: { signal } } = session;
  const { queues, urn, after } = options;
  const max = options.max ?? (session.io.stdout.isTTY && !out.json ? TERMINAL_ROWS : undefined);
  const bq = await session.companionClient("list jobs");
  const { jobs, next, isCut, skips, mayLackOld } = await searchJobs(bq, state, {
    queues,
    urn,
    max,
    after,
    signal,
  });
  const hasErrors = state === "failed" || state === "retrying";
  out.table(
    hasErrors ? [...NAMES, UPDATED, ...errorColumns(session, jobs)] : columnsOf(jobs),
    jobs,
  );
  if (jobs.length === 0) {
    out.note(withCompanionHint(session, noneFound(state, !next && !after, urn)));
  } else if (state === "failed") out.note(`To retry a job: ${session.name} jobs retry <id>`);
  if (state === "failed" && jobs.some(({ cause }) => cause)) {
    // The filter's field `cause` is the masked message, so it does not match this column.
    const filter = shellWord("error~<word>");
    out.note(`To retry those of one cause: ${session.name} jobs retry --where ${filter}`);
  }
  if (state === "failed") {
    out.note(`${FAILURES_EXPIRE}: ${session.name} dlq ls <dead-letter queue>`);
  }
  if (mayLackOld) out.note(OLD_JOBS);
  if (isCut) {
    out.note({ text: skips ? `${SEARCH_CUT} ${SEARCH_SKIPS}` : SEARCH_CUT, style: "yellow" });
    session.exitCode = EXIT.partly;
  }
  if (next) out.note(`For more, repeat the command with --after ${next}`);
  return jobs;
}

/** An idle queue looks like a misspelt one, so this is only a hint, and leaves the exit code alone. */
async function noteUnknownQueues(
  session: Session,
  named: readonly string[],
  listed: readonly JobDetails[],
): Promise<void> {
  const empty = named.filter((name) => !listed.some(({ queue }) => queue === name));
  if (empty.length === 0) return;
  const bq = await session.companionClient("list jobs");
  const options = { ...await session.queues(), signal: session.io.signal };
  for (const hint of await jobQueueHints(bq, empty, options)) session.out.note(hint);
}

function columnsOf(jobs: readonly JobDetails[]): readonly Column<JobDetails>[] {
  const hasDelayed = jobs.some(({ dueAtMs }) => dueAtMs !== undefined);
  return hasDelayed ? [...ACTIVE, DUE, PROGRESS] : [...ACTIVE, PROGRESS];
}

function errorOf(out: Session["out"], { error }: JobDetails): string | undefined {
  return error && out.redact(`${error.name}: ${error.message}`);
}

/** A terminal cuts the end of the column, so there the message comes before the class. */
function errorColumns({ out, io }: Session, jobs: readonly JobDetails[]): Column<JobDetails>[] {
  const cell = (job: JobDetails): string =>
    io.stdout.isTTY && job.error?.message
      ? `${out.redact(job.error.message)} (${out.redact(job.error.name)})`
      : errorOf(out, job) ?? "";
  const error = { title: "ERROR", cell };
  if (!jobs.some(({ cause }) => cause)) return [error];
  return [error, { title: "CAUSE", cell: ({ cause = "" }) => out.redact(cause) }];
}

async function jobOf(
  session: Session,
  bq: BabelQueue,
  id: string,
  verb: string,
): Promise<JobDetails> {
  const job = await findJob(bq, id, { ...await session.queues(), signal: session.io.signal });
  if (job !== undefined) return job;
  throw new UsageError(withCompanionHint(session, `Cannot ${verb} job '${id}': ${NO_RECORD}`));
}

function show(session: Session, bq: BabelQueue, job: JobDetails): void {
  const { out, name: command } = session;
  const { state, sinceMs, dueAtMs, attempt, failedParts = [] } = job;
  const facts = Object.entries({
    Job: job.id,
    URN: job.urn,
    Queue: job.queue,
    State: sinceMs === undefined ? state : `${state} for ${age(sinceMs)}`,
    Due: dueAtMs !== undefined && `${utc(dueAtMs)} (${due(dueAtMs)})`,
    Worker: job.worker,
    Attempt: attempt > 0 && number(attempt),
    Updated: `${age(job.updatedAtMs)} ago`,
    Progress: progressOf(job),
    Parts: partCounts(job),
    "Part of": job.parentId,
    Error: errorOf(out, job),
    Cause: job.cause && out.redact(job.cause),
  });
  for (const [name, value] of facts) {
    if (value) out.line({ text: name.padEnd(10), style: "bold" }, value);
  }
  if (failedParts.length > 0) {
    out.line();
    const isCut = failedParts.length < (job.parts?.failed ?? 0);
    const text = isCut ? `${number(failedParts.length)} of the failed parts` : "Failed parts";
    out.line({ text, style: "bold" });
    out.table([...NAMES, ...errorColumns(session, failedParts)], failedParts);
  }
  const failed = [job, ...failedParts].filter(({ state, queue }) => state === "failed" && queue);
  for (const queue of new Set(failed.map(({ queue }) => queue!))) {
    const where = filterOf(failed.find((one) => one.queue === queue)!);
    const source = shellWord(bq.internals.deadLetterQueueOf(queue));
    out.note(`To see a dead letter: ${command} dlq show ${source} --where ${shellFilter(where)}`);
  }
  if (state === "failed") out.note(`To retry it: ${retryLine(command, job)}`);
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
  const allowed = await session.queues();
  await cancelJob(bq, id, { ...allowed, dryRun: true });
  const location = locationOf(bq);
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  const home = job.queue === null ? "" : ` of '${job.queue}'`;
  print({ text: `Plan: cancel the ${job.state} job '${id}'${home}`, style: "bold" });
  print(...placeLine(session, location));
  if (session.companionPlace) print(`  in the companion ${out.redact(session.companionPlace)}`);
  print(`  ${cancelEffect(job)}`);
  if (!yes && !dryRun) await confirm(session, "Cancel the job?");
  session.io.signal.throwIfAborted();
  const cancelled = !dryRun && await cancelJob(bq, id, allowed);
  if (out.json) out.value({ ...job, ...placeValue(session, location), dryRun, cancelled });
  else if (dryRun) out.note("Dry run: nothing was changed.");
  else out.line(cancelled ? `Cancelled '${id}'.` : `'${id}' had ended already.`);
  if (!dryRun && !cancelled && job.state !== "cancelled") session.exitCode = EXIT.failed;
}

/**
 * The commands `jobs list`, `jobs show` and `jobs cancel`. `jobs retry` is in `jobs_retry.ts`.
 *
 * A _job_ is a message whose state, progress and result are recorded in the _companion_, a store
 * alongside the broker. A job can wait for child jobs, which are called its _parts_.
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
import type { OutboxWriterStore } from "@bq/core/outbox";
import { type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { confirm } from "../steps/consent.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import {
  cancelEffect,
  canRetry,
  currentPartError,
  FAILURES_EXPIRE,
  filterOf,
  IN_OUTBOX,
  isUnfinished,
  JOB_STATES,
  jobProgress,
  LIST_INCOMPLETE,
  MAY_BE_IN_OUTBOX,
  MAY_MISS_OLD_JOBS,
  MAY_MISS_STUCK_JOBS,
  NO_RECORD,
  noJobs,
  noneFound,
  otherPartsLabel,
  partCounts,
  progressOf,
  retryLine,
  SEARCH_CUT,
  SEARCH_SKIPS,
  wasDropped,
} from "../text/job_words.ts";
import type { Column } from "../terminal/output.ts";
import { maxOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { locationJson, locationLine } from "../steps/broker_location.ts";
import { shellFilter, shellWord } from "../text/shell.ts";
import { oneLineError } from "../text/one_line.ts";
import { age, due, number, utc } from "../text/words.ts";
import { checkCanAsk, dryRunOption, type WriterOptions, yesOption } from "../steps/writer.ts";
import { MAX_TTY_ROWS } from "./dlq_look.ts";
import { addJobsRetry } from "./jobs_retry.ts";

interface ListOptions {
  readonly queues?: readonly string[];
  readonly urn?: string;
  readonly max?: number;
  /** The cursor that an earlier, incomplete listing printed. */
  readonly after?: string;
}

const ID_COLUMNS: readonly Column<JobDetails>[] = [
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

const STATE: Column<JobDetails> = { title: "STATE", cell: ({ state }) => state, whole: true };

const STATE_COLUMNS: readonly Column<JobDetails>[] = [
  ...ID_COLUMNS,
  STATE,
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  UPDATED,
];

const PROGRESS: Column<JobDetails> = { title: "PROGRESS", cell: (job) => jobProgress(job) ?? "" };

export function addJobs(program: CommandUnknownOpts, session: Session): void {
  const { out } = session;
  const jobs = program.command("jobs")
    .description("list, show, retry and cancel jobs")
    .addHelpText("after", examples("bq jobs list", "bq jobs cancel --help"));

  jobs.command("list")
    .alias("ls")
    .description("list jobs that are running or waiting for their parts, or jobs in a given state")
    .argument("[queues...]", "default: the config's queues, or all queues")
    .addOption(new Option("--state <state>", "list the jobs in this state").choices(JOB_STATES))
    .option("--urn <urn>", "only jobs with this URN, which may be shortened or use * as a wildcard")
    .addOption(
      maxOption(
        `with --state: the maximum number of jobs (default: ${MAX_TTY_ROWS} on a terminal)`,
      ),
    )
    .option("--after <place>", "with --state: continue from where the previous listing stopped")
    .addHelpText("after", examples("bq jobs list", "bq jobs list exports --state failed"))
    .action(async (namedQueues, { state, ...flags }) => {
      const options = { ...flags, ...await session.queues(namedQueues) };
      const listedJobs =
        await (state ? listByState(session, state, options) : listActive(session, options));
      await noteUnknownQueues(session, namedQueues, listedJobs);
    });

  jobs.command("show")
    .description("show a job's state, its parent and its parts")
    .argument("<id>", "the job's id")
    .addHelpText("after", examples("bq jobs show export-4711"))
    .action(async (id) => {
      const bq = await session.companionClient("show a job");
      const job = await requireJob(session, bq, id, "show", await session.outboxForJobs());
      if (out.json) out.jsonLine({ ...job, outboxError: formatOutboxError(out, job) });
      else printJob(session, bq, job);
    });

  addJobsRetry(jobs, session);

  jobs.command("cancel")
    .description("cancel a job and its parts")
    .argument("<id>", "the job's id")
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addHelpText("after", examples("bq jobs cancel export-4711"))
    .action((id, options) => runCancel(session, id, options));
}

/** Prints and returns the jobs that are running or waiting for their parts. */
async function listActive(
  session: Session,
  { queues, urn, max, after }: ListOptions,
): Promise<readonly JobDetails[]> {
  const { out, io: { signal } } = session;
  if (max !== undefined || after !== undefined) {
    throw new UsageError("Cannot list jobs: --max and --after require --state");
  }
  const bq = await session.companionClient("list jobs");
  const result = await listJobs(bq, { queues, urn, signal });
  out.table(progressColumns(result.jobs), result.jobs);
  if (!result.isComplete) {
    out.note({ text: LIST_INCOMPLETE, style: "yellow" });
    session.exitCode = EXIT.partly;
  } else if (result.mayLackStuck) {
    out.note(`${MAY_MISS_STUCK_JOBS} To find such jobs, add --state running`);
  } else if (result.jobs.length === 0) {
    out.note(
      `${
        withCompanionHint(session, noJobs(urn))
      } To see other jobs, add a state, such as --state failed`,
    );
  }
  return result.jobs;
}

/** Prints and returns one page of the jobs in `state`. */
async function listByState(
  session: Session,
  state: JobDetails["state"],
  options: ListOptions,
): Promise<readonly JobDetails[]> {
  const { out, io: { signal } } = session;
  const { queues, urn, after } = options;
  const max = options.max ?? (session.io.stdout.isTTY && !out.json ? MAX_TTY_ROWS : undefined);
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
    hasErrors ? [...ID_COLUMNS, UPDATED, ...errorColumns(session, jobs)] : progressColumns(jobs),
    jobs,
  );
  if (jobs.length === 0) {
    out.note(withCompanionHint(session, noneFound(state, !next && !after, urn)));
  } else if (state === "failed") out.note(`To retry a job: ${session.name} jobs retry <id>`);
  if (state === "failed" && jobs.some(({ cause }) => cause)) {
    // The filter field `cause` would not match the CAUSE column: despite its name, it holds the
    // error message with its variable parts masked. So suggest the filter `error~` instead.
    const filter = shellWord("error~<word>");
    out.note(`To retry the jobs with a given cause: ${session.name} jobs retry --where ${filter}`);
  }
  if (state === "failed") {
    out.note(`${FAILURES_EXPIRE}: ${session.name} dlq ls <dead-letter queue>`);
  }
  // `mayLackOld` means that the search may have missed jobs that have not changed for six days.
  if (mayLackOld) out.note(MAY_MISS_OLD_JOBS);
  // `isCut` means that the search reached its read limit before it found `max` jobs. `skips` means
  // that continuing from the cursor `next` will skip some records.
  if (isCut) {
    out.note({ text: skips ? `${SEARCH_CUT} ${SEARCH_SKIPS}` : SEARCH_CUT, style: "yellow" });
    session.exitCode = EXIT.partly;
  }
  if (next) out.note(`For more, repeat the command with --after ${next}`);
  return jobs;
}

/**
 * Notes each named queue for which no worker and no job can be found. An idle queue looks the same
 * as a misspelled one, so this is only a hint, and does not change the exit code.
 */
async function noteUnknownQueues(
  session: Session,
  namedQueues: readonly string[],
  listedJobs: readonly JobDetails[],
): Promise<void> {
  const jobless = namedQueues.filter((name) => !listedJobs.some(({ queue }) => queue === name));
  if (jobless.length === 0) return;
  const bq = await session.companionClient("list jobs");
  const options = { ...await session.queues(), signal: session.io.signal };
  for (const hint of await jobQueueHints(bq, jobless, options)) session.out.note(hint);
}

function progressColumns(jobs: readonly JobDetails[]): readonly Column<JobDetails>[] {
  const hasDelayed = jobs.some(({ dueAtMs }) => dueAtMs !== undefined);
  return hasDelayed ? [...STATE_COLUMNS, DUE, PROGRESS] : [...STATE_COLUMNS, PROGRESS];
}

/** Returns a column with the number of each job's parts, if any of the jobs has parts. */
function partsColumns(jobs: readonly JobDetails[]): Column<JobDetails>[] {
  if (!jobs.some(({ parts }) => parts)) return [];
  return [{ title: "PARTS", cell: ({ parts }) => parts ? number(parts.total) : "", right: true }];
}

function formatError(out: Session["out"], job: JobDetails): string | undefined {
  const { error } = job;
  const text = currentPartError(job) ?? (error && `${error.name}: ${error.message}`);
  return text && out.redact(oneLineError(text));
}

function formatOutboxError(out: Session["out"], { outboxError }: JobDetails): string | undefined {
  return outboxError && out.redact(oneLineError(outboxError.message));
}

/** A terminal truncates long cells, so there the error's message comes before its class name. */
function errorColumns({ out, io }: Session, jobs: readonly JobDetails[]): Column<JobDetails>[] {
  const cell = (job: JobDetails): string =>
    io.stdout.isTTY && job.error?.message && currentPartError(job) === undefined
      ? `${out.redact(oneLineError(job.error.message))} (${out.redact(job.error.name)})`
      : formatError(out, job) ?? "";
  const errorColumn = { title: "ERROR", cell };
  if (!jobs.some(({ cause }) => cause)) return [errorColumn];
  return [errorColumn, {
    title: "CAUSE",
    cell: ({ cause = "" }) => out.redact(oneLineError(cause)),
  }];
}

async function requireJob(
  session: Session,
  bq: BabelQueue,
  id: string,
  verb: string,
  outbox: OutboxWriterStore | undefined,
): Promise<JobDetails> {
  const job = await findJob(bq, id, {
    ...await session.queues(),
    outbox,
    signal: session.io.signal,
  });
  if (job !== undefined) return job;
  const outboxHint = outbox ? "" : `. ${MAY_BE_IN_OUTBOX} in the config`;
  const message = `Cannot ${verb} job '${id}': ${NO_RECORD}${outboxHint}`;
  throw new UsageError(withCompanionHint(session, message));
}

function printJob(session: Session, bq: BabelQueue, job: JobDetails): void {
  const { out, name: programName } = session;
  const {
    state,
    sinceMs,
    dueAtMs,
    attempt,
    failedParts = [],
    cancelledParts = [],
    otherParts = [],
  } = job;
  const fields = Object.entries({
    Job: job.id,
    URN: job.urn,
    Queue: job.queue,
    State: sinceMs === undefined ? state : `${state} for ${age(sinceMs)}`,
    Outbox: job.outboxRow ? IN_OUTBOX : formatOutboxError(out, job),
    Due: dueAtMs !== undefined && `${utc(dueAtMs)} (${due(dueAtMs)})`,
    Worker: job.worker,
    Attempt: attempt > 0 && number(attempt),
    Updated: `${age(job.updatedAtMs)} ago`,
    Progress: progressOf(job),
    Parts: partCounts(job),
    "Part of": job.parentId,
    Error: formatError(out, job),
    Cause: job.cause && out.redact(oneLineError(job.cause)),
  });
  for (const [name, value] of fields) {
    if (value) out.line({ text: name.padEnd(10), style: "bold" }, value);
  }
  const printParts = (
    title: string,
    parts: readonly JobDetails[],
    count: number | undefined,
    columns: readonly Column<JobDetails>[],
  ): void => {
    if (parts.length === 0) return;
    const suffix = parts.length < (count ?? 0) ? ` (only ${number(parts.length)} shown)` : "";
    out.line();
    out.line({ text: title + suffix, style: "bold" });
    out.table(columns, parts);
  };
  const failureColumns = [
    ...ID_COLUMNS,
    ...partsColumns(failedParts),
    ...errorColumns(session, failedParts),
  ];
  printParts("Failed parts", failedParts, job.parts?.failed, failureColumns);
  printParts("Cancelled parts", cancelledParts, job.cancelledPartCount, [
    ...ID_COLUMNS,
    ...partsColumns(cancelledParts),
  ]);
  printParts(`Parts that are ${otherPartsLabel(job)}`, otherParts, job.otherPartCount, [
    ...ID_COLUMNS,
    STATE,
    PROGRESS,
  ]);
  const nested = [...failedParts, ...cancelledParts, ...otherParts].filter(({ parts }) => parts);
  const withFailures = nested.find(({ parts }) => parts!.failed);
  if (nested.length > 0) {
    const what = withFailures ? "the errors of a part's own parts" : "a part's own parts";
    out.note(`To see ${what}: ${programName} jobs show ${(withFailures ?? nested[0]!).id}`);
  }
  // For each queue with a failed job or part, suggest a command that shows one of its dead letters.
  const failures = [job, ...failedParts]
    .filter((job) => job.state === "failed" && job.queue && !wasDropped(job));
  for (const queue of new Set(failures.map(({ queue }) => queue!))) {
    const where = filterOf(failures.find((job) => job.queue === queue)!);
    const dlq = shellWord(bq.internals.deadLetterQueueOf(queue));
    out.note(`To see a dead letter: ${programName} dlq show ${dlq} --where ${shellFilter(where)}`);
  }
  if (wasDropped(job)) out.note("To run the job, publish it again. A drop leaves no dead letter.");
  else if (state === "failed" && canRetry(job)) {
    const what = job.failedAncestorId ? "it with the failed job that it is part of" : "the job";
    out.note(`To retry ${what}: ${retryLine(programName, job)}`);
  }
}

async function runCancel(session: Session, id: string, options: WriterOptions): Promise<void> {
  const { out } = session;
  const { yes, dryRun = false } = options;
  checkCanAsk(session, options);
  const bq = await session.companionClient("cancel a job");
  const outbox = await session.outboxForJobs();
  const job = await requireJob(session, bq, id, "cancel", outbox);
  // Allow a job that is already cancelled: repeating a cancel completes one that failed partway.
  if (!isUnfinished(job) && job.state !== "cancelled") {
    if (job.outboxError) throw job.outboxError;
    throw new Error(`Cannot cancel job '${id}': it has already finished (state: ${job.state})`);
  }
  const queueScope = await session.queues();
  // This dry run throws if the job has unfinished parts outside the configured queues.
  await cancelJob(bq, id, { ...queueScope, dryRun: true });
  const location = locationOf(bq);
  // In a dry run the plan is the result, so it goes to stdout, unless `--json` reserves stdout.
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  const queueSuffix = job.queue === null ? "" : ` in queue '${job.queue}'`;
  print({ text: `Plan: cancel the ${job.state} job '${id}'${queueSuffix}`, style: "bold" });
  print(...locationLine(session, location));
  if (session.companionAddress) print(`  in the companion ${out.redact(session.companionAddress)}`);
  print(`  ${cancelEffect(job)}`);
  if (!yes && !dryRun) await confirm(session, "Cancel the job?");
  session.io.signal.throwIfAborted();
  const cancelled = !dryRun && await cancelJob(bq, id, { ...queueScope, outbox });
  const details = { ...job, outboxError: formatOutboxError(out, job) };
  if (out.json) out.jsonLine({ ...details, ...locationJson(session, location), dryRun, cancelled });
  else if (dryRun) out.note("Dry run: nothing was changed.");
  else out.line(cancelled ? `Cancelled '${id}'.` : `Job '${id}' had already finished.`);
  // If the job finished on its own after the plan was shown, the cancellation has failed.
  if (!dryRun && !cancelled && job.state !== "cancelled") session.exitCode = EXIT.failed;
}

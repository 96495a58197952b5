/**
 * The read-only commands for work queues: `stats` counts messages, and `peek` lists them.
 *
 * Both include _timers_: delayed messages that wait in the _companion_, a store alongside the
 * broker. A timer is _parked_ if it was set aside because it cannot be published. If no companion
 * is configured, `guessCompanion` tries the broker's own server, provided that it can host one.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { companionAdmin, type UrnWork } from "@bq/core/companion";
import {
  hasCompanion,
  type QueueWithStatus,
  search,
  searchTimers,
  statuses,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { createRevealer } from "../setup/application.ts";
import { examples, positive } from "../terminal/arguments.ts";
import { confirmBrowse } from "../steps/consent.ts";
import { codeOf, EXIT, exitCodeOf, UsageError } from "../terminal/exit.ts";
import { COLUMNS, printList } from "../terminal/messages.ts";
import type { Column, Output, Part } from "../terminal/output.ts";
import {
  maxOption,
  receiveOption,
  revealOption,
  selectionOf,
  whereOption,
} from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { explainEmpty } from "../steps/broker_location.ts";
import { oneLineError } from "../text/one_line.ts";
import { counted, due, duration, moment, number, runTime } from "../text/words.ts";
import { type Snapshot, watchStats } from "./stats_watch.ts";
import { formatStatus } from "./workers.ts";

type Row = Omit<QueueWithStatus, "error" | "timersError">;

const UNKNOWN = { text: "unknown", style: "yellow" } as const;
const MISSING = { text: "no queue", style: "yellow" } as const;

/**
 * Shows an incomplete count as a lower bound, or as "unknown" instead of a misleading 0. A count is
 * incomplete if the broker cannot provide it. `ready` and `delayed` are also incomplete while the
 * companion is down (`timers` is null), because they include messages that are stored there.
 */
function countCell(row: Row, key: "ready" | "delayed" | "inFlight"): Part {
  const isKnown = !row.unknown?.includes(key) && !(key !== "inFlight" && row.timers === null);
  if (isKnown) return number(row[key]);
  return row[key] === 0 ? UNKNOWN : `≥ ${number(row[key])}`;
}

const BASE_COLUMNS: readonly Column<Row>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "READY", cell: (row) => row.missing ? MISSING : countCell(row, "ready"), right: true },
  { title: "DELAYED", cell: (row) => countCell(row, "delayed"), right: true },
  { title: "IN FLIGHT", cell: (row) => countCell(row, "inFlight"), right: true },
  {
    title: "OLDEST",
    cell: ({ oldestAgeMs, ready }) =>
      oldestAgeMs === null && ready > 0 ? UNKNOWN : duration(oldestAgeMs),
    right: true,
  },
  {
    title: "DEAD",
    cell: ({ deadLetters: dead }) =>
      dead ? { text: number(dead), style: "red" } : dead === 0 ? "0" : UNKNOWN,
    right: true,
  },
  { title: "STATUS", cell: ({ status }) => formatStatus(status)[0], whole: true },
  { title: "DEAD-LETTER QUEUE", cell: ({ deadLetterQueue }) => deadLetterQueue },
];

/** Columns shown only if some handler has returned or thrown in the last few minutes. */
const RATE_COLUMNS: readonly Column<Row>[] = (["handled", "failed"] as const).map((key) => ({
  title: `${key.toUpperCase()}/MIN`,
  cell: ({ perMinute }) => perMinute ? number(Math.ceil(perMinute[key])) : UNKNOWN,
  right: true,
}));

/** Columns shown only if some queue has timers, or if the timers cannot be counted. */
const TIMER_COLUMNS: readonly Column<Row>[] = [
  {
    title: "TIMERS",
    cell: ({ timers }) => timers === null ? UNKNOWN : number(timers),
    right: true,
  },
  {
    title: "NEXT DUE",
    cell: ({ timers, nextDueAtMs }) =>
      timers === null ? UNKNOWN : timers && nextDueAtMs === undefined ? "parked" : due(nextDueAtMs),
    right: true,
  },
];

const URN_COLUMNS: readonly Column<UrnWork>[] = [
  { title: "URN", cell: ({ urn }) => urn },
  { title: "HANDLED", cell: ({ handled }) => number(handled), right: true },
  { title: "FAILED", cell: ({ failed }) => number(failed), right: true },
  { title: "TYPICAL", cell: ({ typicalMs }) => runTime(typicalMs), right: true },
];

const DEFAULT_PEEK_MAX = 20;
const WATCH_SECONDS = 2;

/** Registers `stats` and `peek`. */
export function addStatsAndPeek(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("stats")
    .alias("status")
    .description("show the status of queues, and count their messages, timers and dead letters")
    .argument(
      "[queues...]",
      "the queues to show in detail, with URNs and last errors (default: a summary of the " +
        "config's queues, or of all that the broker lists)",
    )
    .option("--watch", "refresh continuously, with rates and the time until a queue is empty")
    .option(
      "--every <seconds>",
      `the refresh interval of --watch (default: ${WATCH_SECONDS})`,
      positive,
    )
    .addHelpText("after", examples("bq stats", "bq stats orders mail --json", "bq stats --watch"))
    .action(async (namedQueues, { watch, every }) => {
      if (every !== undefined && !watch) throw new UsageError("Cannot use --every without --watch");
      session.guessCompanion();
      const countOnce = (): Promise<StatsSnapshot> =>
        countQueues(session, namedQueues, watch ?? false);
      if (watch) return await watchStats(session, (every ?? WATCH_SECONDS) * 1_000, countOnce);
      const { rows, errors, print } = await countOnce();
      print(rows, []);
      if (errors.length === 0) return await explainEmptyStats(session, namedQueues, rows);
      session.exitCode = errors.length < rows.length ? EXIT.partly : exitCodeOf(errors[0]);
    });

  program.command("peek")
    .description("list the messages and timers of a queue without consuming them")
    .argument("<queue>", "the queue to browse")
    .addOption(whereOption())
    .addOption(maxOption(`the maximum number to list (default: ${DEFAULT_PEEK_MAX})`))
    .addOption(revealOption())
    .addOption(receiveOption())
    .option(
      "--timers",
      "list only timers (delayed messages and retries that wait in the companion store)",
    )
    .addHelpText("after", examples("bq peek orders", "bq peek orders --where 'data.shop:7' --json"))
    .action(async (queue, options) => {
      const reveal = await createRevealer(session, options.reveal);
      session.guessCompanion();
      const bq = await (options.timers ? session.companionClient("list timers") : session.client());
      const { where, max = DEFAULT_PEEK_MAX } = selectionOf(options);
      // List the broker's messages first, then fill the rest of `max` with timers.
      let [total, noun] = [0, options.timers ? "timers" : "messages"];
      if (!options.timers) {
        const browseOptions = await confirmBrowse(session, bq, options.receive);
        const messages = search(bq, queue, { where, max, ...browseOptions });
        total = await printList(out, COLUMNS.peek, messages, reveal);
      }
      const isListFull = total === max;
      if (hasCompanion(bq) && await out.ready()) {
        try {
          if (isListFull) await noteTimers(session, bq, queue);
          else {
            const timers = searchTimers(bq, queue, { where, max: max - total, signal });
            total += await printList(out, COLUMNS.timers, timers, reveal);
          }
        } catch (error) {
          // Unless the user asked only for timers, an unreachable companion is just a warning.
          if (options.timers || codeOf(error) !== "connection") throw error;
          warnOfUnreadableTimers(session, error);
          noun = "messages on the broker";
        }
      }
      if (total === 0) {
        const emptyNote = `No ${noun} in '${queue}'${options.where ? " match the filter" : ""}.`;
        out.note(options.timers ? withCompanionHint(session, emptyNote) : emptyNote);
        if (!options.timers) await explainEmpty(session, bq, [queue]);
      }
      if (total === DEFAULT_PEEK_MAX && !options.max) {
        out.note(`Showing the first ${counted(total)}. Use --max to see more.`);
      }
    });
}

/** Mentions the queue's timers when the broker's messages have already filled the list. */
async function noteTimers({ out }: Session, bq: BabelQueue, queue: string): Promise<void> {
  const { count, nextDueAtMs } = await (await companionAdmin(bq)).countTimers(queue);
  if (count === 0) return;
  const next = nextDueAtMs === undefined ? "parked" : `next due ${due(nextDueAtMs)}`;
  out.note(
    `The queue also has ${counted(count, "timer")} (${next}). Use --timers to list timers.`,
  );
}

/** Warns that the companion failed. Only a configured companion affects the exit code. */
function warnOfUnreadableTimers(session: Session, error: unknown): void {
  session.out.problem("warning", `Cannot read the timers. ${messageOf(error)}`);
  if (!session.guessesCompanion) session.exitCode = EXIT.partly;
}

/**
 * Prints the likely reasons for an empty result: either a named or configured queue has no
 * messages, or no queues were specified and the broker lists none.
 */
async function explainEmptyStats(
  session: Session,
  namedQueues: readonly string[],
  rows: readonly Row[],
): Promise<void> {
  const bq = await session.client();
  const { queues } = await session.queues(namedQueues);
  const empty = rows.filter((row) =>
    !row.ready && !row.delayed && !row.inFlight && !row.deadLetters
  );
  if (queues === undefined ? rows.length > 0 : empty.length === 0) return;
  const namesOf = (subset: readonly Row[]): string[] => subset.map(({ queue }) => queue);
  await explainEmpty(session, bq, namesOf(empty), namesOf(empty.filter(({ missing }) => missing)));
}

/** Prints a queue's counts per URN. Errors get their own lines, which are not truncated. */
function printUrns(out: Output, { queue, urns }: Row): void {
  if (urns === undefined) return;
  out.line();
  out.line({ text: queue, style: "bold" }, ", since its workers started:");
  out.table(URN_COLUMNS, urns);
  for (const { urn, lastError } of urns) {
    if (lastError === undefined) continue;
    const { message, cause, atMs, messageId } = lastError;
    out.line(`Last error for ${urn}, at ${moment(atMs)}, message ${messageId || "-"}:`);
    out.line("  ", { text: out.redact(oneLineError(message)), style: "red" });
    if (cause) out.line("  Caused by: ", { text: out.redact(oneLineError(cause)), style: "red" });
  }
}

interface StatsSnapshot extends Snapshot<Row> {
  /** One error for each queue that could not be counted. */
  readonly errors: readonly Error[];
}

/** Counts the queues once. `cheap` trades exactness for less load on the broker, for `--watch`. */
async function countQueues(
  session: Session,
  namedQueues: readonly string[],
  cheap: boolean,
): Promise<StatsSnapshot> {
  const { out, io: { signal } } = session;
  const bq = await session.client();
  const results = await statuses(bq, { ...await session.queues(namedQueues), cheap, signal });
  const rows = results.map((result) => ({
    ...result,
    // In JSON, a count that the broker cannot provide is null.
    ...(out.json && Object.fromEntries(result.unknown?.map((key) => [key, null]) ?? [])),
    error: result.error && out.redact(result.error.message),
    timersError: result.timersError && out.redact(result.timersError.message),
  }));
  const errors = results.flatMap(({ error }) => error ?? []);
  const print: StatsSnapshot["print"] = (shownRows, extraColumns) => {
    const hasTimers = results.some(({ timers = 0 }) => timers !== 0);
    const hasRates = results.some(({ perMinute }) => perMinute?.handled || perMinute?.failed);
    out.table(
      [
        ...BASE_COLUMNS,
        ...(hasTimers ? TIMER_COLUMNS : []),
        ...(hasRates ? RATE_COLUMNS : []),
        ...extraColumns,
      ],
      shownRows,
    );
    // If a queue's status has a suggested fix (`cure`), print it and the queue's other problems.
    for (const { queue, status, further } of out.json ? [] : results) {
      for (const problem of status.cure ? [status, ...further] : []) {
        out.line(`${queue}: `, ...formatStatus(problem));
        if (!problem.cure) continue;
        // For a named queue, this output already has the details that the cure refers to.
        const cure = namedQueues.length > 0
          ? problem.cure.replace(`Run 'bq stats ${queue}' to see`, "See below for")
          : problem.cure;
        out.line({ text: "  cure   ", style: "cyan" }, cure);
      }
    }
    if (namedQueues.length > 0 && !out.json) results.forEach((row) => printUrns(out, row));
    for (const limitation of new Set(results.flatMap((result) => result.limitation ?? []))) {
      if (!out.json) out.note(`Counts are not exact with --watch: ${limitation}.`);
    }
    const companionError = bq.health().companion?.error ?? results[0]?.timersError;
    if (companionError) warnOfUnreadableTimers(session, companionError);
    if (results.length === 0) out.note("No queues were found on the broker.");
    for (const { queue } of results.filter(({ missing }) => missing)) {
      out.problem("warning", `The queue '${queue}' does not exist. Check its name and the URL.`);
    }
    for (const { message } of errors) out.problem("error", message);
  };
  return { rows, errors, print };
}

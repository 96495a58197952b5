/**
 * The commands that look at work queues: `stats` and `peek`.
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
import { revealOf } from "../setup/application.ts";
import { examples, positive } from "../terminal/arguments.ts";
import { mayLook } from "../steps/consent.ts";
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
import { explainEmpty } from "../steps/whereabouts.ts";
import { counted, due, duration, moment, number, runTime } from "../text/words.ts";
import { type Round, watchStats } from "./stats_watch.ts";
import { statusParts } from "./workers.ts";

type Row = Omit<QueueWithStatus, "error" | "timersError">;

const UNKNOWN = { text: "unknown", style: "yellow" } as const;
const MISSING = { text: "no queue", style: "yellow" } as const;

/** A count that the broker cannot tell is shown as the least that it can be, and never as 0. */
function countCell(row: Row, key: "ready" | "delayed" | "inFlight"): Part {
  const isKnown = !row.unknown?.includes(key) && !(key !== "inFlight" && row.timers === null);
  if (isKnown) return number(row[key]);
  return row[key] === 0 ? UNKNOWN : `≥ ${number(row[key])}`;
}

const STATS: readonly Column<Row>[] = [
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
  { title: "STATUS", cell: ({ status }) => statusParts(status)[0], whole: true },
  { title: "DEAD-LETTER QUEUE", cell: ({ deadLetterQueue }) => deadLetterQueue },
];

/** Added when handlers have ended in the last minutes. */
const ATTEMPTS: readonly Column<Row>[] = (["handled", "failed"] as const).map((key) => ({
  title: `${key.toUpperCase()}/MIN`,
  cell: ({ perMinute }) => perMinute ? number(Math.ceil(perMinute[key])) : UNKNOWN,
  right: true,
}));

/** Added when a queue has timers, or may have. */
const TIMERS: readonly Column<Row>[] = [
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

const URNS: readonly Column<UrnWork>[] = [
  { title: "URN", cell: ({ urn }) => urn },
  { title: "HANDLED", cell: ({ handled }) => number(handled), right: true },
  { title: "FAILED", cell: ({ failed }) => number(failed), right: true },
  { title: "TYPICAL", cell: ({ typicalMs }) => runTime(typicalMs), right: true },
];

const PEEK_MAX = 20;
const WATCH_SECONDS = 2;

/** Adds the commands. */
export function addLook(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("stats")
    .alias("status")
    .description("show the status of queues, and count their messages, timers and dead letters")
    .argument(
      "[queues...]",
      "the queues to show in detail, with URNs and last errors (default: a summary of those in the config, or else of all that the broker lists)",
    )
    .option("--watch", "refresh continuously, with rates and the time until a queue is empty")
    .option(
      "--every <seconds>",
      `the refresh interval of --watch (default: ${WATCH_SECONDS})`,
      positive,
    )
    .addHelpText("after", examples("bq stats", "bq stats orders mail --json", "bq stats --watch"))
    .action(async (named, { watch, every }) => {
      if (every !== undefined && !watch) throw new UsageError("Cannot use --every without --watch");
      session.guessCompanion();
      const round = (): Promise<StatsRound> => countQueues(session, named, watch ?? false);
      if (watch) return await watchStats(session, (every ?? WATCH_SECONDS) * 1_000, round);
      const { rows, errors, print } = await round();
      print(rows, []);
      if (errors.length === 0) return await explainZeros(session, named, rows);
      session.exitCode = errors.length < rows.length ? EXIT.partly : exitCodeOf(errors[0]);
    });

  program.command("peek")
    .description("list the messages and timers of a queue without consuming them")
    .argument("<queue>", "the queue to browse")
    .addOption(whereOption())
    .addOption(maxOption(`the maximum number to list (default: ${PEEK_MAX})`))
    .addOption(revealOption())
    .addOption(receiveOption())
    .option("--timers", "only the timers, which wait in the companion")
    .addHelpText("after", examples("bq peek orders", "bq peek orders --where 'data.shop:7' --json"))
    .action(async (queue, options) => {
      const reveal = await revealOf(session, options.reveal);
      session.guessCompanion();
      const bq = await (options.timers ? session.companionClient("list timers") : session.client());
      const { where, max = PEEK_MAX } = selectionOf(options);
      let [total, noun] = [0, options.timers ? "timer" : "message"];
      if (!options.timers) {
        const look = await mayLook(session, bq, options.receive);
        const found = search(bq, queue, { where, max, ...look });
        total = await printList(out, COLUMNS.peek, found, reveal);
      }
      const isFull = total === max;
      if (hasCompanion(bq) && await out.ready()) {
        try {
          if (isFull) await noteTimers(session, bq, queue);
          else {
            const found = searchTimers(bq, queue, { where, max: max - total, signal });
            total += await printList(out, COLUMNS.timers, found, reveal);
          }
        } catch (error) {
          if (options.timers || codeOf(error) !== "connection") throw error;
          timersAreUnknown(session, error);
          noun = "message of the broker";
        }
      }
      if (total === 0) {
        const none = `No ${noun} in '${queue}'${options.where ? " matches" : ""}.`;
        out.note(options.timers ? withCompanionHint(session, none) : none);
        if (!options.timers) await explainEmpty(session, bq, [queue]);
      }
      if (total === PEEK_MAX && !options.max) {
        out.note(`The first ${counted(total)}; --max shows more.`);
      }
    });
}

/** Names the timers for which a list has no room. */
async function noteTimers({ out }: Session, bq: BabelQueue, queue: string): Promise<void> {
  const { count, nextDueAtMs } = await (await companionAdmin(bq)).countTimers(queue);
  if (count === 0) return;
  const next = nextDueAtMs === undefined ? "parked" : `the next is due ${due(nextDueAtMs)}`;
  out.note(
    `Also ${counted(count, "timer")}, ${next}; --timers lists them.`,
  );
}

/** A companion that nobody has asked for does not change the exit code. */
function timersAreUnknown(session: Session, error: unknown): void {
  session.out.problem("warning", `The timers cannot be read. ${messageOf(error)}`);
  if (!session.guessesCompanion) session.exitCode = EXIT.partly;
}

/** Looks for the causes of named queues without any message, or of an empty list. */
async function explainZeros(
  session: Session,
  named: readonly string[],
  rows: readonly Row[],
): Promise<void> {
  const bq = await session.client();
  const { queues } = await session.queues(named);
  const empty = rows.filter((row) =>
    !row.ready && !row.delayed && !row.inFlight && !row.deadLetters
  );
  if (queues === undefined ? rows.length > 0 : empty.length === 0) return;
  const namesOf = (some: readonly Row[]): string[] => some.map(({ queue }) => queue);
  await explainEmpty(session, bq, namesOf(empty), namesOf(empty.filter(({ missing }) => missing)));
}

/** An error gets lines of its own, because a table would cut it. */
function printUrns(out: Output, { queue, urns }: Row): void {
  if (urns === undefined) return;
  out.line();
  out.line({ text: queue, style: "bold" }, ", since its workers started:");
  out.table(URNS, urns);
  for (const { urn, lastError } of urns) {
    if (lastError === undefined) continue;
    const { message, cause, atMs, messageId } = lastError;
    out.line(`Last error of ${urn}, at ${moment(atMs)}, message ${messageId || "-"}:`);
    out.line("  ", { text: out.redact(message), style: "red" });
    if (cause) out.line("  Caused by: ", { text: out.redact(cause), style: "red" });
  }
}

/** One count of the queues. */
interface StatsRound extends Round<Row> {
  readonly errors: readonly Error[];
}

async function countQueues(
  session: Session,
  named: readonly string[],
  cheap: boolean,
): Promise<StatsRound> {
  const { out, io: { signal } } = session;
  const bq = await session.client();
  const all = await statuses(bq, { ...await session.queues(named), cheap, signal });
  const rows = all.map((one) => ({
    ...one,
    ...(out.json && Object.fromEntries(one.unknown?.map((key) => [key, null]) ?? [])),
    error: one.error && out.redact(one.error.message),
    timersError: one.timersError && out.redact(one.timersError.message),
  }));
  const errors = all.flatMap(({ error }) => error ?? []);
  const print: StatsRound["print"] = (shown, more) => {
    const hasTimers = all.some(({ timers = 0 }) => timers !== 0);
    const hasAttempts = all.some(({ perMinute }) => perMinute?.handled || perMinute?.failed);
    out.table(
      [...STATS, ...(hasTimers ? TIMERS : []), ...(hasAttempts ? ATTEMPTS : []), ...more],
      shown,
    );
    for (const { queue, status, further } of out.json ? [] : all) {
      for (const one of status.cure ? [status, ...further] : []) {
        out.line(`${queue}: `, ...statusParts(one));
        if (one.cure) out.line({ text: "  cure   ", style: "cyan" }, one.cure);
      }
    }
    if (named.length > 0 && !out.json) all.forEach((row) => printUrns(out, row));
    for (const limitation of new Set(all.flatMap((one) => one.limitation ?? []))) {
      if (!out.json) out.note(`The counts of --watch are not exact: ${limitation}.`);
    }
    const failure = bq.health().companion?.error ?? all[0]?.timersError;
    if (failure) timersAreUnknown(session, failure);
    if (all.length === 0) out.note("The broker lists no queue.");
    for (const { queue } of all.filter(({ missing }) => missing)) {
      out.problem("warning", `The queue '${queue}' does not exist. Check its name and the URL.`);
    }
    for (const { message } of errors) out.problem("error", message);
  };
  return { rows, errors, print };
}

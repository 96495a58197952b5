/**
 * Prints the parts of `bq stats`: the table, the suggested fixes, the counts per URN and warnings.
 *
 * _Timers_ are delayed messages that wait in the _companion_, a store alongside the broker. A timer
 * is _parked_ if it was set aside because it cannot be published.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import type { UrnWork } from "@bq/core/companion";
import type { QueueWithStatus } from "@bq/core/operations";
import type { Column, Output, Part } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { isAgeUnknown, isCountComplete } from "../text/counts.ts";
import { oneLineError } from "../text/one_line.ts";
import { due, duration, moment, number, runTime, WAITING_PARENT } from "../text/words.ts";
import { formatStatus, printKeys } from "./workers.ts";
import { warnOfUnreadableTimers } from "../steps/unreadable_timers.ts";

/** A queue in the table. */
export type Row = Omit<QueueWithStatus, "error" | "timersError">;

const UNKNOWN = { text: "unknown", style: "yellow" } as const;
const MISSING = { text: "no queue", style: "yellow" } as const;

/** Shows an incomplete count as a lower bound, or as "unknown" instead of a misleading 0. */
function countCell(row: Row, key: "ready" | "delayed" | "inFlight"): Part {
  if (isCountComplete(row, key)) return number(row[key]);
  return row[key] === 0 ? UNKNOWN : `≥ ${number(row[key])}`;
}

const BASE_COLUMNS: readonly Column<Row>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "READY", cell: (row) => row.missing ? MISSING : countCell(row, "ready"), right: true },
  { title: "DELAYED", cell: (row) => countCell(row, "delayed"), right: true },
  { title: "IN FLIGHT", cell: (row) => countCell(row, "inFlight"), right: true },
  {
    title: "OLDEST",
    cell: (row) => isAgeUnknown(row) ? UNKNOWN : duration(row.oldestAgeMs),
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
  { title: "NEXT DUE", cell: nextDueCell, right: true },
];

function nextDueCell({ timers, nextDueAtMs, isParentNext }: Row): Part {
  if (timers === null) return UNKNOWN;
  if (isParentNext) return "after its parts";
  return timers && nextDueAtMs === undefined ? "parked" : due(nextDueAtMs);
}

const URN_COLUMNS: readonly Column<UrnWork>[] = [
  { title: "URN", cell: ({ urn }) => urn },
  { title: "HANDLED", cell: ({ handled }) => number(handled), right: true },
  { title: "FAILED", cell: ({ failed }) => number(failed), right: true },
  { title: "TYPICAL", cell: ({ typicalMs }) => runTime(typicalMs), right: true },
];

export function columnsFor(results: readonly Row[]): Column<Row>[] {
  const hasTimers = results.some(({ timers = 0 }) => timers !== 0);
  const hasRates = results.some(({ perMinute }) => perMinute?.handled || perMinute?.failed);
  return [...BASE_COLUMNS, ...(hasTimers ? TIMER_COLUMNS : []), ...(hasRates ? RATE_COLUMNS : [])];
}

/** Prints the text below the table. `areNamed` is true if the user named the queues. */
export function printDetails(out: Output, results: readonly Row[], areNamed: boolean): void {
  for (const row of results) {
    printCures(out, row, areNamed);
    if (row.isParentNext) out.line(`${row.queue}: the next timer is ${WAITING_PARENT}.`);
    if (isExplained(row)) printKeys(out, row);
  }
  if (areNamed) results.forEach((row) => printUrns(out, row));
  for (const limitation of new Set(results.flatMap((result) => result.limitation ?? []))) {
    out.note(`Counts are not exact with --watch: ${limitation}.`);
  }
}

/** Returns true if the status has a suggested fix (`cure`), or is a wait for a limit. */
function isExplained({ status }: Row): boolean {
  return status.cure !== undefined || status.planned === true;
}

/** Prints the statuses that need an explanation, each with its cure. */
function printCures(out: Output, row: Row, isNamed: boolean): void {
  if (!isExplained(row)) return;
  const { queue, status, further } = row;
  for (const problem of [status, ...further]) {
    out.line(`${queue}: `, ...formatStatus(problem));
    if (!problem.cure) continue;
    // For a named queue, this output already has the details that the cure refers to.
    const cure = isNamed
      ? problem.cure.replace(`Run 'bq stats ${queue}' to see`, "See below for")
      : problem.cure;
    out.line({ text: "  cure   ", style: "cyan" }, cure);
  }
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

/** Warns of a companion that failed, and of queues that do not exist. */
export function printWarnings(
  session: Session,
  bq: BabelQueue,
  results: readonly QueueWithStatus[],
): void {
  const { out } = session;
  const companionError = bq.health().companion?.error ?? results[0]?.timersError;
  if (companionError) warnOfUnreadableTimers(session, companionError);
  if (results.length === 0) {
    const caveat = companionError ? " Queues that have only timers are unknown." : "";
    out.note(`No queues were found on the broker.${caveat}`);
  }
  for (const { queue } of results.filter(({ missing }) => missing)) {
    out.problem("warning", `The queue '${queue}' does not exist. Check its name and the URL.`);
  }
}

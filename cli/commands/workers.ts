/**
 * The command `workers`, which lists each queue's workers and their running handlers.
 *
 * Workers report to the _companion_, a store alongside the broker. A worker is _silent_ if it has
 * recently stopped reporting. The broker is needed only for message counts and queue statuses.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import type { Pause, RunningMessage } from "@bq/core/companion";
import {
  type FoundWorker,
  type QueueStatus,
  type QueueWithStatus,
  type QueueWork,
  statuses,
  workers,
} from "@bq/core/operations";
import { messageOf, systemClock, withTimeout } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import type { Column, Output, Part } from "../terminal/output.ts";
import { isProblem } from "../text/problems.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { type BusyKey, capText, KEYS_NOTE, keyState, limitedKeysText } from "../text/keys.ts";
import { age, limitText, number, permitsText, statusReason, workerState } from "../text/words.ts";
import { chartLines } from "../terminal/work_chart.ts";

const WORKER_COLUMNS: readonly Column<FoundWorker & { readonly isSilent?: boolean }>[] = [
  { title: "WORKER", cell: ({ name, group }) => group ? `${name} (${group})` : name },
  {
    title: "STATE",
    cell: (worker) => worker.isSilent ? `silent for ${age(worker.seenAtMs)}` : workerState(worker),
  },
  { title: "UP", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "RUNNING", cell: (row) => `${row.runningCount}/${row.concurrency}`, right: true },
  { title: "HANDLED", cell: ({ handled }) => number(handled), right: true },
  { title: "FAILED", cell: ({ failed }) => number(failed), right: true },
];

/** Shown only for a queue whose workers have `concurrency.shared`. */
const PERMITS_COLUMN: Column<FoundWorker> = { title: "PERMITS", cell: permitsText };

const KEY_COLUMNS: readonly Column<BusyKey>[] = [
  { title: "KEY", cell: ({ key }) => key },
  { title: "STATE", cell: keyState },
  { title: "CAP", cell: capText },
  { title: "RUNNING", cell: ({ running }) => number(running), right: true },
  {
    title: "WAITING",
    cell: ({ waiting, isLowerBound }) => `${isLowerBound ? "≥ " : ""}${number(waiting)}`,
    right: true,
  },
];

const RUNNING_COLUMNS: readonly Column<RunningMessage & { readonly name: string }>[] = [
  { title: "RUNNING ID", cell: ({ messageId }) => messageId || "-", whole: true },
  { title: "URN", cell: ({ urn }) => urn },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "WORKER", cell: ({ name }) => name },
];

/** On a terminal, each queue shows at most this many running messages, longest-running first. */
const MAX_RUNNING_ROWS = 10;

/** Maximum wait for the broker, which may be down even though the companion is up. */
const CONNECT_TIMEOUT_MS = 3_000;

export function addWorkers(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("workers")
    .description(
      "list the workers of each queue, their running handlers, and the last day's counts",
    )
    .argument("[queues...]", "default: all queues with a worker, a pause, a timer or messages")
    .addHelpText("after", examples("bq workers", "bq workers orders --json"))
    .action(async (namedQueues) => {
      const bq = await session.companionClient("list workers");
      const requested = namedQueues.length > 0 ? namedQueues : undefined;
      // By default, show the queues that the companion knows, plus those that have messages.
      // This first query only gets names, so it requests no history (`lastMinutes: 0`).
      const knownQueues = (await workers(bq, { queues: requested, lastMinutes: 0, signal })).queues
        .map(({ queue }) => queue);
      const statusRows = await tryReadStatuses(session, bq, namedQueues, knownQueues);
      const activeRows = statusRows.filter(({ ready, inFlight, error }) =>
        error || ready + inFlight > 0
      );
      const queues = requested ?? [...knownQueues, ...activeRows.map(({ queue }) => queue)].sort();
      const report = await workers(bq, { queues, signal });
      if (report.pauseOfAll) out.note(`All queues are ${describePause(report.pauseOfAll)}.`);
      report.queues.forEach((work, index) => {
        const status = statusRows.find(({ queue }) => queue === work.queue)?.status;
        if (out.json) return out.jsonLine({ ...work, status });
        if (index > 0) out.line();
        printQueue(out, work, status, session.io.stdout.isTTY ? MAX_RUNNING_ROWS : Infinity);
      });
      if (report.queues.some((work) => work.workers.length > 0)) return;
      out.note(
        withCompanionHint(
          session,
          "No workers are reporting to this companion store. " +
            "Workers without the 'companion' option are not listed.",
        ),
      );
    });
}

/** Reads the queues' statuses. A failure only warns, so that the workers can still be listed. */
async function tryReadStatuses(
  session: Session,
  bq: BabelQueue,
  namedQueues: readonly string[],
  knownQueues: readonly string[],
): Promise<readonly QueueWithStatus[]> {
  const { signal } = session.io;
  const { queues } = await session.queues(namedQueues);
  const usesBrokerList = queues === undefined && bq.transport.queues !== undefined;
  try {
    await withTimeout(CONNECT_TIMEOUT_MS, systemClock, signal, (signal) => bq.connect({ signal }));
    const names = usesBrokerList ? undefined : [...knownQueues, ...queues ?? []];
    return await statuses(bq, { queues: names, cheap: true, signal });
  } catch (error) {
    signal.throwIfAborted();
    session.out.problem("warning", `The status of the queues is unknown. ${messageOf(error)}`);
    return [];
  }
}

/** Formats a queue's status as two parts: its label, highlighted for a problem, and its reason. */
export function formatStatus(status: QueueStatus): [Part, Part] {
  const { label } = status;
  return [
    isProblem(status) ? { text: label, style: "yellow" } : label,
    `. ${statusReason(status)}`,
  ];
}

/** Describes a pause, such as `paused for 3m: deploy`. */
export function describePause({ sinceMs, reason }: Pause): string {
  return `paused for ${age(sinceMs)}${reason ? `: ${reason}` : ""}`;
}

/** Prints a queue's busiest keys, and those that are over a rate limit. */
export function printKeys(
  out: Output,
  { keys, limitedKeys }: Pick<QueueWork, "keys" | "limitedKeys">,
): void {
  if (limitedKeys) out.line(limitedKeysText(limitedKeys.map((key) => out.redact(key))));
  if (keys === undefined) return;
  out.table(KEY_COLUMNS, keys.map((load) => ({ ...load, key: out.redact(load.key) })));
  out.line({ text: KEYS_NOTE, style: "dim" });
}

function printQueue(
  out: Output,
  work: QueueWork,
  status: QueueStatus | undefined,
  maxRunningRows: number,
): void {
  const { queue, pause, workers, silent = [], minutes } = work;
  const fallback = pause ? describePause(pause) : "unknown";
  out.line({ text: queue, style: "bold" }, "  ", ...status ? formatStatus(status) : [fallback]);
  const rows = [...workers, ...silent.map((row) => ({ ...row, isSilent: true }))];
  const hasPermits = rows.some(({ shared }) => shared);
  out.table(hasPermits ? [...WORKER_COLUMNS, PERMITS_COLUMN] : WORKER_COLUMNS, rows);
  for (const worker of status?.label === "limited" ? [] : workers) {
    const limit = limitText(worker);
    if (limit) out.line(`${worker.name} is ${limit}.`);
  }
  printKeys(out, work);
  const running = workers.flatMap(({ name, running }) => running.map((run) => ({ ...run, name })))
    .sort((a, b) => a.sinceMs - b.sinceMs).slice(0, maxRunningRows);
  out.table(RUNNING_COLUMNS, running);
  const omitted = workers.reduce((sum, worker) => sum + worker.runningCount, -running.length);
  if (omitted > 0) {
    out.line({ text: `and ${number(omitted)} more that started later`, style: "dim" });
  }
  for (const parts of chartLines(minutes, Date.now())) out.line(...parts);
}

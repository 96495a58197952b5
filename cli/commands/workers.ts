/**
 * The command `workers`.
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
import { age, number, statusReason, workerState } from "../text/words.ts";
import { chartLines } from "../terminal/work_chart.ts";

const WORKERS: readonly Column<FoundWorker & { readonly isSilent?: boolean }>[] = [
  { title: "WORKER", cell: ({ name, group }) => group ? `${name} (${group})` : name },
  {
    title: "STATE",
    cell: (one) => one.isSilent ? `silent for ${age(one.seenAtMs)}` : workerState(one),
  },
  { title: "UP", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "RUNNING", cell: (one) => `${one.runningCount}/${one.concurrency}`, right: true },
  { title: "HANDLED", cell: ({ handled }) => number(handled), right: true },
  { title: "FAILED", cell: ({ failed }) => number(failed), right: true },
];

const RUNNING: readonly Column<RunningMessage & { readonly name: string }>[] = [
  { title: "RUNNING ID", cell: ({ messageId }) => messageId || "-", whole: true },
  { title: "URN", cell: ({ urn }) => urn },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "WORKER", cell: ({ name }) => name },
];

/** The running messages of a queue that a terminal gets: those that have run for the longest time. */
const MAX_RUNNING = 10;

/** Maximum wait for a broker that may be down while the companion answers, in milliseconds. */
const CONNECT_TIMEOUT_MS = 3_000;

/** Adds the command. */
export function addWorkers(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("workers")
    .description(
      "list the workers of each queue, their running handlers, and the last day's counts",
    )
    .argument("[queues...]", "default: those with a worker, a pause, a timer or messages")
    .addHelpText("after", examples("bq workers", "bq workers orders --json"))
    .action(async (named) => {
      const bq = await session.companionClient("list workers");
      const given = named.length > 0 ? named : undefined;
      const known = (await workers(bq, { queues: given, lastMinutes: 0, signal })).queues
        .map(({ queue }) => queue);
      const rows = await statusesOf(session, bq, named, known);
      const active = rows.filter(({ ready, inFlight }) => ready + inFlight > 0);
      const queues = given ?? [...known, ...active.map(({ queue }) => queue)].sort();
      const found = await workers(bq, { queues, signal });
      if (found.pauseOfAll) out.note(`All queues are ${pauseText(found.pauseOfAll)}.`);
      found.queues.forEach((work, at) => {
        const status = rows.find(({ queue }) => queue === work.queue)?.status;
        if (out.json) return out.value({ ...work, status });
        if (at > 0) out.line();
        printWork(out, work, status, session.io.stdout.isTTY ? MAX_RUNNING : Infinity);
      });
      if (found.queues.some((work) => work.workers.length > 0)) return;
      out.note(
        withCompanionHint(
          session,
          "No worker reports to this companion. Workers without the option 'companion' are not listed.",
        ),
      );
    });
}

/** Without the broker there is no status, and the workers are listed all the same. */
async function statusesOf(
  session: Session,
  bq: BabelQueue,
  named: readonly string[],
  known: readonly string[],
): Promise<readonly QueueWithStatus[]> {
  const { signal } = session.io;
  const { queues } = await session.queues(named);
  const lists = queues === undefined && bq.transport.queues !== undefined;
  try {
    await withTimeout(CONNECT_TIMEOUT_MS, systemClock, signal, (signal) => bq.connect({ signal }));
    const names = lists ? undefined : [...known, ...queues ?? []];
    return await statuses(bq, { queues: names, cheap: true, signal });
  } catch (error) {
    signal.throwIfAborted();
    session.out.problem("warning", `The status of the queues is unknown. ${messageOf(error)}`);
    return [];
  }
}

/** The label of a status, and its reason. */
export function statusParts(status: QueueStatus): [Part, Part] {
  const { label } = status;
  return [
    isProblem(status) ? { text: label, style: "yellow" } : label,
    `. ${statusReason(status)}`,
  ];
}

/** `paused for 3m: deploy`. */
export function pauseText({ sinceMs, reason }: Pause): string {
  return `paused for ${age(sinceMs)}${reason ? `: ${reason}` : ""}`;
}

function printWork(
  out: Output,
  work: QueueWork,
  status: QueueStatus | undefined,
  max: number,
): void {
  const { queue, pause, workers, silent = [], minutes } = work;
  const unknown = pause ? pauseText(pause) : "unknown";
  out.line({ text: queue, style: "bold" }, "  ", ...status ? statusParts(status) : [unknown]);
  out.table(WORKERS, [...workers, ...silent.map((one) => ({ ...one, isSilent: true }))]);
  const running = workers.flatMap(({ name, running }) => running.map((one) => ({ ...one, name })))
    .sort((a, b) => a.sinceMs - b.sinceMs).slice(0, max);
  out.table(RUNNING, running);
  const more = workers.reduce((sum, one) => sum + one.runningCount, -running.length);
  if (more > 0) out.line({ text: `and ${number(more)} that started later`, style: "dim" });
  for (const parts of chartLines(minutes, Date.now())) out.line(...parts);
}

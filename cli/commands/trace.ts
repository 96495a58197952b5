/**
 * The command `trace`, which says where a message is.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import {
  findMessages,
  type FindOptions,
  type FindResult,
  type FoundHandler,
  type FoundJob,
  lookCost,
} from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { revealOf } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { agrees, canAsk, wholeQueueNotice } from "../steps/consent.ts";
import { EXIT } from "../terminal/exit.ts";
import { jobProgress } from "../text/job_words.ts";
import { COLUMNS, printList } from "../terminal/messages.ts";
import type { Column } from "../terminal/output.ts";
import { withProgress } from "../steps/progress.ts";
import { gapLines, NOT_FOUND, searchedLines } from "../text/search_words.ts";
import { receiveOption, revealOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/whereabouts.ts";
import { age, number } from "../text/words.ts";

const RUNNING: readonly Column<FoundHandler>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "ID", cell: ({ messageId }) => messageId, whole: true },
  { title: "URN", cell: ({ urn }) => urn },
  { title: "RUNNING IN", cell: ({ worker }) => worker },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
];

const JOBS: readonly Column<FoundJob>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue ?? "" },
  { title: "JOB", cell: ({ id }) => id, whole: true },
  { title: "STATE", cell: ({ state }) => state, whole: true },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
  { title: "UPDATED", cell: ({ updatedAtMs }) => age(updatedAtMs), right: true },
  { title: "PROGRESS", cell: (job) => jobProgress(job) ?? "" },
  { title: "ERROR", cell: ({ error }) => error?.message ?? "" },
];

/** Adds the command. */
export function addTrace(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("trace")
    .description("find a message or a trace in queues, timers, running handlers and dead letters")
    .argument("<trace-id>", "a trace id or a message id")
    .argument("[queues...]", "default: those of the config, or all that the broker lists")
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText("after", examples("bq trace 7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b orders mail"))
    .action(async (id, named, options) => {
      const reveal = await revealOf(session, options.reveal);
      session.guessCompanion();
      const bq = await session.client();
      const { queues } = await session.queues(named);
      const receive = await mayReceive(session, bq, options.receive);
      const result = await withProgress(session, (show) => {
        const onProgress = (examined: number): void => show(examined);
        const onWholeQueue = wholeQueueNotice(session);
        return findMessages(bq, id, { queues, receive, signal, onProgress, onWholeQueue });
      });
      await printList(out, COLUMNS.trace, result.messages, reveal);
      out.table(
        RUNNING,
        result.running.map((one) => ({ ...one, id: one.messageId, state: "running" })),
      );
      const { jobs = [] } = result;
      out.table(JOBS, jobs);
      const isEmpty = result.messages.length + result.running.length + jobs.length === 0;
      if (isEmpty) {
        out.note(NOT_FOUND);
        for (const line of searchedLines(result)) out.note(`Searched ${line}`);
      }
      reportGaps(session, result);
      if (isEmpty) await explainEmpty(session, bq, queues ?? []);
    });
}

/** A live queue is received only with `--receive`. For the dead letters, a yes is enough. */
async function mayReceive(
  session: Session,
  bq: BabelQueue,
  agreed: boolean | undefined,
): Promise<FindOptions["receive"]> {
  const cost = lookCost(bq);
  if (cost === undefined) return false;
  session.out.note({ text: cost, style: "yellow" });
  if (agreed) return true;
  return canAsk(session) && await agrees(session, "Browse the dead letters?") && "deadLetters";
}

function reportGaps(session: Session, result: FindResult): void {
  const { out } = session;
  for (const line of gapLines(result)) {
    out.note({ text: out.redact(`Not searched: ${line}`), style: "yellow" });
  }
  const reasons = new Set(result.gaps.map(({ reason }) => reason));
  if (reasons.has("noCompanion")) out.note("If the workers have a companion, pass --companion.");
  if (reasons.has("needsReceive")) out.note("Pass --receive to search those queues too.");
  // A companion that nobody has asked for does not change the exit code.
  const isDown = reasons.has("companionDown") && !session.guessesCompanion;
  if (isDown || reasons.has("needsReceive") || reasons.has("held")) session.exitCode = EXIT.partly;
}

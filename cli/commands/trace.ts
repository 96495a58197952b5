/**
 * The command `trace`, which finds a message, or all messages of a trace. It searches queues and
 * dead letters, and also the _companion_, the store that records delayed messages, running handlers
 * and jobs. Any place that could not be searched is reported as a _gap_.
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
import { createRevealer } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { agrees, canAsk, wholeQueueNotice } from "../steps/consent.ts";
import { EXIT } from "../terminal/exit.ts";
import { jobProgress } from "../text/job_words.ts";
import { COLUMNS, printList } from "../terminal/messages.ts";
import type { Column } from "../terminal/output.ts";
import { withProgress } from "../steps/progress.ts";
import { gapLines, noMatchWords, searchedLines, spellingsOf } from "../text/search_words.ts";
import { receiveOption, revealOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/broker_location.ts";
import { age, number } from "../text/words.ts";

const RUNNING_COLUMNS: readonly Column<FoundHandler>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "ID", cell: ({ messageId }) => messageId, whole: true },
  { title: "URN", cell: ({ urn }) => urn },
  { title: "RUNNING IN", cell: ({ worker }) => worker },
  { title: "FOR", cell: ({ sinceMs }) => age(sinceMs), right: true },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
];

const JOB_COLUMNS: readonly Column<FoundJob>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue ?? "" },
  { title: "JOB", cell: ({ id }) => id, whole: true },
  { title: "STATE", cell: ({ state }) => state, whole: true },
  { title: "ATTEMPT", cell: ({ attempt }) => number(attempt), right: true },
  { title: "UPDATED", cell: ({ updatedAtMs }) => age(updatedAtMs), right: true },
  { title: "PROGRESS", cell: (job) => jobProgress(job) ?? "" },
  { title: "ERROR", cell: ({ error }) => error?.message ?? "", redacted: true },
];

export function addTrace(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("trace")
    .description("find a message or a trace in queues, timers, running handlers and dead letters")
    .argument("<trace-id>", "a trace id or a message id")
    .argument("[queues...]", "default: the config's queues, or all that the broker lists")
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText("after", examples("bq trace 7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b orders mail"))
    .action(async (id, namedQueues, options) => {
      const reveal = await createRevealer(session, options.reveal);
      session.guessCompanion();
      const bq = await session.client();
      const { queues } = await session.queues(namedQueues);
      const receive = await chooseReceiveScope(session, bq, options.receive);
      const result = await withProgress(session, (showProgress) => {
        const onProgress = (examined: number): void => showProgress(examined);
        const onWholeQueue = wholeQueueNotice(session);
        return findMessages(bq, spellingsOf(id), {
          queues,
          receive,
          signal,
          onProgress,
          onWholeQueue,
        });
      });
      await printList(out, COLUMNS.trace, result.messages, reveal);
      // The added `id` and `state` have no column. They are for `--json`, which prints whole rows.
      out.table(
        RUNNING_COLUMNS,
        result.running.map((handler) => ({ ...handler, id: handler.messageId, state: "running" })),
      );
      const { jobs = [] } = result;
      out.table(JOB_COLUMNS, jobs);
      const isEmpty = result.messages.length + result.running.length + jobs.length === 0;
      if (isEmpty) {
        out.note(noMatchWords(id, result).text);
        for (const line of searchedLines(result)) out.note(`Searched ${line}`);
      }
      reportGaps(session, result);
      if (isEmpty) await explainEmpty(session, bq, queues ?? []);
    });
}

/**
 * Decides which queues may be searched on a broker that can only browse by receiving, which has
 * side effects. `--receive` allows all queues. Without it, the user is asked if there is a
 * terminal, and a yes allows only the dead-letter queues. Returns false if the user does not agree,
 * and on other brokers, where no receiving is needed.
 */
async function chooseReceiveScope(
  session: Session,
  bq: BabelQueue,
  hasReceiveFlag: boolean | undefined,
): Promise<FindOptions["receive"]> {
  const sideEffects = lookCost(bq);
  if (sideEffects === undefined) return false;
  session.out.note({ text: sideEffects, style: "yellow" });
  if (hasReceiveFlag) return true;
  return canAsk(session) && await agrees(session, "Browse the dead letters?") && "deadLetters";
}

function reportGaps(session: Session, result: FindResult): void {
  const { out } = session;
  for (const line of gapLines(result)) {
    out.note({ text: out.redact(`Not searched: ${line}`), style: "yellow" });
  }
  const reasons = new Set(result.gaps.map(({ reason }) => reason));
  if (reasons.has("noCompanion")) {
    out.note("If the workers use a companion store, pass --companion to search it too.");
  }
  if (reasons.has("needsReceive")) out.note("Pass --receive to search those queues too.");
  // An unreachable companion changes the exit code only if the user configured it. The reason
  // "held" means that a worker or another operator holds some of the messages.
  const isDown = reasons.has("companionDown") && !session.guessesCompanion;
  if (isDown || reasons.has("needsReceive") || reasons.has("held")) session.exitCode = EXIT.partly;
}

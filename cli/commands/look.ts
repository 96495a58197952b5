/**
 * The commands that look at work queues: `stats`, `peek` and `trace`.
 *
 * @module
 */

import { type QueueStats, search, stats, trace } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { revealOf } from "../application.ts";
import { examples } from "../arguments.ts";
import { mayLook } from "../consent.ts";
import { EXIT, exitCodeOf } from "../exit.ts";
import { COLUMNS, printList } from "../messages.ts";
import type { Column } from "../output.ts";
import { maxOption, receiveOption, revealOption, selectionOf, whereOption } from "../selection.ts";
import type { Session } from "../session.ts";
import { counted, duration, number } from "../words.ts";

const STATS: readonly Column<Omit<QueueStats, "error">>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "READY", cell: ({ ready }) => number(ready), right: true },
  { title: "DELAYED", cell: ({ delayed }) => number(delayed), right: true },
  { title: "IN FLIGHT", cell: ({ inFlight }) => number(inFlight), right: true },
  { title: "OLDEST", cell: ({ oldestAgeMs }) => duration(oldestAgeMs), right: true },
  {
    title: "DEAD",
    cell: ({ deadLetters: dead }) => dead ? { text: number(dead), style: "red" } : number(dead),
    right: true,
  },
  { title: "DEAD-LETTER QUEUE", cell: ({ deadLetterQueue }) => deadLetterQueue },
];

const PEEK_MAX = 20;

/** Adds the commands. */
export function addLook(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

  program.command("stats")
    .description("count the messages and dead letters of queues")
    .argument("[queues...]", "default: those of the config, or all that the broker lists")
    .addHelpText("after", examples("bq stats", "bq stats orders mail --json"))
    .action(async (named) => {
      const all = await stats(await session.client(), { ...await session.queues(named), signal });
      const rows = all.map((one) => ({
        ...one,
        error: one.error && out.redact(one.error.message),
      }));
      out.table(STATS, rows);
      if (all.length === 0) out.note("The broker lists no queue.");
      const errors = all.flatMap(({ error }) => error ?? []);
      for (const { message } of errors) out.problem("error", message);
      if (errors.length === 0) return;
      session.exitCode = errors.length < all.length ? EXIT.partly : exitCodeOf(errors[0]);
    });

  program.command("peek")
    .description("list messages of a queue, and leave them there")
    .argument("<queue>")
    .addOption(whereOption())
    .addOption(maxOption(`at most so many (default: ${PEEK_MAX})`))
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText("after", examples("bq peek orders", "bq peek orders --where 'data.shop:7' --json"))
    .action(async (queue, options) => {
      const reveal = await revealOf(session, options.reveal);
      const bq = await session.client();
      const look = await mayLook(session, bq, options.receive);
      const found = search(bq, queue, { max: PEEK_MAX, ...selectionOf(options), ...look });
      const total = await printList(out, COLUMNS.peek, found, reveal);
      if (total === 0) out.note(`No message in '${queue}'${options.where ? " matches" : ""}.`);
      if (total === PEEK_MAX && !options.max) {
        out.note(`The first ${counted(total)}; --max shows more.`);
      }
    });

  program.command("trace")
    .description("find the messages of one trace in queues and their dead-letter queues")
    .argument("<trace-id>")
    .argument("[queues...]", "default: those of the config, or all that the broker lists")
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText("after", examples("bq trace 7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b orders mail"))
    .action(async (traceId, named, options) => {
      const reveal = await revealOf(session, options.reveal);
      const bq = await session.client();
      const look = await mayLook(session, bq, options.receive);
      const found = await trace(bq, traceId, { ...await session.queues(named), ...look });
      await printList(out, COLUMNS.trace, found, reveal);
      if (found.length === 0) out.note("No queue holds a message of this trace.");
    });
}

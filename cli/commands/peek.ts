/**
 * The command `peek`, which lists a queue's messages without consuming them.
 *
 * It includes _timers_: delayed messages that wait in the _companion_, a store alongside the
 * broker. A timer is _parked_ if it was set aside because it cannot be published. If no companion
 * is configured, `guessCompanion` tries the broker's own server, provided that it can host one.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { hasCompanion, search, searchTimers, stats } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { createRevealer } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { confirmBrowse } from "../steps/consent.ts";
import { codeOf } from "../terminal/exit.ts";
import { COLUMNS, printList } from "../terminal/messages.ts";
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
import { unlistedText } from "../text/counts.ts";
import { counted, due } from "../text/words.ts";
import { warnOfUnreadableTimers } from "../steps/unreadable_timers.ts";

const DEFAULT_PEEK_MAX = 20;

export function addPeek(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal } } = session;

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
      let total = 0;
      let noun = options.timers ? "timers" : "messages";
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
        if (noun === "messages" && !options.where) await noteUnlisted(session, bq, queue);
        if (!options.timers) await explainEmpty(session, bq, [queue]);
      }
      if (total === DEFAULT_PEEK_MAX && !options.max) {
        out.note(`Showing the first ${counted(total)}. Use --max to see more.`);
      }
    });
}

/** Mentions the messages that browsing cannot show, so that the queue does not pass for empty. */
async function noteUnlisted({ out, io }: Session, bq: BabelQueue, queue: string): Promise<void> {
  const [row] = await stats(bq, { queues: [queue], signal: io.signal });
  const text = unlistedText(row!);
  if (text) out.note({ text, style: "yellow" });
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

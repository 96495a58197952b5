/**
 * The read-only commands for dead letters: `dlq groups`, `dlq ls` and `dlq show`.
 *
 * Some brokers can only browse by receiving and requeuing messages. On those, `confirmBrowse` gets the
 * user's consent first. It returns the options for browsing, or throws. `createRevealer` returns a
 * function that masks encrypted fields for display, or decrypts them if `--reveal` is set.
 *
 * @module
 */

import { type Group, groups, search } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { createRevealer } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { confirmBrowse } from "../steps/consent.ts";
import { COLUMNS, printList, printMessage, toPrintable } from "../terminal/messages.ts";
import type { Column } from "../terminal/output.ts";
import { withProgress } from "../steps/progress.ts";
import {
  idArgument,
  maxOption,
  receiveOption,
  revealOption,
  selectionOf,
  whereOption,
} from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/broker_location.ts";
import { shellFilter, shellWord } from "../text/shell.ts";
import { age, counted, number } from "../text/words.ts";

const GROUP_COLUMNS: readonly Column<Group>[] = [
  { title: "COUNT", cell: ({ count }) => number(count), right: true },
  { title: "URN", cell: ({ urn }) => urn || "-" },
  { title: "REASON", cell: ({ reason }) => reason || "-" },
  { title: "FIRST", cell: ({ firstAtMs }) => age(firstAtMs), right: true },
  { title: "LAST", cell: ({ lastAtMs }) => age(lastAtMs), right: true },
  { title: "ERROR", cell: ({ error }) => error || "-", redacted: true },
];

/**
 * Prints each group's "Caused by" errors to standard error. They do not go in the table, because a
 * terminal truncates the last column, and scripts count the table's rows.
 */
function printCauses(out: Session["out"], errorGroups: readonly Group[]): void {
  for (const { urn, error, causes } of errorGroups) {
    if (causes === undefined) continue;
    out.note(`Causes of '${out.redactStored(error)}' in ${urn}:`);
    for (const cause of causes) {
      out.note(`${number(cause.count).padStart(5)}  ${out.redactStored(cause.error)}`);
    }
  }
}

/** The default of `--max` for a table on a terminal. Piped and JSON output have no limit. */
export const MAX_TTY_ROWS = 50;

/** Registers `groups`, `ls` and `show` under `dlq`. */
export function addDlqRead(dlq: CommandUnknownOpts, session: Session): void {
  const { out, io, name } = session;
  const defaultMax = (): number | undefined =>
    io.stdout.isTTY && !out.json ? MAX_TTY_ROWS : undefined;
  const reportNoMessages = async (queue: string, filter: unknown): Promise<void> => {
    const suffix = filter ? " match the filter" : "";
    out.note(`No messages in '${queue}'${suffix}. Run '${name} stats' to list dead-letter queues.`);
    await explainEmpty(session, await session.client(), [queue]);
  };

  dlq.command("groups")
    .description("count dead letters by URN, reason and error")
    .argument("<queue>", "the dead-letter queue")
    .addOption(whereOption())
    .addOption(
      maxOption(`the maximum number of groups (default: ${MAX_TTY_ROWS} on a terminal, else all)`),
    )
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples("bq dlq groups orders.dlq", "bq dlq groups orders.dlq -w 'age<1h'"),
    )
    .action(async (queue, { where, max = defaultMax(), ...options }) => {
      const reveal = await createRevealer(session, options.reveal);
      const bq = await session.client();
      const browse = {
        ...selectionOf({ where }),
        ...await confirmBrowse(session, bq, options.receive),
      };
      const result = await withProgress(
        session,
        (showProgress) => groups(bq, queue, { ...browse, onProgress: showProgress }),
      );
      const largest = result.groups.slice(0, max);
      if (largest[0] === undefined) return await reportNoMessages(queue, where);
      if (result.ungrouped > 0) {
        out.note(
          `Too many groups: ${counted(result.ungrouped)} with rarer causes could not be grouped.`,
        );
      }
      if (out.json) {
        for (const row of largest) {
          const sample = await toPrintable(out, row.sample, reveal);
          out.jsonLine({ ...row, sample });
        }
        return;
      }
      out.table(GROUP_COLUMNS, largest);
      printCauses(out, largest);
      const shownSuffix = largest.length < result.groups.length
        ? `; ${number(largest.length)} shown`
        : "";
      const summary = `${counted(result.matched)} in ${
        counted(result.groups.length, "group")
      }${shownSuffix}.`;
      // Suggest a command that lists the largest group.
      out.note(`${summary} To list the largest group:`);
      const filter = shellFilter(largest[0].filter);
      out.note({ text: `  ${name} dlq ls ${shellWord(queue)} --where ${filter}`, style: "cyan" });
    });

  dlq.command("ls")
    .description("list dead letters")
    .argument("<queue>", "the dead-letter queue")
    .addOption(whereOption())
    .addOption(
      maxOption(`the maximum number to list (default: ${MAX_TTY_ROWS} on a terminal, else all)`),
    )
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples("bq dlq ls orders.dlq -w 'error~timeout'", "bq dlq ls orders.dlq --json | jq .data"),
    )
    .action(async (queue, options) => {
      const { where, max = defaultMax() } = options;
      const reveal = await createRevealer(session, options.reveal);
      const bq = await session.client();
      const browse = await confirmBrowse(session, bq, options.receive);
      const messages = search(bq, queue, { ...selectionOf({ where, max }), ...browse });
      const total = await printList(out, COLUMNS.dead, messages, reveal);
      if (total === 0) await reportNoMessages(queue, where);
      if (total === max && !options.max) {
        out.note(`Showing the first ${counted(total)}. Use --max to see more.`);
      }
    });

  dlq.command("show")
    .description("show one dead letter in full: the one with the given id, or the first match")
    .argument("<queue>", "the dead-letter queue")
    .addArgument(idArgument())
    .option("--full", "do not truncate long data and errors on a terminal")
    .addOption(whereOption())
    .addOption(revealOption())
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples(
        "bq dlq show orders.dlq 7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b --reveal",
        "bq dlq show orders.dlq --where 'error~timeout'",
      ),
    )
    .action(async (queue, id, options) => {
      const selection = selectionOf({ ...options, max: 1 }, id);
      const reveal = await createRevealer(session, options.reveal);
      const bq = await session.client();
      const browse = await confirmBrowse(session, bq, options.receive);
      const [message] = await Array.fromAsync(search(bq, queue, { ...selection, ...browse }));
      if (message === undefined) {
        await explainEmpty(session, bq, [queue]);
        throw new Error(
          `Cannot show a message: '${queue}' has no ${selection.where && "matching "}messages`,
        );
      }
      await printMessage(out, message, reveal, options.full ?? !io.stdout.isTTY);
    });
}

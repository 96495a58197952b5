/**
 * The commands `timers list`, `drop`, `now`, `export` and `run`.
 *
 * A _timer_ is a delayed message or retry that waits in the _companion_, a store alongside the
 * broker. _Releasing_ a timer sends it to the broker. `drop` and `now` build a _plan_, a preview of
 * the change, which the helpers in `writer.ts` show, confirm and apply.
 *
 * @module
 */

import { companionAdmin } from "@bq/core/companion";
import {
  exportTimers,
  type FoundTimer,
  planDropTimers,
  planSendTimers,
  searchTimers,
} from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { withAllowedQueues } from "../inspector/limited_client.ts";
import { createRevealer } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { COLUMNS, printList } from "../terminal/messages.ts";
import type { Column } from "../terminal/output.ts";
import { maxOption, revealOption, selectionOf, whereOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { counted } from "../text/words.ts";
import { drop, dryRunOption, keepOption, rateOption, write, yesOption } from "../steps/writer.ts";
import { MAX_TTY_ROWS } from "./dlq_look.ts";
import { SCHEDULE_COLUMNS } from "./schedules.ts";
import { writeExport } from "../steps/write_export.ts";

const QUEUE: Column<{ readonly queue: string }> = { title: "QUEUE", cell: ({ queue }) => queue };

export function addTimers(program: CommandUnknownOpts, session: Session): void {
  const { out, io: { signal, stdout } } = session;
  const timers = program.command("timers")
    .description("manage timers: the delayed messages and retries that wait in the companion store")
    .addHelpText("after", examples("bq timers list", "bq timers drop --help"));

  timers.command("list")
    .alias("ls")
    .description("list timers (earliest first in each queue) and schedules")
    .argument("[queues...]", "default: all queues that have timers")
    .addOption(whereOption())
    .addOption(
      maxOption(`the maximum number to list (default: ${MAX_TTY_ROWS} on a terminal, else all)`),
    )
    .addOption(revealOption())
    .addHelpText("after", examples("bq timers list", "bq timers list mail --where 'due<1h'"))
    .action(async (namedQueues, options) => {
      const { where, max = stdout.isTTY && !out.json ? MAX_TTY_ROWS : Infinity } = options;
      const reveal = await createRevealer(session, options.reveal);
      const bq = await session.companionClient("list timers");
      const admin = await companionAdmin(bq);
      async function* matchingTimers(remaining: number): AsyncGenerator<FoundTimer> {
        for (const queue of namedQueues.length > 0 ? namedQueues : await admin.queues()) {
          for await (const timer of searchTimers(bq, queue, { where, signal })) {
            yield timer;
            remaining--;
            if (remaining === 0) return;
          }
        }
      }
      const columns = namedQueues.length === 1 ? COLUMNS.timers : [QUEUE, ...COLUMNS.timers];
      const total = await printList(out, columns, matchingTimers(max), reveal);
      if (total === 0) {
        out.note(
          withCompanionHint(session, `No timers ${where ? "match the filter" : "are waiting"}.`),
        );
      }
      if (total === max && !options.max) {
        out.note(`Showing the first ${counted(total, "timer")}. Use --max to see more.`);
      }
      // Filters apply to messages, so omit the table of schedules. A filter can still find a
      // schedule through the timer that holds its next message.
      if (where !== undefined) return;
      const schedules = (await admin.schedules()).filter(({ queue }) =>
        namedQueues.length === 0 || namedQueues.includes(queue)
      );
      if (!out.json && total > 0 && schedules.length > 0) out.line();
      // With `--json`, `schedule: true` distinguishes these lines from those of the timers.
      out.table(SCHEDULE_COLUMNS, schedules.map((schedule) => ({ schedule: true, ...schedule })));
    });

  const addChangeCommand = (name: string, description: string) =>
    timers.command(name)
      .description(description)
      .argument("<queue>", "the timers' queue")
      .argument("[id]", "the id of one timer, as shown by 'bq timers list'")
      .addOption(whereOption())
      .addOption(maxOption("the maximum number of timers"))
      .addOption(rateOption())
      .addOption(dryRunOption())
      .addOption(yesOption());

  addChangeCommand("drop", "remove timers, including retries and parked (unpublishable) timers")
    .addOption(keepOption())
    .addHelpText("after", examples("bq timers drop mail --where 'data.customer:4711'"))
    .action((queue, id, options) =>
      drop(session, options, {
        id,
        client: () => session.companionClient("drop timers"),
        plan: async (bq, keep) => {
          const limitedClient = withAllowedQueues(bq, (await session.queues()).queues);
          const dropOptions = { ...selectionOf(options, id), signal, keep };
          return await planDropTimers(limitedClient, queue, dropOptions);
        },
      })
    );

  addChangeCommand("now", "send timers to the broker before they are due")
    .addHelpText("after", examples("bq timers now mail --where 'attempts>0' --rate 50"))
    .action((queue, id, options) =>
      write(session, options, {
        id,
        // Require a companion, then connect to the broker as well.
        client: () => session.companionClient("send timers").then(() => session.client()),
        plan: (bq) => planSendTimers(bq, queue, { ...selectionOf(options, id), signal }),
      })
    );

  timers.command("export")
    .description("write timers as NDJSON, with their due times, without removing them")
    .argument("<queue>", "the timers' queue")
    .option("-o, --out <file>", "write to a new file instead of standard output")
    .addOption(whereOption())
    .addOption(maxOption("the maximum number of timers"))
    .addHelpText("after", examples("bq timers export mail --out timers.ndjson"))
    .action(async (queue, options) => {
      const bq = await session.companionClient("export timers");
      await writeExport(
        session,
        exportTimers(bq, queue, { ...selectionOf(options), signal }),
        options.out,
      );
    });

  timers.command("run")
    .description(
      "move due timers and fair queues' waiting messages from the companion store to the broker, " +
        "until Ctrl-C; needed only for queues that have no worker using this library",
    )
    .argument("[queues...]", "default: all queues that have timers")
    .addHelpText("after", examples("bq timers run", "bq timers run orders mail"))
    .action(async (namedQueues) => {
      const admin = await companionAdmin(await session.companionClient("release timers"));
      await session.client(); // Connect to the broker as well.
      // Query the companion once, so that a wrong address fails immediately. After that, an outage
      // only causes warnings, and the command keeps running.
      await admin.queues();
      session.warnsOfCompanionOutage = true;
      const queueList = namedQueues.length > 0
        ? namedQueues.map((queue) => `'${queue}'`).join(", ")
        : "all queues";
      out.note(`Releasing the due timers of ${queueList}. Press Ctrl-C to stop.`);
      const released = await admin.runTimers({
        signal,
        ...(namedQueues.length > 0 && { queues: namedQueues }),
      });
      if (out.json) out.jsonLine({ released });
      else out.line(`Released ${counted(released, "timer")}.`);
    });
}

/**
 * The commands for recurring schedules: `schedules list`, `run` and `remove`.
 *
 * Schedules are kept in the _companion_, a store alongside the broker. A _tick_ is the message that
 * a schedule publishes each time it is due.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { companionAdmin, type Schedule } from "@bq/core/companion";
import { locationOf, type Plan, planRunSchedule } from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { confirm } from "../steps/consent.ts";
import { codeOf, UsageError } from "../terminal/exit.ts";
import type { Column } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { withCompanionHint } from "../text/companion_hint.ts";
import { locationJson, locationLine } from "../steps/broker_location.ts";
import { ruleText } from "../text/schedule_rule.ts";
import { due, SCHEDULE_REMOVAL, utc } from "../text/words.ts";
import {
  checkCanAsk,
  dryRunOption,
  write,
  type WriterOptions,
  yesOption,
} from "../steps/writer.ts";

/** The columns for a schedule and its next tick. `timers list` uses them too. */
export const SCHEDULE_COLUMNS: readonly Column<Schedule>[] = [
  { title: "QUEUE", cell: ({ queue }) => queue },
  { title: "SCHEDULE", cell: ({ name }) => name, whole: true },
  { title: "URN", cell: ({ urn }) => urn },
  { title: "NEXT", cell: ({ nextAtMs }) => due(nextAtMs), right: true, whole: true },
  { title: "AT", cell: ({ nextAtMs }) => utc(nextAtMs) },
];

const DETAIL_COLUMNS: readonly Column<Schedule>[] = [
  { title: "LAST", cell: ({ lastAtMs }) => due(lastAtMs), right: true, whole: true },
  { title: "RULE", cell: ({ rule }) => rule ? ruleText(rule) : "-" },
];

export function addSchedules(program: CommandUnknownOpts, session: Session): void {
  const schedules = program.command("schedules")
    .description("list, run and remove recurring schedules")
    .addHelpText("after", examples("bq schedules list", "bq schedules run --help"));

  schedules.command("list")
    .alias("ls")
    .description("list schedules, with their rule and their last and next tick (scheduled run)")
    .argument("[queues...]", "default: all")
    .addHelpText("after", examples("bq schedules list", "bq schedules list reports"))
    .action(async (namedQueues) => {
      const admin = await companionAdmin(await session.companionClient("list schedules"));
      const rows = (await admin.schedules({ details: true }))
        .filter(({ queue }) => namedQueues.length === 0 || namedQueues.includes(queue));
      session.out.table([...SCHEDULE_COLUMNS, ...DETAIL_COLUMNS], rows);
      if (rows.length === 0) {
        session.out.note(withCompanionHint(session, "No schedule was found."));
      }
    });

  const addWriter = (name: string, description: string) =>
    schedules.command(name)
      .description(description)
      .argument("<name>", "the schedule's name, as shown by 'bq schedules list'")
      .addOption(dryRunOption())
      .addOption(yesOption())
      .addHelpText("after", examples(`bq schedules ${name} nightly-report`));

  addWriter("run", "run a schedule now (an extra tick), without changing its next run").action((
    name,
    options,
  ) =>
    write(session, options, {
      // Require a companion, then connect to the broker as well.
      client: () => session.companionClient("run a schedule").then(() => session.client()),
      plan: (bq) => planExtraTick(session, bq, name),
    })
  );

  addWriter("remove", "stop a schedule in all application instances")
    .action((name, options) => remove(session, name, options));
}

async function planExtraTick(session: Session, bq: BabelQueue, name: string): Promise<Plan> {
  try {
    return await planRunSchedule(bq, name, { signal: session.io.signal });
  } catch (cause) {
    // `invalid_option` means that the companion does not have the schedule or its next tick. If no
    // companion was configured, `bq` may have tried the wrong store, so add a hint.
    if (!session.guessesCompanion || codeOf(cause) !== "invalid_option") throw cause;
    throw new UsageError(withCompanionHint(session, messageOf(cause)), { cause });
  }
}

async function remove(session: Session, name: string, options: WriterOptions): Promise<void> {
  const { out } = session;
  const { yes, dryRun = false } = options;
  checkCanAsk(session, options);
  const bq = await session.companionClient("remove a schedule");
  const schedule = (await (await companionAdmin(bq)).schedules()).find((row) => row.name === name);
  if (!schedule) {
    throw new UsageError(
      withCompanionHint(session, `Cannot remove '${name}': there is no such schedule`),
    );
  }
  const location = locationOf(bq);
  // In a dry run the plan is the result, so it goes to stdout, unless `--json` reserves stdout.
  const print = dryRun && !out.json ? out.line.bind(out) : out.note.bind(out);
  print({
    text: `Plan: remove the schedule '${name}' from queue '${schedule.queue}'`,
    style: "bold",
  });
  print(...locationLine(session, location));
  if (session.companionAddress) print(`  in the companion ${out.redact(session.companionAddress)}`);
  print(`  ${SCHEDULE_REMOVAL}`);
  if (!yes && !dryRun) await confirm(session, "Remove the schedule?");
  session.io.signal.throwIfAborted();
  const removed = !dryRun && await bq.unschedule(name);
  if (out.json) out.jsonLine({ ...schedule, ...locationJson(session, location), dryRun, removed });
  else if (dryRun) out.note("Dry run: nothing was changed.");
  else out.line(removed ? `Removed '${name}'.` : `Schedule '${name}' had already been removed.`);
}

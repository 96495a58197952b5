/**
 * The command `stats`, which counts the messages of queues. `stats_output.ts` prints the counts.
 *
 * It includes _timers_: delayed messages that wait in the _companion_, a store alongside the
 * broker. If no companion is configured, `guessCompanion` tries the broker's own server, provided
 * that it can host one.
 *
 * @module
 */

import { statuses, withParentNoted } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples, positive } from "../terminal/arguments.ts";
import { EXIT, exitCodeOf, UsageError } from "../terminal/exit.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/broker_location.ts";
import { isCountComplete } from "../text/counts.ts";
import { type Snapshot, watchStats } from "./stats_watch.ts";
import { columnsFor, printDetails, printWarnings, type Row } from "./stats_output.ts";

const WATCH_SECONDS = 2;

export function addStats(program: CommandUnknownOpts, session: Session): void {
  program.command("stats")
    .alias("status")
    .description("show the status of queues, and count their messages, timers and dead letters")
    .argument(
      "[queues...]",
      "the queues to show in detail, with URNs and last errors (default: a summary of the " +
        "config's queues, or of all that the broker lists)",
    )
    .option("--watch", "refresh continuously, with rates and the time until a queue is empty")
    .option(
      "--every <seconds>",
      `the refresh interval of --watch (default: ${WATCH_SECONDS})`,
      positive,
    )
    .addHelpText("after", examples("bq stats", "bq stats orders mail --json", "bq stats --watch"))
    .action(async (namedQueues, { watch, every }) => {
      if (every !== undefined && !watch) throw new UsageError("Cannot use --every without --watch");
      session.guessCompanion();
      const countOnce = (): Promise<StatsSnapshot> =>
        countQueues(session, namedQueues, watch ?? false);
      if (watch) return await watchStats(session, (every ?? WATCH_SECONDS) * 1_000, countOnce);
      const { rows, errors, print } = await countOnce();
      print(rows, []);
      if (errors.length === 0) return await explainEmptyStats(session, namedQueues, rows);
      session.exitCode = errors.length < rows.length ? EXIT.partly : exitCodeOf(errors[0]);
    });
}

/**
 * Prints the likely reasons for an empty result: either a named or configured queue has no
 * messages, or no queues were specified and the broker lists none.
 */
async function explainEmptyStats(
  session: Session,
  namedQueues: readonly string[],
  rows: readonly Row[],
): Promise<void> {
  const bq = await session.client();
  const { queues } = await session.queues(namedQueues);
  const empty = rows.filter((row) =>
    !row.ready && !row.delayed && !row.inFlight && !row.deadLetters
  );
  if (queues === undefined ? rows.length > 0 : empty.length === 0) return;
  const namesOf = (subset: readonly Row[]): string[] => subset.map(({ queue }) => queue);
  await explainEmpty(session, bq, namesOf(empty), namesOf(empty.filter(({ missing }) => missing)));
}

interface StatsSnapshot extends Snapshot<Row> {
  /** One error for each queue that could not be counted. */
  readonly errors: readonly Error[];
}

/** Names the counts that are null in JSON: those that the broker lacks, and any unproven zero. */
function unknownCounts(row: Row): string[] {
  return (["ready", "delayed", "inFlight"] as const).filter((key) =>
    row.unknown?.includes(key) || (row[key] === 0 && !isCountComplete(row, key))
  );
}

/** Counts the queues once. `cheap` trades exactness for less load on the broker, for `--watch`. */
async function countQueues(
  session: Session,
  namedQueues: readonly string[],
  cheap: boolean,
): Promise<StatsSnapshot> {
  const { out, io: { signal } } = session;
  const bq = await session.client();
  const counted = await statuses(bq, { ...await session.queues(namedQueues), cheap, signal });
  const results = await Promise.all(counted.map((row) => withParentNoted(bq, row)));
  const rows = results.map((result) => ({
    ...result,
    ...(out.json && Object.fromEntries(unknownCounts(result).map((key) => [key, null]))),
    error: result.error && out.redact(result.error.message),
    timersError: result.timersError && out.redact(result.timersError.message),
  }));
  const errors = results.flatMap(({ error }) => error ?? []);
  const print: StatsSnapshot["print"] = (shownRows, extraColumns) => {
    out.table([...columnsFor(results), ...extraColumns], shownRows);
    if (!out.json) printDetails(out, results, namedQueues.length > 0);
    printWarnings(session, bq, results);
    for (const { message } of errors) out.problem("error", message);
  };
  return { rows, errors, print };
}

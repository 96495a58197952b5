/**
 * The commands `export`, which copies a queue's messages to NDJSON, and `import`, which publishes
 * the messages in such a file.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { exportMessages, type ImportOptions, type Plan, planImport } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { count, examples } from "../terminal/arguments.ts";
import { confirmBrowse } from "../steps/consent.ts";
import { EXIT } from "../terminal/exit.ts";
import { FAILED_JOBS_HINT, holdsFailedJobs } from "../files/failed_jobs.ts";
import { rereadable } from "../files/files.ts";
import { heapProblem } from "../files/heap.ts";
import { readJsonValues } from "../files/json_values.ts";
import { maxOption, receiveOption, selectionOf, whereOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/broker_location.ts";
import { writeExport } from "../steps/write_export.ts";
import { dryRunOption, rateOption, write, yesOption } from "../steps/writer.ts";

/** Registers `export` and `import`. */
export function addTransfer(program: CommandUnknownOpts, session: Session): void {
  const { io } = session;

  program.command("export")
    .description("write messages as NDJSON (exact bytes, headers and key) without removing them")
    .argument("<queue>", "the queue to export")
    .option("-o, --out <file>", "write to a new file instead of standard output")
    .addOption(whereOption())
    .addOption(maxOption("the maximum number of messages"))
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples("bq export orders.dlq --out night.ndjson", "bq export orders.dlq | gzip > night.gz"),
    )
    .action(async (queue, options) => {
      const bq = await session.client();
      const browse = await confirmBrowse(session, bq, options.receive);
      // Some brokers hide the messages that workers hold. On those, this is called if the queue has
      // workers, because the export may then be incomplete.
      const onUnsure = (workerCount: number): void => {
        browse.onUnsure?.(workerCount);
        session.exitCode = EXIT.partly;
      };
      const lines = exportMessages(bq, queue, { ...selectionOf(options), ...browse, onUnsure });
      let isEmpty = true;
      async function* trackedLines(): AsyncGenerator<string> {
        for await (const line of lines) {
          isEmpty = false;
          yield line;
        }
      }
      await writeExport(session, trackedLines(), options.out);
      if (isEmpty && !io.signal.aborted) await explainEmpty(session, bq, [queue]);
    });

  program.command("import")
    .description("publish the messages of an export, byte for byte")
    .argument("<file>", "an export file, or - for standard input")
    .option("-q, --queue <queue>", "the target queue (default: each message's original queue)")
    .option("--skip <count>", "skip this many messages, to resume an earlier import", count)
    .addOption(maxOption("the maximum number of messages"))
    .addOption(rateOption())
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addHelpText(
      "after",
      examples("bq import night.ndjson", "zcat night.gz | bq import - --queue orders.dlq --yes"),
    )
    .action(async (fileName, options) => {
      const { queue, skip, max } = options;
      let file: Awaited<ReturnType<typeof rereadable>> | undefined;
      await write(session, options, {
        async plan(bq) {
          // Planning and publishing each read the input, so a pipe is copied to a temporary file.
          file = await rereadable(io, fileName);
          const { path } = file;
          return await planFileImport(session, bq, { path, name: fileName }, { queue, skip, max });
        },
      }).finally(() => file?.remove());
    });
}

/**
 * Plans an import of the file at `path`, which errors call `name`.
 *
 * `planImport` expects one JSON value per line, but in the file a value may span lines or share
 * one. The line number in its errors therefore counts values, so this function rethrows with that
 * value's position in the file.
 */
async function planFileImport(
  { io }: Session,
  bq: BabelQueue,
  { path, name }: { readonly path: string; readonly name: string },
  options: ImportOptions,
): Promise<Plan> {
  const readValues = (): ReturnType<typeof readJsonValues> =>
    readJsonValues(io, path, name, bq.internals.limits);
  async function* readLines(): AsyncGenerator<string> {
    for await (const { line, text } of readValues()) {
      const problem = heapProblem(text);
      if (problem) throw new Error(`Cannot import line ${line}: ${problem}. Nothing was sent.`);
      yield text.includes("\n") ? text.replace(/\r?\n/g, " ") : text;
    }
  }
  try {
    return await planImport(bq, readLines, { ...options, signal: io.signal });
  } catch (cause) {
    // `planImport` sets these two if it has rejected a line.
    const { lineProblem: reason, lineNumber }: { lineProblem?: string; lineNumber: number } =
      Object(cause);
    if (reason === undefined) throw cause;
    const position = await positionOfValue(readValues(), lineNumber);
    // Add a hint if the file is a dump of Laravel's `failed_jobs` table, unless `reason` already
    // mentions that table.
    const isFailedJobsDump = !reason.includes("failed_jobs") &&
      await holdsFailedJobs(readValues()).catch(() => false);
    const hint = isFailedJobsDump ? `; ${FAILED_JOBS_HINT}` : "";
    throw new Error(`Cannot import ${position}: ${reason}${hint}. Nothing was sent.`, { cause });
  }
}

/** Describes where a file has its value with this number, counted from 1, as in `value 2 of line 7`. */
async function positionOfValue(
  values: AsyncIterable<{ readonly line: number }>,
  valueNumber: number,
): Promise<string> {
  let last = { line: 0, nthInLine: 0 };
  let count = 0;
  for await (const { line } of values) {
    last = { line, nthInLine: line === last.line ? last.nthInLine + 1 : 1 };
    count++;
    if (count === valueNumber) break;
  }
  return `${last.nthInLine > 1 ? `value ${last.nthInLine} of ` : ""}line ${last.line}`;
}

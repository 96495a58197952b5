/**
 * The commands that move messages to a file and back: `export` and `import`.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { exportMessages, type ImportOptions, type Plan, planImport } from "@bq/core/operations";
import { hasTooManyValues, readJsonFile, unicodeEscape } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { count, examples } from "../terminal/arguments.ts";
import { mayLook } from "../steps/consent.ts";
import { EXIT } from "../terminal/exit.ts";
import { ExportFile } from "../files/export_file.ts";
import { FAILED_JOBS_HINT, holdsFailedJobs } from "../files/failed_jobs.ts";
import { rereadable } from "../files/files.ts";
import { heapProblem } from "../files/heap.ts";
import { valuesOf } from "../files/json_values.ts";
import { type ShowProgress, withProgress } from "../steps/progress.ts";
import { maxOption, receiveOption, selectionOf, whereOption } from "../terminal/selection.ts";
import type { Session } from "../setup/session.ts";
import { explainEmpty } from "../steps/whereabouts.ts";
import { isWindows } from "../text/shell.ts";
import { counted } from "../text/words.ts";
import { dryRunOption, rateOption, write, yesOption } from "../steps/writer.ts";

/** The characters that are gathered for one write to the disk. */
const BATCH_LENGTH = 4_000_000;

/** Adds the commands. */
export function addTransfer(program: CommandUnknownOpts, session: Session): void {
  const { io } = session;

  program.command("export")
    .description("write messages as NDJSON, with exact bytes, headers and key; they stay queued")
    .argument("<queue>", "the queue to export")
    .option("-o, --out <file>", "a new file, instead of standard output")
    .addOption(whereOption())
    .addOption(maxOption("the maximum number of messages"))
    .addOption(receiveOption())
    .addHelpText(
      "after",
      examples("bq export orders.dlq --out night.ndjson", "bq export orders.dlq | gzip > night.gz"),
    )
    .action(async (queue, options) => {
      const bq = await session.client();
      const look = await mayLook(session, bq, options.receive);
      const onUnsure = (workers: number): void => {
        look.onUnsure?.(workers);
        session.exitCode = EXIT.partly;
      };
      const lines = exportMessages(bq, queue, { ...selectionOf(options), ...look, onUnsure });
      let isEmpty = true;
      async function* watched(): AsyncGenerator<string> {
        for await (const line of lines) {
          isEmpty = false;
          yield line;
        }
      }
      await exportTo(session, watched(), options.out);
      if (isEmpty && !io.signal.aborted) await explainEmpty(session, bq, [queue]);
    });

  program.command("import")
    .description("publish the messages of an export, byte for byte")
    .argument("<file>", "an export, or - for standard input")
    .option("-q, --queue <queue>", "the target queue (default: the one that each came from)")
    .option("--skip <count>", "skip the first messages, to resume an earlier import", count)
    .addOption(maxOption("the maximum number of messages"))
    .addOption(rateOption())
    .addOption(dryRunOption())
    .addOption(yesOption())
    .addHelpText(
      "after",
      examples("bq import night.ndjson", "zcat night.gz | bq import - --queue orders.dlq --yes"),
    )
    .action(async (name, options) => {
      const { queue, skip, max } = options;
      let file: Awaited<ReturnType<typeof rereadable>> | undefined;
      await write(session, options, {
        async plan(bq) {
          const { path } = file = await rereadable(io, name);
          return await planOf(session, bq, { path, name }, { queue, skip, max });
        },
      }).finally(() => file?.remove());
    });
}

/** The operation counts values, so its error gets the place of the value in the file. */
async function planOf(
  { io }: Session,
  bq: BabelQueue,
  { path, name }: { readonly path: string; readonly name: string },
  options: ImportOptions,
): Promise<Plan> {
  let [lastLine, inLine, lastText] = [0, 0, ""];
  async function* lines(): AsyncGenerator<string> {
    for await (const { line, text } of valuesOf(io, path, name, bq.internals.limits)) {
      [lastLine, inLine, lastText] = [line, line === lastLine ? inLine + 1 : 1, text];
      const problem = heapProblem(text);
      if (problem) throw new Error(`Cannot import line ${line}: ${problem}. Nothing was sent.`);
      yield text.replace(/\r?\n/g, " ");
    }
  }
  try {
    return await planImport(bq, lines, { ...options, signal: io.signal });
  } catch (cause) {
    const why: string | undefined = Object(cause).lineProblem;
    if (why === undefined) throw cause;
    const place = `${inLine > 1 ? `value ${inLine} of ` : ""}line ${lastLine}`;
    const isTable = !why.includes("failed_jobs") &&
      await holdsFailedJobs(valuesOf(io, path, name, bq.internals.limits)).catch(() => false);
    const hint = isTable ? `; ${FAILED_JOBS_HINT}` : "";
    const refuse = (why: string): never => {
      throw new Error(`Cannot import ${place}: ${why}${hint}. Nothing was sent.`, { cause });
    };
    if (hasTooManyValues(new TextEncoder().encode(lastText))) refuse(why);
    // The kit names the fault of a syntax error. It counts lines from the start of the value.
    readJsonFile(
      lastText,
      (fault) =>
        refuse(
          fault.replace(/line (\d+), column \d+$/, (_, at) => `line ${lastLine + Number(at) - 1}`),
        ),
    );
    return refuse(why);
  } finally {
    lastText = "";
  }
}

/** Writes the lines of an export to a new file, or to standard output. */
export async function exportTo(
  session: Session,
  lines: AsyncIterable<string>,
  name: string | undefined,
): Promise<void> {
  const { out, io } = session;
  const file = name === undefined ? undefined : new ExportFile(io, name);
  let [done, length, batch] = [0, 0, [] as string[]];
  const copy = async (show: ShowProgress): Promise<void> => {
    for await (const line of lines) {
      show(++done);
      if (file === undefined) {
        // Windows PowerShell decodes redirected output with the console's code page.
        out.line(isWindows() ? line.replace(/[^ -~]/g, unicodeEscape) : line);
        if (!await out.ready()) return;
      } else if (batch.push(line) > 0 && (length += line.length) > BATCH_LENGTH) {
        await file.add(batch);
        [length, batch] = [0, []];
      }
    }
  };
  await file?.open("new");
  try {
    // Lines and progress would overwrite each other on one terminal.
    await (!file && io.stdout.isTTY ? copy(() => {}) : withProgress(session, copy)).catch(
      (error) => {
        if (!io.signal.aborted) throw error;
      },
    );
    await file?.add(batch);
  } catch (error) {
    if (done > 0) out.note("The export is not complete.");
    throw error;
  } finally {
    await file?.close();
  }
  if (!await out.flush()) return;
  const stopped = io.signal.aborted;
  if (file && out.json) out.value({ file: name, done, stopped });
  out.note(
    `${stopped ? "Interrupted. " : ""}Exported ${counted(done)}${file ? ` to '${name}'` : ""}.`,
  );
  if (stopped) session.exitCode = EXIT.interrupted;
}

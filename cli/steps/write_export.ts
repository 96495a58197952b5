/**
 * Writes an export of messages or timers, shows its progress, and reports how it ended.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import { EXIT } from "../terminal/exit.ts";
import { ExportFile } from "../files/export_file.ts";
import { type ShowProgress, withProgress } from "./progress.ts";
import type { Session } from "../setup/session.ts";
import { isWindows } from "../text/shell.ts";
import { counted } from "../text/words.ts";

/** An export to a file is written in batches of about this many characters. */
const BATCH_CHARACTERS = 4_000_000;

/** The lines that have not been written to the file yet. */
interface Batch {
  readonly lines: string[];
  characters: number;
}

/** Writes an export's lines to the new file `fileName`, or else to standard output. */
export async function writeExport(
  session: Session,
  lines: AsyncIterable<string>,
  fileName: string | undefined,
): Promise<void> {
  const { out, io } = session;
  const file = fileName === undefined ? undefined : new ExportFile(io, fileName);
  let lineCount = 0;
  let batch: Batch = { lines: [], characters: 0 };
  const copy = async (showProgress: ShowProgress): Promise<void> => {
    for await (const line of lines) {
      lineCount++;
      showProgress(lineCount);
      if (file === undefined) {
        // Windows PowerShell decodes redirected output with the console's code page, so escape all
        // non-ASCII characters.
        out.line(isWindows() ? line.replace(/[^ -~]/g, unicodeEscape) : line);
        if (!await out.ready()) return;
        continue;
      }
      batch.lines.push(line);
      batch.characters += line.length;
      if (batch.characters > BATCH_CHARACTERS) {
        await file.add(batch.lines);
        batch = { lines: [], characters: 0 };
      }
    }
  };

  await file?.open("new");
  try {
    // Hide the progress if the lines go to the terminal, where the two would overwrite each other.
    const copying = !file && io.stdout.isTTY ? copy(() => {}) : withProgress(session, copy);
    await copying.catch((error) => {
      // After Ctrl-C, carry on to write the last batch and report how much was exported.
      if (!io.signal.aborted) throw error;
    });
    await file?.add(batch.lines);
  } catch (error) {
    if (lineCount > 0) out.note("The export is not complete.");
    throw error;
  } finally {
    await file?.close();
  }

  const isFlushed = await out.flush();
  if (!isFlushed) return;
  const stopped = io.signal.aborted;
  if (file && out.json) out.jsonLine({ file: fileName, done: lineCount, stopped });
  const destination = file ? ` to '${fileName}'` : "";
  out.note(`${stopped ? "Interrupted. " : ""}Exported ${counted(lineCount)}${destination}.`);
  if (!file && !io.stdout.isTTY && isWindows()) {
    out.note(
      "To save an export, use --out. In Windows PowerShell 5, '>' saves it as UTF-16, and " +
        "'bq import' reads only UTF-8.",
    );
  }
  if (stopped) session.exitCode = EXIT.interrupted;
}

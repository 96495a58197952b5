/**
 * Imports messages from lines of text. Each line is either an export line (see `model/lines.ts`) or
 * a plain envelope. The input is streamed twice: once to validate it and build the plan
 * (`import_scan.ts`), and again to publish it when the plan is applied (`import_write.ts`).
 *
 * @module
 */

import { countFaultOf } from "../../../core/body_count.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { isNonBlankString } from "../../../core/fold.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  integer,
  plainName,
} from "../../../internal/util/option_checks.ts";
import {
  type ImportedLine,
  isTruncatedLine,
  readLine,
  truncationProblemOf,
} from "../model/lines.ts";
import { requireClient } from "../model/client_of.ts";
import { ParsedMessage } from "../model/message.ts";
import { checkMaxOption, type QueuePlan } from "../model/plan.ts";
import { Fragments } from "./import_fragments.ts";
import { ImportScan, type TargetedLine } from "./import_scan.ts";
import { createImportApply } from "./import_write.ts";

/** Options of {@linkcode planImport}. */
export interface ImportOptions {
  /**
   * The queue that receives every message.
   *
   * @default {the queue of an export line, meta.queue of a plain envelope}
   */
  readonly queue?: string | undefined;
  /**
   * Maximum number of messages to publish.
   *
   * @default {Infinity}
   */
  readonly max?: number | undefined;
  /**
   * Number of messages to skip at the start, because an earlier run has already published them.
   *
   * @default {0}
   */
  readonly skip?: number | undefined;
  /**
   * Aborts the planning, which then rejects with the signal's reason.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

type LineReader = () => AsyncIterable<string> | Iterable<string>;

const OPTION_CHECKS = {
  queue: plainName,
  max: checkMaxOption,
  skip: integer(0),
  signal: abortSignal,
};

/**
 * Plans to publish the lines of an export, byte for byte and with their headers and keys. A line
 * can also be a plain envelope. On the `zset` layout of Redis, a message without `attempts` gains
 * `"attempts":0`. Plugins do not run. Unless `skip` is set, a second run repeats every line.
 *
 * @param bq The client that publishes the messages.
 * @param lines Returns the lines. It is called for the plan, and again for `apply`. Blank lines are
 *   ignored, and so is a truncated line that a later line repeats in full. A truncated last line is
 *   counted in `skipped`.
 * @param options The target queue, and the range of messages to import.
 * @returns The plan.
 * @throws {BabelQueueError} `invalid_envelope`, with the number of the first invalid line.
 */
export async function planImport(
  bq: BabelQueue,
  lines: () => AsyncIterable<string> | Iterable<string>,
  options: ImportOptions = {},
): Promise<QueuePlan> {
  const settings = checkOptions(options, OPTION_CHECKS);
  callable("lines", lines);
  const scan = new ImportScan(requireClient(bq), settings.signal);
  const { review, timerReview, countByTarget, sample, notes } = scan;
  const fragments = new Fragments();
  for await (const line of readMessages(bq, lines, settings, fragments)) {
    scan.add(line);
    if (timerReview.isBatchFull) await timerReview.checkBatch();
  }
  const { count } = scan;
  const { damaged, count: truncatedCount } = fragments;
  if (damaged) {
    throw lineError(damaged.lineNumber, truncationProblemOf(damaged.text, bq.internals.limits));
  }
  if (count > 0) {
    notes.add("Repeating this import publishes the same messages again, with the same ids.");
  }

  const queue = settings.queue ?? [...countByTarget.keys()].join(", ");
  const readAgain = (signal: AbortSignal): AsyncIterable<TargetedLine> =>
    readMessages(bq, lines, { ...settings, max: count, signal });
  const apply = createImportApply(bq, { queue, count, skip: settings.skip ?? 0, readAgain });
  const findings = await review.result(count);
  const timerWarnings = await timerReview.result();
  return {
    action: "import",
    queue,
    count,
    examined: count + truncatedCount,
    skipped: truncatedCount > 0 ? { cut: truncatedCount } : {},
    targets: Object.fromEntries(countByTarget),
    sample,
    ...findings,
    warnings: [...findings.warnings ?? [], ...scan.lineWarnings(), ...timerWarnings],
    notes: [...notes],
    apply,
  };
}

/** Yields the parsed messages in the range of `skip` and `max`, and throws at an invalid line. */
async function* readMessages(
  bq: BabelQueue,
  lines: LineReader,
  { queue: target, max = Infinity, skip = 0, signal }: ImportOptions,
  fragments: Fragments = new Fragments(),
): AsyncGenerator<TargetedLine> {
  let lineNumber = 0;
  const refuse = (reason: string): never => {
    throw lineError(lineNumber, reason);
  };
  for await (const rawLine of lines()) {
    signal?.throwIfAborted();
    lineNumber++;
    // This also removes a byte order mark and a carriage return.
    const text = rawLine.trim();
    if (text === "") continue;
    fragments.noteLine(lineNumber, text);
    if (skip > 0) {
      if (isTruncatedLine(text)) fragments.add(lineNumber, text);
      else skip--;
      continue;
    }
    let line: ImportedLine;
    try {
      line = readLine(text, bq.internals.limits, refuse);
    } catch (error) {
      // A truncated line is never valid JSON, so only a rejected line needs this slow test.
      if (!isTruncatedLine(text)) throw error;
      fragments.add(lineNumber, text);
      continue;
    }
    if (line.dueAtMs !== undefined && bq.internals.companion === undefined) {
      refuse(
        "the entry is a timer (a delayed message), but no companion is configured to store it. " +
          "Either name the companion of the workers, or remove 'dueAtMs' to send the " +
          "message now",
      );
    }
    if (line.isDeadLetter && target === undefined) {
      refuse(
        "the entry is a dead letter, but does not name its dead-letter queue; specify that queue " +
          "as the target, or a work queue to run the message again",
      );
    }
    const queue = target ?? line.queue;
    yield withTarget(
      bq,
      line,
      isNonBlankString(queue)
        ? queue
        : refuse("the message names no queue; specify a target queue"),
    );
    max--;
    if (max === 0) return;
  }
  fragments.noteEndOfInput();
}

function lineError(lineNumber: number, reason: string): BabelQueueError {
  const error = new BabelQueueError(
    "invalid_envelope",
    `Cannot import line ${lineNumber}: ${reason}`,
  );
  // The CLI reads these, to report the reason with the line's position in its own file.
  return Object.defineProperties(error, {
    lineProblem: { value: reason },
    lineNumber: { value: lineNumber },
  });
}

/**
 * Attaches the target queue. Where workers treat a body without `attempts` as poison, it repairs or
 * flags such a body, unless the target is the message's own dead-letter queue.
 */
function withTarget(bq: BabelQueue, line: ImportedLine, queue: string): TargetedLine {
  const needsAttempts = bq.transport.policy.missingAttempts === "poison";
  const fault = needsAttempts ? countFaultOf(line.body, queue) : undefined;
  if (fault === undefined) return { ...line, queue };
  const { homeQueue } = new ParsedMessage(queue, line, bq.internals.limits);
  const isOwnDlq = homeQueue !== "" && bq.internals.deadLetterQueueOf(homeQueue) === queue;
  if (isOwnDlq) return { ...line, queue };
  return fault.mended
    ? { ...line, queue, body: fault.mended, gainsAttempts: true }
    : { ...line, queue, uncountable: fault.problem };
}

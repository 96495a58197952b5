/**
 * Imports messages from lines of text. Each line is either an export line (see `model/lines.ts`) or
 * a plain envelope. The input is streamed twice: once to validate it and build the plan, and again
 * to publish it when the plan is applied.
 *
 * @module
 */

import { countFaultOf } from "../../../core/body_count.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { isNonBlankString } from "../../../core/fold.ts";
import { asError, messageOf } from "../../../core/thrown.ts";
import { linkOf } from "../../companion/admin.ts";
import { findBlockedTimers, restoreTimers } from "../../companion/timer_changes.ts";
import { batchSizeOf, throttle } from "../../redrive/batch.ts";
import { MAX_BATCH_BYTES, PeekedDelivery, type Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  integer,
  plainName,
} from "../../../internal/util/option_checks.ts";
import type { Outgoing, PublishOutcome } from "../../../transports/kit/transport.ts";
import { type ImportedLine, isTruncatedLine, readLine } from "../model/lines.ts";
import { requireClient } from "../model/client_of.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import {
  type Advance,
  applyOnce,
  checkMaxOption,
  type QueuePlan,
  SAMPLE_SIZE,
  tally,
} from "../model/plan.ts";
import { reviveJobs, toImportedTimer } from "./restored_jobs.ts";
import { Review } from "./review.ts";
import { describeBlockedTimers, TimerReview } from "./timer_review.ts";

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
/** A parsed line with its target queue. */
type TargetedLine = ImportedLine & {
  readonly queue: string;
  /** True if `"attempts":0` was added to the body, because the target's workers need it. */
  readonly gainsAttempts?: boolean;
  /** Why the target's workers could not increment `attempts` here. It completes "the body …". */
  readonly uncountable?: string;
};

/** Tracks export lines that were cut off by an interrupted write. `readMessages` updates it. */
interface TruncatedLines {
  /** The text of each truncated line that no later line has repeated in full, by line number. */
  readonly unrepeated: Map<number, string>;
  /** The number of a truncated line that must be reported as an error instead of skipped. */
  readonly refused?: number;
  /** The number of the last non-blank line. Set only once the whole input has been read. */
  lastLine?: number;
}

/** A timer is `blocked` if its id is in use on another queue. That does not stop the import. */
type LineOutcome = PublishOutcome | { readonly status: "blocked" };

const PLAIN_ROW_WARNING =
  "Some lines look like plain data: they have no 'queue', and their 'body' is not an envelope. " +
  "Only the text of 'body' is imported, which workers cannot handle. To send data as messages, " +
  "use 'bq publish'.";
const LISTING_WARNING =
  "Some lines come from a listing such as 'bq dlq ls --json', not from an export. Their " +
  "encrypted fields are masked or decrypted, and the messages will lose their ids and headers. " +
  "To copy messages, use 'bq export'.";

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
  const { transport: { name: broker, capabilities }, internals: { limits } } = requireClient(bq);
  const countByTarget = new Map<string, number>();
  const sample: FoundMessage[] = [];
  const review = new Review(bq, { signal: settings.signal });
  const timerReview = new TimerReview(bq, settings.signal);
  const formatWarnings = new Set<string>();
  const notes = new Set<string>();
  const countByAttemptsProblem = new Map<string, number>();
  const truncated: TruncatedLines = { unrepeated: new Map() };
  // A separate function, so that each parsed message can be freed before the next line is read.
  const inspectLine = (line: TargetedLine): void => {
    const message = new ParsedMessage(line.queue, line, limits);
    review.addImport(message);
    if (line.dueAtMs !== undefined) timerReview.add(message);
    const fitsInSample = line.body.length <= MAX_BATCH_BYTES;
    if (fitsInSample && sample.length < SAMPLE_SIZE) sample.push(message.toFoundMessage());
  };
  let count = 0;
  for await (const line of readMessages(bq, lines, settings, truncated)) {
    count++;
    tally(countByTarget, line.queue);
    inspectLine(line);
    if (timerReview.isBatchFull) await timerReview.checkBatch();
    if (line.mayBePlainRow) formatWarnings.add(PLAIN_ROW_WARNING);
    if (line.isListing) formatWarnings.add(LISTING_WARNING);
    if (line.gainsAttempts) {
      notes.add(
        `Messages without 'attempts' will get "attempts":0, which this queue layout requires.`,
      );
    }
    if (line.uncountable) tally(countByAttemptsProblem, line.uncountable);
    if (!capabilities.headers && Object.keys(line.headers).length > 0) {
      notes.add(
        `'${broker}' does not support headers here, so messages are imported without their ` +
          "headers.",
      );
    }
    if (line.dueAtMs !== undefined) {
      notes.add("Timers keep their due time. Overdue timers are due immediately.");
    }
    if (line.cancelable) {
      notes.add(
        "A cancelable timer is skipped if the companion already has a timer with the same id.",
      );
    }
    if (line.wasDelayed) {
      notes.add("Messages that were delayed when exported become ready immediately.");
    }
    if (line.properties && !bq.transport.forCompanion?.propertiesOf) {
      notes.add(`Native properties from another broker are not imported into '${broker}'.`);
    }
    if (line.native === "edited") {
      notes.add(
        "Lines that were edited after the export are imported without their broker-specific " +
          "properties and header types.",
      );
    } else if (line.native !== undefined && line.native.transport !== broker) {
      notes.add(
        `Native properties and header types from '${line.native.transport}' are not imported ` +
          `into '${broker}'.`,
      );
    }
    if (!capabilities.keys && (line.key ?? null) !== null) {
      notes.add(
        `'${broker}' does not support keys here, so messages are imported without their keys.`,
      );
    }
  }
  const [badLine] = truncated.unrepeated.keys();
  if (badLine !== undefined && badLine < (truncated.lastLine ?? 0)) {
    // An interrupted write cannot explain a truncated line in the middle that is never repeated, so
    // the file is damaged. Read the input again up to that line, which throws its parse error.
    for await (
      const _ of readMessages(bq, lines, settings, { unrepeated: new Map(), refused: badLine })
    );
  }
  const truncatedCount = truncated.unrepeated.size;
  if (count > 0) {
    notes.add("Repeating this import publishes the same messages again, with the same ids.");
  }

  const queue = settings.queue ?? [...countByTarget.keys()].join(", ");
  // The value of `skip` that would resume the import after the messages confirmed so far.
  let resumeSkip = settings.skip ?? 0;
  const applyImport = applyOnce(bq, queue, count, async function* (source, rate, stop) {
    const range = { ...settings, max: count, signal: stop };
    let readCount = 0;
    let blockedCount = 0;
    for await (const batch of inBatches(readMessages(bq, lines, range), batchSizeOf(rate))) {
      const startMs = source.clock.elapsed();
      const { confirmedFirst, blocked, ...progress } = await publishBatch(bq, source, batch);
      resumeSkip += confirmedFirst;
      readCount += batch.length;
      blockedCount += blocked;
      yield progress;
      if (readCount === count && blockedCount > 0) {
        throw new BabelQueueError("invalid_option", describeBlockedTimers(blockedCount));
      }
      await throttle(source, rate, batch.length, startMs, stop);
    }
    // `applyOnce` leaves this generator once `count` messages are done, or at an error or a stop.
    // Reaching this point therefore means that the input has become shorter.
    const message =
      `Cannot import ${count} messages: the input had only ${readCount} when it was read again. ` +
      "The input is read once for the plan and again for the import, and must return the same " +
      "lines both times";
    throw new BabelQueueError("invalid_option", message);
  });
  const findings = await review.result(count);
  const timerWarnings = await timerReview.result();
  const lossWarnings = [...countByAttemptsProblem].map(([problem, count]) =>
    `In ${count} of the plan's messages, the body ${problem}. A Laravel worker can silently ` +
    "lose such a message, and this library's workers dead-letter it. Fix the body, or import " +
    "the message into a dead-letter queue."
  );
  return {
    action: "import",
    queue,
    count,
    examined: count + truncatedCount,
    skipped: truncatedCount > 0 ? { cut: truncatedCount } : {},
    targets: Object.fromEntries(countByTarget),
    sample,
    ...findings,
    warnings: [...findings.warnings ?? [], ...lossWarnings, ...formatWarnings, ...timerWarnings],
    notes: [...notes],
    async apply(options) {
      const report = await applyImport(options);
      return report.done < count ? { ...report, skip: resumeSkip } : report;
    },
  };
}

/** Yields the parsed messages in the range of `skip` and `max`, and throws at an invalid line. */
async function* readMessages(
  bq: BabelQueue,
  lines: LineReader,
  { queue: target, max = Infinity, skip = 0, signal }: ImportOptions,
  truncated: TruncatedLines = { unrepeated: new Map() },
): AsyncGenerator<TargetedLine> {
  let [lineNumber, lastLine] = [0, 0];
  const refuse = (reason: string): never => {
    const error = new BabelQueueError(
      "invalid_envelope",
      `Cannot import line ${lineNumber}: ${reason}`,
    );
    // The CLI reads `lineProblem`, to report the reason with its own position in the file.
    throw Object.defineProperty(error, "lineProblem", { value: reason });
  };
  for await (const rawLine of lines()) {
    signal?.throwIfAborted();
    lineNumber++;
    // This also removes a byte order mark and a carriage return.
    const text = rawLine.trim();
    if (text === "") continue;
    lastLine = lineNumber;
    // A drop can save each message as an export line before removing it. If it is interrupted in
    // mid-line, the message stays and the next run writes the whole line, so ignore the fragment.
    for (const [earlierLine, prefix] of truncated.unrepeated) {
      if (text.startsWith(prefix)) truncated.unrepeated.delete(earlierLine);
    }
    if (isTruncatedLine(text) && lineNumber !== truncated.refused) {
      truncated.unrepeated.set(lineNumber, text);
      continue;
    }
    if (lineNumber !== truncated.refused && skip-- > 0) continue;
    const line = readLine(text, bq.internals.limits, refuse);
    if (line.dueAtMs !== undefined && bq.internals.companion === undefined) {
      refuse(
        "the entry is a timer (a delayed message), but no companion is configured to store it. " +
          "Either name the companion of the workers, or remove 'dueAtMs' to send the " +
          "message now",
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
    if (--max === 0) return;
  }
  truncated.lastLine = lastLine;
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

/** Groups lines into batches. A batch is full at `maxLines` lines or at `MAX_BATCH_BYTES`. */
async function* inBatches(
  lines: AsyncIterable<TargetedLine>,
  maxLines: number,
): AsyncGenerator<TargetedLine[]> {
  let batch: TargetedLine[] = [];
  let bytes = 0;
  for await (const line of lines) {
    if (batch.length >= maxLines || bytes >= MAX_BATCH_BYTES) {
      yield batch;
      batch = [];
      bytes = 0;
    }
    batch.push(line);
    bytes += line.body.length;
  }
  if (batch.length > 0) yield batch;
}

/** Publishes a batch. `confirmedFirst` is the number of lines before the first with an error. */
async function publishBatch(
  bq: BabelQueue,
  source: Source,
  batch: readonly TargetedLine[],
): Promise<Advance & { readonly confirmedFirst: number; readonly blocked: number }> {
  let blocked = 0;
  const errors = new Map<TargetedLine, Error>();
  // Make one call per queue, and keep timers apart because they go to the companion's store.
  const byTarget = Map.groupBy(batch, ({ queue, dueAtMs }) => `${dueAtMs === undefined} ${queue}`);
  await Promise.all([...byTarget.values()].map(async (lines) => {
    const { queue, dueAtMs } = lines[0]!;
    const outcomes: readonly LineOutcome[] = dueAtMs === undefined
      ? await source.publish(queue, lines.map((line) => toOutgoing(source, line)))
      : await storeTimers(bq, source, queue, lines);
    blocked += outcomes.filter(({ status }) => status === "blocked").length;
    outcomes.forEach((outcome, i) => "error" in outcome && errors.set(lines[i]!, outcome.error));
  }));
  const firstFailedIndex = batch.findIndex((line) => errors.has(line));
  return {
    done: batch.length - errors.size - blocked,
    failed: errors.size + blocked,
    blocked,
    errors: firstFailedIndex < 0 ? [] : [errors.get(batch[firstFailedIndex]!)],
    confirmedFirst: firstFailedIndex < 0 ? batch.length : firstFailedIndex,
  };
}

async function storeTimers(
  bq: BabelQueue,
  source: Source,
  queue: string,
  lines: readonly TargetedLine[],
): Promise<LineOutcome[]> {
  const { transport: { capabilities }, internals: { limits } } = bq;
  const timers = lines.map((line) => {
    const { body, headers, key = null, copyFor, properties } = line;
    const parsed = new ParsedMessage(queue, line, limits);
    const message = {
      body,
      timer: { ...(copyFor && { copyFor }), ...(properties && { properties }) },
      ...(capabilities.headers && { headers }),
      ...(capabilities.keys && key !== null && { key }),
    };
    return { ...toImportedTimer(parsed), message, isRetry: parsed.attempts > 0 };
  });
  const link = await linkOf(bq);
  try {
    const timerIds = await restoreTimers(link, timers);
    const restored = timers.flatMap((timer, index) => {
      const timerId = timerIds[index];
      return timerId === undefined ? [] : [{ ...timer, timerId }];
    });
    // The timers are stored, so an error here must not make the operator import them again.
    await reviveJobs(link, restored).catch((error) =>
      source.warn(`restored jobs may appear as failed until they run: ${messageOf(error)}`)
    );
    const unstored = timers.filter((_, index) => timerIds[index] === undefined);
    const blocked = new Set(await findBlockedTimers(link, unstored));
    return timers.map((timer) => ({ status: blocked.has(timer) ? "blocked" : "confirmed" }));
  } catch (error) {
    return lines.map(() => ({ status: "uncertain", error: asError(error) }));
  }
}

function toOutgoing(
  { transport: { name: broker, capabilities, forCompanion } }: Source,
  line: TargetedLine,
): Outgoing {
  const { queue, body, key = null, native, properties } = line;
  if (!line.exported) return { body };
  const headers = capabilities.headers ? line.headers : {};
  // Present the message as a copy of an earlier one. If it looked like a first publish, a broker
  // with duplicate detection would discard a message that it has seen before.
  const earlierDelivery = new PeekedDelivery(queue, {
    body: new Uint8Array(),
    headers,
    state: "ready",
  });
  const isFromSameTransport = typeof native === "object" && native.transport === broker;
  return {
    body,
    from: earlierDelivery,
    ...(capabilities.keys && key !== null && { key }),
    ...(properties && forCompanion?.propertiesOf && { timer: { properties } }),
    ...(isFromSameTransport && { verbatim: true, native: native.value }),
  };
}

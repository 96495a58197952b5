/**
 * Applies a plan of `import.ts` in batches. Messages go to the broker, and _timers_ (delayed
 * messages) go to the _companion_, the store alongside the broker.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { asError, messageOf } from "../../../core/thrown.ts";
import { linkOf } from "../../companion/admin.ts";
import { findBlockedTimers, restoreTimers } from "../../companion/timer_restores.ts";
import { batchSizeOf, throttle } from "../../redrive/batch.ts";
import { MAX_BATCH_BYTES, type Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Outgoing, PublishOutcome } from "../../../transports/kit/transport.ts";
import { ParsedMessage } from "../model/message.ts";
import { type Advance, applyOnce, type QueuePlan } from "../model/plan.ts";
import { reviveJobs, toImportedTimer } from "./restored_jobs.ts";
import { describeBlockedTimers } from "./timer_review.ts";
import type { TargetedLine } from "./import_scan.ts";

/** A timer is `blocked` if its id is in use on another queue. That does not stop the import. */
type LineOutcome = PublishOutcome | { readonly status: "blocked" };

interface PlannedImport {
  readonly queue: string;
  readonly count: number;
  /** Number of messages in the input before the first planned one. */
  readonly skip: number;
  readAgain(signal: AbortSignal): AsyncIterable<TargetedLine>;
}

/** Returns the plan's `apply`. If it ends early, its report has the `skip` that resumes it. */
export function createImportApply(
  bq: BabelQueue,
  { queue, count, skip, readAgain }: PlannedImport,
): QueuePlan["apply"] {
  // The value of `skip` that would resume the import after the messages confirmed so far.
  let resumeSkip = skip;
  const applyImport = applyOnce(bq, queue, count, async function* (source, rate, stop) {
    let readCount = 0;
    let blockedCount = 0;
    for await (const batch of inBatches(readAgain(stop), batchSizeOf(rate))) {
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
  return async (options) => {
    const report = await applyImport(options);
    return report.done < count ? { ...report, skip: resumeSkip } : report;
  };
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
    for (const [index, outcome] of outcomes.entries()) {
      if ("error" in outcome) errors.set(lines[index]!, outcome.error);
    }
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
  const { body, headers, key = null, native, properties } = line;
  if (!line.exported) return { body };
  const isFromSameTransport = typeof native === "object" && native.transport === broker;
  return {
    body,
    imported: true,
    ...(capabilities.headers && { headers }),
    ...(capabilities.keys && key !== null && { key }),
    ...(properties && forCompanion?.propertiesOf && { timer: { properties } }),
    ...(isFromSameTransport && { verbatim: true, native: native.value }),
  };
}

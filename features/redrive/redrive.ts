/**
 * Implements `redrive`, which sends dead letters back to their queues. It reads the dead-letter
 * queue through `source.ts`, chooses each message's target in `plan.ts`, and moves the messages in
 * `batch.ts`. This file chooses how to read the queue, and collects the result. One walk over the
 * queue is a _pass_, which either receives every message, or peeks and removes some _in place_.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { raceAbort } from "../../internal/util/timeouts.ts";
import type { Delivery, Transport } from "../../transports/kit/transport.ts";
import {
  type BatchResult,
  createMove,
  isInPlaceTooCostly,
  MAX_BATCH_SIZE,
  type Move,
  runPass,
  type Step,
} from "./batch.ts";
import { GroupWarnings } from "./group_warnings.ts";
import { type RedriveOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { plan } from "./plan.ts";
import { RedriveError, type RedriveItem, type RedriveResult } from "./result.ts";
import { isReady, removesInPlace, Source } from "./source.ts";
import { createMissingTargetWarning, createTargetCheck } from "./targets.ts";

interface FinishedBatch extends Omit<BatchResult<Step>, "steps" | "done" | "contested"> {
  readonly items: readonly RedriveItem[];
  /** True if the redrive starts over after this batch, and so sees the skipped messages again. */
  readonly restarts?: boolean;
}

/**
 * Moves the messages on a dead-letter queue back to their original queues. Each message gets
 * `attempts` 0 and loses its `dead_letter` field. Its key, headers and other fields are kept.
 * Skipped messages stay on the dead-letter queue, byte for byte. A message is acknowledged only
 * after the broker has confirmed its copy. Plugins do not run.
 *
 * @param on A client or a transport. A transport that is not open yet is opened and then closed, so
 *   pass the client if the transport belongs to one.
 * @param deadLetterQueue The queue to read, for instance `orders.dlq`.
 * @param options Which messages to move, where to, and how fast.
 * @returns The counts, and the outcomes of the first `maxItems` messages.
 * @throws {RedriveError} if a failure stops the redrive early; `result` has the progress so far.
 * @throws {BabelQueueError} `invalid_option`, before any message is touched.
 *
 * @example Handle a failed message again
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { redrive } from "@bq/core/redrive";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders", onUnknownUrn: "dead_letter" });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.consume({ waitMs: 0 });
 *
 * bq.handle("urn:babel:orders:created", () => {});
 * assert.equal((await redrive(bq, "orders.dlq")).redriven, 1);
 * assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
 * await bq.close();
 * ```
 */
// Follows the contract's rules for draining a dead-letter queue. Contract: C182–C198.
export async function redrive(
  on: BabelQueue | Transport,
  deadLetterQueue: string,
  options: RedriveOptions = {},
): Promise<RedriveResult> {
  const limits = (on as Partial<BabelQueue> | null)?.internals?.limits;
  const settings = resolveOptions(deadLetterQueue, options, limits);
  const { signal: stop = new AbortController().signal, maxItems, onProgress } = settings;
  const source = new Source(on, deadLetterQueue, stop);
  const counts = { redriven: 0, skipped: 0, unacknowledged: 0 };
  let items: RedriveItem[] = [];
  const errors: unknown[] = [];
  try {
    await source.connect();
    warnIfBypassIsOmitted(source, settings);
    await lockQueue(source, settings, stop);
    for await (const batch of redriveBatches(source, settings, stop)) {
      errors.push(...batch.errors);
      counts.unacknowledged += batch.unacknowledged;
      // Count the whole batch first, so that the result is right when `onProgress` throws.
      const reports = batch.items.map((item) => {
        counts[item.redriven ? "redriven" : "skipped"]++;
        if (items.length < maxItems) items.push(item);
        return { item, ...counts };
      });
      if (onProgress) { for (const report of reports) await onProgress(report); }
      if (errors.length > 0) break;
      if (batch.restarts) {
        counts.skipped = 0;
        items = items.filter(({ redriven }) => redriven);
      }
    }
  } catch (error) {
    errors.push(error);
  }
  await source.close().catch((error) => errors.push(error));
  const result = { ...counts, items };
  // Being stopped by the caller's signal is not a failure.
  const failures = errors.filter((error) => !stop.aborted || error !== stop.reason);
  if (failures.length > 0) throw new RedriveError(deadLetterQueue, result, failures);
  if (counts.unacknowledged > 0) {
    source.warn(
      `${counts.unacknowledged} of the messages from '${deadLetterQueue}' may have been ` +
        "duplicated: another operation also took them, or their lease expired",
    );
  }
  return result;
}

function warnIfBypassIsOmitted(source: Source, { marker }: ResolvedOptions): void {
  if (marker === undefined || source.transport.capabilities.headers) return;
  source.warn(
    `'bypass' cannot mark the messages from '${source.queue}' as replays, because this transport ` +
      "carries no headers. Their handlers will run ctx.effect again",
  );
}

/**
 * Locks the queue, if the broker needs that. Otherwise other operators would miss the skipped
 * messages that this redrive has received. If locking fails, a redrive without `select` or `dryRun`
 * continues with a warning, because it can safely share the messages with a second redrive.
 */
async function lockQueue(
  source: Source,
  { select, dryRun }: ResolvedOptions,
  stop: AbortSignal,
): Promise<void> {
  try {
    await source.lock();
  } catch (error) {
    if (select !== undefined || dryRun || stop.aborted) throw error;
    source.warn(
      `this redrive could not lock the queue (${messageOf(error)}), and is continuing without ` +
        "the lock. If another operator is working on the queue, both of you may miss messages",
    );
  }
}

/** Performs the redrive, and yields each batch's outcome. A dry run only peeks, if it can. */
async function* redriveBatches(
  source: Source,
  options: ResolvedOptions,
  stop: AbortSignal,
): AsyncGenerator<FinishedBatch> {
  const { queue, transport } = source;
  const { dryRun, max, rate } = options;
  const checkTarget = createTargetCheck(transport, queue, source.deadLetterQueueOf);
  if (dryRun && transport.capabilities.peek) {
    for await (const messages of source.peek(MAX_BATCH_SIZE, max)) {
      const plans = Promise.all(
        messages.filter(isReady).map((message) => plan(message, queue, options, checkTarget)),
      );
      yield {
        items: await raceAbort(plans, stop),
        unacknowledged: 0,
        errors: [],
      };
    }
    return;
  }
  const groupWarnings = new GroupWarnings(source);
  const warnIfTargetIsMissing = createMissingTargetWarning(source);
  const decide = (deliveries: readonly Delivery[]): Promise<(Step & { item: RedriveItem })[]> =>
    Promise.all(deliveries.map(async (delivery) => {
      const item = await plan(delivery, queue, options, checkTarget);
      if (item.skipped) {
        groupWarnings.noteSkipped(delivery);
        return { delivery, item };
      }
      groupWarnings.noteMoved(delivery, item.to);
      if (options.toQueue === undefined && item.to === delivery.routedTo) {
        await warnIfTargetIsMissing(item.to);
      }
      return { delivery, item, action: await createMove(item, delivery.body, source, options) };
    }));
  // With `select`, first try an in-place pass, which peeks and leaves unselected messages
  // untouched. With `max`, skipped messages must instead go to the end of the queue, so that the
  // next redrive sees different ones. Contract: C186.
  const startsInPlace = options.select !== undefined && max === Infinity &&
    removesInPlace(transport);
  let passMax = startsInPlace ? (await source.size()).ready : max;
  for (const inPlace of startsInPlace ? [true, false] : [false]) {
    let [restarts, movedCount, examinedCount] = [false, 0, 0];
    // A dry run must keep the queue's order. A real run need not, and with `max` it must bring new
    // messages to the front.
    const pass = { decide, max: passMax, rate, stop, inPlace, keepsOrder: dryRun };
    for await (const batch of runPass(source, pass)) {
      const items = batch.steps.map(({ delivery, item, action }): RedriveItem =>
        batch.done.has(delivery)
          ? { ...item, redriven: true, bypassed: (action as Move).marker !== "" }
          : { ...item, skipped: item.skipped ?? "publishFailed" }
      );
      movedCount += batch.done.size;
      examinedCount += items.length;
      // Start over with a receiving pass if removing in place has become too expensive, or if
      // another redrive is taking the same messages. Leases let the two share the rest.
      restarts = inPlace &&
        (batch.contested || isInPlaceTooCostly(movedCount, examinedCount - movedCount)) &&
        !stop.aborted;
      yield { ...batch, items, restarts };
      if (!restarts) continue;
      // Moved messages may have failed again, so stop before the queue's new tail. That position is
      // unknown if another redrive is also changing the queue. Contract: C185.
      passMax = batch.contested ? max : passMax - movedCount;
      break;
    }
    if (!restarts) return;
  }
}

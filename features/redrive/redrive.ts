/**
 * One run over a dead-letter queue: its batches, its rate and its counts.
 *
 * @module
 */

import { messageOf } from "../../core/thrown.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import type { Delivery, Transport } from "../../transports/kit/transport.ts";
import {
  batchesOf,
  type BatchResult,
  isScattered,
  MAX_BATCH_SIZE,
  type Move,
  moveOf,
  type Step,
} from "./batch.ts";
import { GroupWarnings } from "./group_warnings.ts";
import { type RedriveOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { plan } from "./plan.ts";
import { RedriveError, type RedriveItem, type RedriveResult } from "./result.ts";
import { isReady, removesInPlace, Source } from "./source.ts";
import { targetCheckOf } from "./targets.ts";

/** The finished messages of one batch. */
interface Batch extends Omit<BatchResult<Step>, "steps" | "done" | "contested"> {
  readonly items: readonly RedriveItem[];
  /** True when the run now starts again, and so meets the skipped messages a second time. */
  readonly restarts?: boolean;
}

/**
 * Moves the messages that wait on a dead-letter queue back to their queues, with `attempts` 0 and
 * without `dead_letter`. Key, headers and all other fields stay. Skipped messages stay byte for
 * byte, and it acknowledges a message only after the broker confirmed its copy. Plugins do not
 * run.
 *
 * @param on A client or a transport. The run opens and closes a transport that is not open yet, so pass
 * the client if the transport has one.
 * @param deadLetterQueue The queue to read, for instance `orders.dlq`.
 * @param options Target, filter, dry run, replay marker, rate.
 * @returns The counts and the first items.
 * @throws {RedriveError} when the run stops early; `result` has the part that is done.
 * @throws {BabelQueueError} `invalid_option`, before the run touches a message.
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
// Contract: C182–C198.
export async function redrive(
  on: BabelQueue | Transport,
  deadLetterQueue: string,
  options: RedriveOptions = {},
): Promise<RedriveResult> {
  const limits = (on as Partial<BabelQueue> | null)?.internals?.limits;
  const resolved = resolveOptions(deadLetterQueue, options, limits);
  const { signal: stop = new AbortController().signal, maxItems, onProgress } = resolved;
  const source = new Source(on, deadLetterQueue, stop);
  const counts = { redriven: 0, skipped: 0, unacknowledged: 0 };
  let items: RedriveItem[] = [];
  const errors: unknown[] = [];
  try {
    await source.connect();
    await takeTurn(source, resolved, stop);
    for await (const batch of run(source, resolved, stop)) {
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
  const failures = errors.filter((error) => !stop.aborted || error !== stop.reason);
  if (failures.length > 0) throw new RedriveError(deadLetterQueue, result, failures);
  if (counts.unacknowledged > 0) {
    source.warn(
      `${counts.unacknowledged} of the messages of '${deadLetterQueue}' may exist twice: ` +
        "another run has taken them too, or their lease had ended",
    );
  }
  return result;
}

/**
 * A run holds the messages that it skips, and another operator would miss them. One that moves all it can shares them
 * safely with a second run, so it goes on when it gets no turn.
 */
async function takeTurn(
  source: Source,
  { select, dryRun }: ResolvedOptions,
  stop: AbortSignal,
): Promise<void> {
  try {
    await source.takeTurn();
  } catch (error) {
    if (select !== undefined || dryRun || stop.aborted) throw error;
    source.warn(
      `this run continues without waiting its turn, so it and another operator can miss messages: ${
        messageOf(error)
      }`,
    );
  }
}

async function* run(
  source: Source,
  options: ResolvedOptions,
  stop: AbortSignal,
): AsyncGenerator<Batch> {
  const { queue, transport } = source;
  const { dryRun, max, rate } = options;
  const checkTarget = targetCheckOf(transport, queue);
  if (dryRun && transport.capabilities.peek) {
    for await (const messages of source.peek(MAX_BATCH_SIZE, max)) {
      const plans = Promise.all(
        messages.filter(isReady).map((one) => plan(one, queue, options, checkTarget)),
      );
      yield {
        items: await firstOf(plans, stop),
        unacknowledged: 0,
        errors: [],
      };
    }
    return;
  }
  const groupWarnings = new GroupWarnings(source);
  const decide = (deliveries: readonly Delivery[]): Promise<(Step & { item: RedriveItem })[]> =>
    Promise.all(deliveries.map(async (delivery) => {
      const item = await plan(delivery, queue, options, checkTarget);
      if (item.skipped) {
        groupWarnings.noteSkipped(delivery);
        return { delivery, item };
      }
      groupWarnings.noteMoved(delivery, item.to);
      return { delivery, item, action: await moveOf(item, delivery.body, source, options) };
    }));
  // A run that picks single messages leaves the others in place. With `max`, the next run must meet other
  // messages, so the skipped ones go to the end. Contract: C186.
  const picks = options.select !== undefined && max === Infinity && removesInPlace(transport);
  for (const inPlace of picks ? [true, false] : [false]) {
    let [restarts, taken, met] = [false, 0, 0];
    // A dry run only looks. With `max`, the next real run must meet other messages.
    const pass = { decide, max, rate, stop, inPlace, keepsOrder: dryRun };
    for await (const batch of batchesOf(source, pass)) {
      const items = batch.steps.map(({ delivery, item, action }): RedriveItem =>
        batch.done.has(delivery)
          ? { ...item, redriven: true, bypassed: (action as Move).marker !== "" }
          : { ...item, skipped: item.skipped ?? "publishFailed" }
      );
      taken += batch.done.size;
      met += items.length;
      // Where another run takes the same messages, leases let both share the rest.
      restarts = inPlace && (batch.contested || isScattered(taken, met - taken)) && !stop.aborted;
      yield { ...batch, items, restarts };
      if (restarts) break;
    }
    if (!restarts) return;
  }
}

/**
 * The readers that give messages: search and export.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { checkOptions, text } from "../../../internal/util/option_checks.ts";
import { companionAdmin } from "../../companion/mod.ts";
import { warn } from "./backlog.ts";
import { LeftBehind } from "./left_behind.ts";
import { selectionOf } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { clientOf } from "../model/client_of.ts";
import { aside } from "../model/location.ts";
import {
  explainNoMatch,
  hiddenDelayedOf,
  hiddenText,
  type Look,
  LOOK_CHECKS,
  matching,
  mayMiss,
} from "./look.ts";
import type { FoundMessage } from "../model/message.ts";
import { maxCount, tally } from "../model/plan.ts";

/** Options of {@linkcode search} and {@linkcode exportMessages}. */
export interface SearchOptions extends Look {
  /**
   * Maximum number of matching messages.
   *
   * @default {Infinity}
   */
  readonly max?: number | undefined;
  /**
   * The `cursor` of a message; the search continues after it.
   *
   * @default {the start of the queue}
   */
  readonly after?: string | undefined;
}

const CHECKS = { ...LOOK_CHECKS, max: maxCount, after: text };
/** An export reads a queue so often at most, while others take its messages. */
const MAX_EXPORT_PASSES = 3;
/** A queue that can hold millions is read only once when it has more messages than this, to bound the memory. */
const MAX_REMEMBERED = 100_000;

/**
 * Yields the messages of a queue that match a filter, in the order of the queue.
 *
 * @param bq The client.
 * @param queue The queue; it can be a dead-letter queue.
 * @param options Filter, maximum and cursor.
 * @returns The messages.
 * @throws {BabelQueueError} `unsupported` where browsing receives messages and `receive` is not
 *   set.
 */
export async function* search(
  bq: BabelQueue,
  queue: string,
  options: SearchOptions = {},
): AsyncIterable<FoundMessage> {
  const { where, ...range } = checkOptions(options, CHECKS);
  const selection = selectionOf(where, clientOf(bq).internals.clock.now());
  for await (const message of matching(bq, queue, selection, range)) yield message.found();
  explainNoMatch(bq, selection, range.after);
}

/**
 * Yields the matching messages as lines of JSON, which keep body, headers, key and native
 * properties exactly. When it ends without an error, a warning, `onUnseen` or `onUnsure`, it has
 * yielded every message that was on the queue throughout. On a fair queue that holds only while its
 * workers are paused, because they move messages between the broker and the companion.
 *
 * @param bq The client.
 * @param queue The queue.
 * @param options As for {@linkcode search}.
 * @returns One line for each message, without the line break.
 * @throws {BabelQueueError} `lease_lost` after the last line, when messages are missing and
 *   `onUnseen` is not set.
 */
export async function* exportMessages(
  bq: BabelQueue,
  queue: string,
  options: SearchOptions = {},
): AsyncIterable<string> {
  const { where, onUnseen, onUnsure, max = Infinity, ...range } = checkOptions(options, CHECKS);
  const { transport, internals: { clock } } = clientOf(bq);
  const selection = selectionOf(where, clock.now());
  const readsInTurn = transport.forLooks?.peekReadsInTurn === true;
  const isChecked = readsInTurn || mayMiss(transport);
  /** The number of lines of each message so far, by its `ref`. */
  let written = isChecked ? new Map<string, number>() : undefined;
  let left = Math.min(max, selection.max);
  let unseen = 0;
  const leftBehind = new LeftBehind();
  const warnUnsure = (workers: number): void =>
    warn(bq, `the export may be incomplete: ${hiddenText(queue, workers)}`);
  for (let pass = 1; pass <= MAX_EXPORT_PASSES; pass++) {
    const known = new Map(written);
    let [isShort, added] = [false, 0];
    unseen = 0;
    const onShort = (): void => void (isShort = true);
    const look = {
      ...range,
      max,
      ...(isChecked && { onShort, onUnseen: (count: number) => unseen = count }),
      ...(pass === 1 && { onUnsure: onUnsure ?? warnUnsure }),
    };
    for await (const message of matching(bq, queue, selection, look)) {
      if (written !== undefined) {
        const { ref } = message;
        const copies = known.get(ref) ?? 0;
        if (copies > 0) {
          known.set(ref, copies - 1);
          continue;
        }
        tally(written, ref);
        if (readsInTurn && pass === 1 && written.size > MAX_REMEMBERED) written = undefined;
      }
      added++;
      leftBehind.add(message);
      yield exportLine(message, transport.name);
      if (--left === 0) return await leftBehind.warn(bq, range.signal);
    }
    if (pass === 1) {
      explainNoMatch(bq, selection, range.after);
      await warnOfDelayed(bq, queue, range.signal);
    }
    if (!isShort) return await leftBehind.warn(bq, range.signal);
    if (written === undefined) break;
    // What the last pass has still found, the others had missed. So it may have missed as many.
    if (pass === MAX_EXPORT_PASSES && !readsInTurn) unseen ||= added;
  }
  await leftBehind.warn(bq, range.signal);
  if (unseen === 0) return;
  if (onUnseen) return void await onUnseen(unseen);
  const why = `a worker or another operator holds about ${unseen} of its messages; export it again`;
  throw new BabelQueueError("lease_lost", `Cannot export all of '${queue}': ${why}`);
}

/** Names the messages that wait for their time where no look sees them. */
async function warnOfDelayed(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<void> {
  const lacks = (count: number | undefined, where: string): void => {
    if (count) {
      warn(bq, `the export omits the delayed messages of '${queue}' ${where}: ${count} now`);
    }
  };
  lacks(await hiddenDelayedOf(bq, queue, signal), "that the broker does not show");
  if (bq.internals.companion === undefined) return;
  const timers = await aside(
    bq,
    signal,
    async () => await (await companionAdmin(bq)).countTimers(queue),
  );
  lacks(timers?.count, "that wait in the companion");
}

/**
 * Searches and exports the messages of a queue.
 *
 * An export must be complete, but on some brokers a scan misses messages that a consumer holds or
 * that change state meanwhile. If a scan sees fewer messages than the broker counted, the export
 * scans again, within the limits below, and skips what it has already yielded. It then reports how
 * many messages still seem to be missing.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { checkOptions, text } from "../../../internal/util/option_checks.ts";
import { companionAdmin } from "../../companion/mod.ts";
import { warn } from "./backlog.ts";
import { LeftBehind } from "./left_behind.ts";
import { compileSelection } from "../filter/access.ts";
import type { Selection } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { tryOptionalQuery } from "../model/location.ts";
import {
  countHiddenDelayed,
  describeHiddenMessages,
  explainNoMatch,
  type Look,
  LOOK_CHECKS,
  mayMissHeld,
  scanMatching,
} from "./look.ts";
import type { FoundMessage } from "../model/message.ts";
import { checkMaxOption, tally } from "../model/plan.ts";

/** Options of {@linkcode search} and {@linkcode exportMessages}. */
export interface SearchOptions extends Look {
  /**
   * Maximum number of matching messages.
   *
   * @default {Infinity}
   */
  readonly max?: number | undefined;
  /**
   * The `cursor` of a message. The search continues after that message.
   *
   * @default {the start of the queue}
   */
  readonly after?: string | undefined;
}

const CHECKS = { ...LOOK_CHECKS, max: checkMaxOption, after: text };
/** Maximum number of times that an export scans a queue while others are taking its messages. */
const MAX_EXPORT_PASSES = 3;
/**
 * Bounds an export's memory on Redis (`peekReadsInTurn`), where a queue can hold millions of
 * messages. Past this many, the export stops remembering what it has yielded and scans only once.
 */
const MAX_TRACKED_MESSAGES = 100_000;

/**
 * Yields the messages of a queue that match a filter, in queue order.
 *
 * @param bq The client.
 * @param queue A work queue or a dead-letter queue.
 * @param options The filter, the maximum number of matches, and a cursor.
 * @returns The matching messages.
 * @throws {BabelQueueError} `unsupported` if browsing would receive messages and `receive` is not
 *   set.
 */
export async function* search(
  bq: BabelQueue,
  queue: string,
  options: SearchOptions = {},
): AsyncIterable<FoundMessage> {
  const { where, ...range } = checkOptions(options, CHECKS);
  const selection = compileSelection(bq, where);
  for await (const message of scanMatching(bq, queue, selection, range)) {
    yield message.toFoundMessage();
  }
  explainNoMatch(bq, selection, range.after);
}

/**
 * Yields the matching messages as JSON lines that preserve the body, headers, key and native
 * properties exactly.
 *
 * If the export finishes with no error, no warning and no call of `onUnseen` or `onUnsure`, it
 * includes every message that was on the queue the whole time. For a fair queue, that is true only
 * while its workers are paused, because they move messages between the broker and the companion.
 * On Redis, it can miss a message that is running, or that changes state during the export.
 *
 * @param bq The client.
 * @param queue A work queue or a dead-letter queue.
 * @param options As for {@linkcode search}.
 * @returns One line for each message, without the line break.
 * @throws {BabelQueueError} `lease_lost` after the last line, if messages are missing and
 *   `onUnseen` is not set.
 */
export async function* exportMessages(
  bq: BabelQueue,
  queue: string,
  options: SearchOptions = {},
): AsyncIterable<string> {
  const { where, ...otherOptions } = checkOptions(options, CHECKS);
  yield* exportSelection(bq, queue, compileSelection(bq, where), otherOptions);
}

/** Like {@linkcode exportMessages}, for a compiled filter and checked options. */
export async function* exportSelection(
  bq: BabelQueue,
  queue: string,
  selection: Selection,
  { onUnseen, onUnsure, max = Infinity, ...range }: Omit<SearchOptions, "where"> = {},
): AsyncIterable<string> {
  const { transport } = bq;
  // Reading each message state in a separate step can miss a message that changes state.
  const readsInSteps = transport.forLooks?.peekReadsInTurn === true;
  const mayMissMessages = readsInSteps || mayMissHeld(transport);
  // Counts the yielded lines by `ref`, a hash of the message that identical messages share.
  // Undefined if there will be no second pass.
  let copiesByRef = mayMissMessages ? new Map<string, number>() : undefined;
  let remaining = Math.min(max, selection.max);
  let unseenCount = 0;
  const leftBehind = new LeftBehind();
  const checkForRepeat = createRepeatCheck(bq, queue);
  const warnMayBeIncomplete = (workers: number): void =>
    warn(bq, `the export may be incomplete: ${describeHiddenMessages(queue, workers)}`);
  for (let pass = 1; pass <= MAX_EXPORT_PASSES; pass++) {
    const copiesToSkip = new Map(copiesByRef);
    let sawTooFew = false;
    let addedCount = 0;
    unseenCount = 0;
    const onMissing = (): void => void (sawTooFew = true);
    const scanOptions = {
      ...range,
      max,
      ...(mayMissMessages && { onMissing, onUnseen: (count: number) => unseenCount = count }),
      ...(pass === 1 && { onUnsure: onUnsure ?? warnMayBeIncomplete }),
    };
    for await (const message of scanMatching(bq, queue, selection, scanOptions)) {
      if (copiesByRef !== undefined) {
        const { ref } = message;
        const copies = copiesToSkip.get(ref) ?? 0;
        if (copies > 0) {
          copiesToSkip.set(ref, copies - 1);
          continue;
        }
        tally(copiesByRef, ref);
        if (readsInSteps && pass === 1 && copiesByRef.size > MAX_TRACKED_MESSAGES) {
          copiesByRef = undefined;
        }
      }
      if (readsInSteps) checkForRepeat(message.id, `${pass} ${message.state}`);
      addedCount++;
      leftBehind.add(message);
      yield exportLine(message, transport.name);
      remaining--;
      if (remaining === 0) return await leftBehind.warn(bq, range.signal);
    }
    if (pass === 1) {
      explainNoMatch(bq, selection, range.after);
      await warnAboutDelayed(bq, queue, range.signal);
    }
    if (!sawTooFew) return await leftBehind.warn(bq, range.signal);
    if (copiesByRef === undefined) break;
    // If even the last pass found new messages, assume that as many may still be missing.
    if (pass === MAX_EXPORT_PASSES && !readsInSteps) unseenCount ||= addedCount;
  }
  await leftBehind.warn(bq, range.signal);
  if (unseenCount === 0) return;
  if (onUnseen) {
    await onUnseen(unseenCount);
    return;
  }
  const why =
    `a worker or another operator is holding about ${unseenCount} of its messages; run the ` +
    "export again";
  throw new BabelQueueError("lease_lost", `Cannot export all of '${queue}': ${why}`);
}

/**
 * Returns a function that warns once if an id appears in two steps of an export. Both lines stay in
 * the export, because different messages can share an id.
 */
function createRepeatCheck(bq: BabelQueue, queue: string): (id: string, step: string) => void {
  const stepsById = new Map<string, string>();
  let hasWarned = false;
  return (id, step) => {
    if (hasWarned || id === "") return;
    const earlierStep = stepsById.get(id) ?? step;
    if (stepsById.size < MAX_TRACKED_MESSAGES) stepsById.set(id, step);
    if (earlierStep === step) return;
    hasWarned = true;
    warn(
      bq,
      `the export may repeat messages that workers took from '${queue}' meanwhile; for an exact ` +
        "export, stop the workers",
    );
  };
}

/** Warns about delayed messages that the export cannot see, on the broker or in the companion. */
async function warnAboutDelayed(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<void> {
  const warnOmitted = (count: number | undefined, location: string): void => {
    if (count) {
      warn(
        bq,
        `the export omits the delayed messages ${location} (currently ${count} for '${queue}')`,
      );
    }
  };
  warnOmitted(await countHiddenDelayed(bq, queue, signal), "that the broker does not show");
  if (bq.internals.companion === undefined) return;
  const timers = await tryOptionalQuery(
    bq,
    signal,
    async () => await (await companionAdmin(bq)).countTimers(queue),
  );
  warnOmitted(timers?.count, "that are waiting in the companion");
}

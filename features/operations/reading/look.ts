/**
 * Browses a queue without removing its messages. Searches, exports, groups and plans share this
 * scan. In identifiers, a _look_ is one such browse, and the _line_ is the backlog that a fair queue
 * keeps in the companion's store.
 *
 * How a scan reads the broker depends on the transport's capabilities:
 *
 * - With `peek` alone, browsing has no side effects.
 * - With `peek` and `peekReceives`, the transport receives the messages and requeues them.
 * - Without `peek`, the scan receives each message and republishes it to the end of the queue.
 *   If it needs only the first few dead letters, it may requeue them instead (see `mayRequeueHead`).
 *
 * The last two can disturb the queue, so the caller must opt in with `receive`.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { leaveAll, MAX_BATCH_SIZE, runPass } from "../../redrive/batch.ts";
import type { ShortPass } from "../../redrive/head.ts";
import { Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import {
  abortSignal,
  callable,
  flag,
  type OptionCheck,
} from "../../../internal/util/option_checks.ts";
import { assertQueueName } from "../../../transports/kit/rules.ts";
import type { Transport } from "../../../transports/kit/transport.ts";
import { isLineCursor } from "../../companion/fair/line_reader.ts";
import { isDeadLetterQueue, type LineReadOptions, readLineEntries, warn } from "./backlog.ts";
import { requireClient } from "../model/client_of.ts";
import type { Where } from "../filter/fields.ts";
import type { Selection } from "../filter/match.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { ParsedMessage, type RawMessage } from "../model/message.ts";

/** Options of every operation that browses messages. */
export interface Look {
  /**
   * The filter that messages must match.
   *
   * @default {every message}
   */
  readonly where?: Where | undefined;
  /**
   * Aborts the operation, which then rejects with the signal's reason.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
  /**
   * Allows browsing on a broker that can only browse by receiving. {@linkcode lookCost} describes
   * the side effects.
   *
   * @default {false}
   */
  readonly receive?: boolean | undefined;
  /**
   * Called at the end of the queue with the number of messages that the broker counts but browsing
   * did not find, because a worker or another operator held them. It is never called with 0.
   *
   * @default {undefined}
   */
  readonly onUnseen?: ((count: number) => unknown) | undefined;
  /**
   * Called with the number of workers on the queue, if the broker neither shows nor counts the
   * messages that workers hold. It is never called with 0.
   *
   * @default {undefined}
   */
  readonly onUnsure?: ((workers: number) => unknown) | undefined;
  /**
   * Called with the message count and the queue's name before the operation cycles through a whole
   * queue by republishing its messages. A plan also calls it while being applied.
   *
   * @default {undefined}
   */
  readonly onWholeQueue?: ((count: number, queue: string) => unknown) | undefined;
}

/** Validators for {@linkcode Look}. The filter is validated later, by `compileFilter`. */
export const LOOK_CHECKS: Readonly<Record<keyof Look, OptionCheck>> = {
  where: () => {},
  signal: abortSignal,
  receive: flag,
  onUnseen: callable,
  onUnsure: callable,
  onWholeQueue: callable,
};

export interface ScanOptions extends Omit<Look, "where"> {
  /** Maximum number of messages to read. */
  readonly max?: number | undefined;
  readonly after?: string | undefined;
  /** Set if the caller will probably stop early, so that requeueing may replace republishing. */
  readonly shortPass?: ShortPass | undefined;
  /** Called if the scan saw fewer messages than it first counted, even if they are now gone. */
  readonly onMissing?: (() => void) | undefined;
}

/** For a peek without side effects. Each batch's timeout costs as much as reading ten messages. */
const PEEK_BATCH_SIZE = 250;

/**
 * Describes the side effects of browsing messages on this client's broker.
 *
 * @param bq The client.
 * @returns An explanation for the user, or undefined if browsing has no side effects.
 */
export function lookCost(bq: BabelQueue): string | undefined {
  const { name, capabilities, forLooks } = requireClient(bq).transport;
  if (!capabilities.peek) {
    return [
      `On '${name}', browsing receives each message and republishes it to the end of its queue.`,
      requeuesInPlace(bq.transport)
        ? "If you browse only the first few messages of a dead-letter queue, they are put back " +
          "in place instead, where the broker allows it. On any other queue, browsing even one " +
          "message republishes every message, to preserve the order."
        : "On an ordered queue, browsing even one message republishes every message, to " +
          "preserve the order.",
      "The order changes if browsing is interrupted or a new message arrives, and a crash can " +
      "leave duplicates.",
      forLooks?.rewriteChanges,
      forLooks?.caution,
    ].filter((sentence) => sentence !== undefined).join(" ");
  }
  if (!capabilities.peekReceives) return undefined;
  return `On '${name}', browsing receives the messages and requeues them. Workers cannot see the ` +
    "messages in the meantime, and the broker may increase their delivery count or reorder " +
    "them.";
}

/** Returns true if the broker cannot peek, but a requeued message keeps its position. */
function requeuesInPlace({ capabilities: { peek, size, order }, policy }: Transport): boolean {
  return !peek && size && order === "queue" && policy.returnsInPlace === true;
}

/**
 * Returns true if a scan may hold a queue's first messages and requeue them, instead of
 * republishing them. A work queue does not qualify, because its messages would count as
 * redelivered.
 */
export function mayRequeueHead(bq: BabelQueue, queue: string): boolean {
  return requeuesInPlace(bq.transport) && isDeadLetterQueue(bq, queue);
}

/** Throws if browsing has side effects and the user has not accepted them with `receive`. */
export function assertMayBrowse(
  bq: BabelQueue,
  subject: string,
  receive: boolean | undefined,
): void {
  const cost = lookCost(bq);
  if (cost === undefined || receive) return;
  const message = `Cannot browse ${subject} without the option 'receive': ${cost}`;
  throw new BabelQueueError("unsupported", message);
}

/** Returns true if browsing skips messages that consumers hold, although the broker counts them. */
export function mayMissHeld({ capabilities, forLooks }: Transport): boolean {
  const { peek, peekReceives, size } = capabilities;
  return size && (!peek || peekReceives === true || forLooks?.peekHidesInFlight === true);
}

/** Returns a sentence fragment on why browsing may be incomplete while workers are running. */
export function describeHiddenMessages(queue: string, workerCount: number): string {
  const who = workerCount === 1
    ? `the worker on '${queue}' is holding`
    : `the ${workerCount} workers on '${queue}' are holding`;
  return `the broker does not show the messages that ${who}`;
}

/** Counts the broker's delayed messages that browsing cannot see. Returns 0 if counting fails. */
export async function countHiddenDelayed(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<number> {
  const { capabilities: { peek, size }, forLooks } = bq.transport;
  if (!size || (peek && !forLooks?.peekHidesDelayed)) return 0;
  return (await tryOptionalQuery(bq, signal, () => bq.transport.size!(queue)))?.delayed ?? 0;
}

/** Counts the queue's workers, if the broker leaves their messages out of its counts. */
async function countWorkers(bq: BabelQueue, source: Source, stop: AbortSignal): Promise<number> {
  const { forLooks, forTools } = bq.transport;
  if (!forLooks?.countHidesInFlight) return 0;
  return (await tryOptionalQuery(bq, stop, async () => await forTools?.useOf?.(source.queue)))
    ?.consumers ?? 0;
}

/** Counts the messages that a scan should see. Returns 0 if the broker refuses to count. */
async function countExpected(source: Source): Promise<number> {
  try {
    const { ready, inFlight, delayed } = await source.size();
    return ready + (inFlight ?? 0) + (source.transport.forLooks?.peekReadsInTurn ? delayed : 0);
  } catch (error) {
    if (error instanceof BabelQueueError && error.code === "unsupported") return 0;
    throw error;
  }
}

/** Yields the broker's messages and then the line's. A cursor into the line skips the broker. */
export async function* scan(
  bq: BabelQueue,
  queue: string,
  options: ScanOptions & Pick<LineReadOptions, "onUnread">,
): AsyncGenerator<readonly RawMessage[]> {
  const { signal, onUnread = (text) => warn(bq, text) } = options;
  const lineCursor = isLineCursor(options.after) ? options.after : undefined;
  let max = options.max ?? Infinity;
  const brokerBatches = lineCursor === undefined ? scanBroker(bq, queue, options) : [];
  for await (const batch of brokerBatches) {
    max -= batch.length;
    yield batch;
  }
  const linePages = readLineEntries(bq, queue, { signal, max, after: lineCursor, onUnread });
  for await (const page of linePages) yield page.map(({ message }) => message);
}

/** Yields the messages on the broker in batches, and reports any that it may have missed. */
export async function* scanBroker(
  bq: BabelQueue,
  queue: string,
  options: ScanOptions,
): AsyncGenerator<readonly RawMessage[]> {
  const { signal = new AbortController().signal, receive, max = Infinity, after } = options;
  const { onUnseen, onUnsure, onMissing } = options;
  assertQueueName(queue);
  assertMayBrowse(bq, `'${queue}'`, receive);
  const { name, capabilities } = bq.transport;
  if (after !== undefined && !capabilities.peek) {
    const message =
      `Cannot continue from a cursor: '${name}' can only browse a queue from its start; leave out the option 'after'`;
    throw new BabelQueueError("unsupported", message);
  }
  const source = new Source(bq, queue, signal);
  try {
    await source.connect();
    await source.lock(); // Waits for a lock against other operators, if the broker needs one.
    // If the broker does not count the messages that workers hold, report the number of workers.
    const workerCount = onUnsure ? await countWorkers(bq, source, signal) : 0;
    if (workerCount > 0) await onUnsure!(workerCount);
    const reportsMissing = onMissing || (onUnseen && mayMissHeld(bq.transport));
    const expectedCount = reportsMissing && after === undefined ? await countExpected(source) : 0;
    const shortPass = mayRequeueHead(bq, queue) ? options.shortPass : undefined;
    let seenCount = 0;
    for await (const batch of readBatches(source, { ...options, shortPass }, signal)) {
      seenCount += batch.length;
      yield batch;
    }
    signal.throwIfAborted();
    if (seenCount >= Math.min(expectedCount, max)) return;
    onMissing?.();
    // Count again, so that messages that were removed during the scan are not reported as held.
    const unseenCount = Math.min(expectedCount, await countExpected(source)) - seenCount;
    if (unseenCount > 0) await onUnseen?.(unseenCount);
  } finally {
    await source.close();
  }
}

async function* readBatches(
  source: Source,
  { max = Infinity, after, shortPass, onWholeQueue }: ScanOptions,
  stop: AbortSignal,
): AsyncGenerator<readonly RawMessage[]> {
  const { peek, peekReceives, size } = source.transport.capabilities;
  if (peek) return yield* source.peek(peekReceives ? MAX_BATCH_SIZE : PEEK_BATCH_SIZE, max, after);
  const length = size ? (await source.size()).ready : undefined;
  // Do not subscribe to an empty queue: if the queue does not exist, that would create it.
  if (length === 0) return;
  // Without `peek`, run a redrive pass that moves nothing: it receives and puts back each message.
  const pass = { decide: leaveAll, max, rate: Infinity, inPlace: false, keepsOrder: true, stop };
  const batches = runPass(source, { ...pass, length, shortPass, onWholeQueue });
  for await (const { steps, errors } of batches) {
    if (errors.length > 0) throw errors[0];
    yield steps.map(({ delivery }) => delivery);
  }
}

/** Yields the first `options.max` messages that match the filter. */
export async function* scanMatching(
  bq: BabelQueue,
  queue: string,
  selection: Selection,
  options: ScanOptions,
): AsyncGenerator<ParsedMessage> {
  let remaining = Math.min(options.max ?? Infinity, selection.max);
  // With a filter, there is no telling how many messages must be read to find enough matches.
  const max = selection.matchesAll && !selection.isRestricted ? remaining : Infinity;
  const shortPass = remaining < Infinity ? { expected: max, mayReorder: true } : undefined;
  for await (const batch of scan(bq, queue, { ...options, max, shortPass })) {
    for (const stored of batch) {
      options.signal?.throwIfAborted();
      const message = new ParsedMessage(queue, stored, bq.internals.limits);
      if (!selection.matches(message)) continue;
      yield message;
      remaining--;
      if (remaining === 0) return;
    }
  }
}

/**
 * Emits the filter's warnings, such as that a field looked encrypted, if the search found nothing.
 * They are suppressed after any match, because they can be false alarms: a checksum also looks like
 * ciphertext. A cursor (`after`) implies a match on an earlier page. A negated term that seems
 * mistyped is always reported.
 */
export function explainNoMatch(bq: BabelQueue, selection: Selection, after?: string): void {
  const nearMiss = selection.nearMiss();
  if (nearMiss !== undefined) return warn(bq, nearMiss);
  if (selection.hasMatched() || after !== undefined) return;
  for (const warning of selection.warnings) warn(bq, warning);
}

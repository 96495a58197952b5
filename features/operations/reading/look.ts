/**
 * Looking at a queue: what it costs, and the one scan that all readers and plans use.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { batchesOf, leaveAll, MAX_BATCH_SIZE } from "../../redrive/batch.ts";
import type { Few } from "../../redrive/head.ts";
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
import { isLineCursor } from "../../companion/fair/waiting.ts";
import { entriesOf, isDeadLetterQueue, type LineLook, warn } from "./backlog.ts";
import { clientOf } from "../model/client_of.ts";
import type { Where } from "../filter/fields.ts";
import type { Selection } from "../filter/match.ts";
import { aside } from "../model/location.ts";
import { Examined, type Stored } from "../model/message.ts";

/** Options of every operation that browses messages. */
export interface Look {
  /**
   * The filter.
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
   * Called with the number of messages that the broker counts but browsing did not find, because a
   * worker or another operator held them. It is called at the end of the queue, and never with 0.
   *
   * @default {undefined}
   */
  readonly onUnseen?: ((count: number) => unknown) | undefined;
  /**
   * Called with the number of workers on the queue, where the broker neither shows nor counts the
   * messages that they hold. It is never called with 0.
   *
   * @default {undefined}
   */
  readonly onUnsure?: ((workers: number) => unknown) | undefined;
  /**
   * Called before the operation goes through a whole queue by republishing its messages, with their
   * number and the queue. A plan also calls it while it is applied.
   *
   * @default {undefined}
   */
  readonly onWholeQueue?: ((count: number, queue: string) => unknown) | undefined;
}

/** The checks of {@linkcode Look}. `selectionOf` checks the filter. */
export const LOOK_CHECKS: Readonly<Record<keyof Look, OptionCheck>> = {
  where: () => {},
  signal: abortSignal,
  receive: flag,
  onUnseen: callable,
  onUnsure: callable,
  onWholeQueue: callable,
};

/** The part of a queue that a scan reads. */
export interface Range extends Omit<Look, "where"> {
  /** Maximum number of messages to read. */
  readonly max?: number | undefined;
  readonly after?: string | undefined;
  /** Set when the reader will likely have enough before the end of the queue. */
  readonly few?: Few | undefined;
  /** Called when the scan has met fewer messages than there were at its start. Others may have removed them. */
  readonly onShort?: (() => void) | undefined;
}

/** Messages in one batch of a free look. Each batch has a timeout, which costs as much as ten messages. */
const LOOK_BATCH_SIZE = 250;

/**
 * Describes the side effects of browsing messages on this client's broker.
 *
 * @param bq The client.
 * @returns Sentences for the user; undefined if browsing has no side effects.
 */
export function lookCost(bq: BabelQueue): string | undefined {
  const { name, capabilities, forLooks } = clientOf(bq).transport;
  if (!capabilities.peek) {
    return [
      `On '${name}', browsing receives each message and republishes it to the end of its queue.`,
      putsBack(bq.transport)
        ? "A look at the first few dead letters puts them back in place where the broker can. To keep its " +
          "order, even a peek at one message cycles through the whole of any other queue."
        : "To keep the order, even a peek at one message cycles through the whole of an ordered queue.",
      "An interruption or a message that arrives meanwhile changes the order, and a crash can leave duplicates.",
      forLooks?.rewriteChanges,
      forLooks?.caution,
    ].filter((sentence) => sentence !== undefined).join(" ");
  }
  if (!capabilities.peekReceives) return undefined;
  return `On '${name}', browsing receives the messages and requeues them. Workers do not see them ` +
    "meanwhile, and the broker may count a delivery or change their order.";
}

/** Returns true when the broker has no peek, but takes received messages back in their place. */
function putsBack({ capabilities: { peek, size, order }, policy }: Transport): boolean {
  return !peek && size && order === "queue" && policy.returnsInPlace === true;
}

/** Returns true when a pass may hold the first messages of a queue. A return would mark those of a work queue. */
export function mayHold(bq: BabelQueue, queue: string): boolean {
  return putsBack(bq.transport) && isDeadLetterQueue(bq, queue);
}

/** Refuses a look that costs something, unless the user asked for it. */
export function assertMayLook(bq: BabelQueue, at: string, receive: boolean | undefined): void {
  const cost = lookCost(bq);
  if (cost === undefined || receive) return;
  const message = `Cannot browse ${at} without the option 'receive': ${cost}`;
  throw new BabelQueueError("unsupported", message);
}

/** Returns true when a look passes over the messages that others hold, so that only a count can show them. */
export function mayMiss({ capabilities, forLooks }: Transport): boolean {
  const { peek, peekReceives, size } = capabilities;
  return size && (!peek || peekReceives === true || forLooks?.peekHidesInFlight === true);
}

/** Says why a look beside workers may not be complete, as a part of a sentence. */
export function hiddenText(queue: string, workers: number): string {
  const who = workers === 1
    ? `the worker of '${queue}' holds`
    : `the ${workers} workers of '${queue}' hold`;
  return `the broker does not show what ${who}`;
}

/** Counts the delayed messages that the broker has and no look sees. */
export async function hiddenDelayedOf(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<number> {
  const { capabilities: { peek, size }, forLooks } = bq.transport;
  if (!size || (peek && !forLooks?.peekHidesDelayed)) return 0;
  return (await aside(bq, signal, () => bq.transport.size!(queue)))?.delayed ?? 0;
}

/** Counts the workers whose messages no count shows. */
async function hiddenWorkersOf(bq: BabelQueue, source: Source, stop: AbortSignal): Promise<number> {
  const { forLooks, forTools } = bq.transport;
  if (!forLooks?.countHidesInFlight) return 0;
  return (await aside(bq, stop, async () => await forTools?.useOf?.(source.queue)))?.consumers ?? 0;
}

/** Counts the messages that a look should meet; 0 where the broker refuses to count. */
async function countOf(source: Source): Promise<number> {
  try {
    const { ready, inFlight, delayed } = await source.size();
    return ready + (inFlight ?? 0) + (source.transport.forLooks?.peekReadsInTurn ? delayed : 0);
  } catch (error) {
    if (error instanceof BabelQueueError && error.code === "unsupported") return 0;
    throw error;
  }
}

/** Yields the messages of a queue in batches: those on the broker, and then those of its line. It removes none. */
export async function* scan(
  bq: BabelQueue,
  queue: string,
  range: Range & Pick<LineLook, "onUnread">,
): AsyncGenerator<readonly Stored[]> {
  const { signal, onUnread = (text) => warn(bq, text) } = range;
  const after = isLineCursor(range.after) ? range.after : undefined;
  let max = range.max ?? Infinity;
  for await (const batch of after === undefined ? scanBroker(bq, queue, range) : []) {
    max -= batch.length;
    yield batch;
  }
  for await (const page of entriesOf(bq, queue, { signal, max, after, onUnread })) {
    yield page.map(({ message }) => message);
  }
}

/** Yields the messages that the broker has. */
export async function* scanBroker(
  bq: BabelQueue,
  queue: string,
  range: Range,
): AsyncGenerator<readonly Stored[]> {
  const { signal = new AbortController().signal, receive, max = Infinity, after } = range;
  const { onUnseen, onUnsure, onShort } = range;
  assertQueueName(queue);
  assertMayLook(bq, `'${queue}'`, receive);
  const { name, capabilities } = bq.transport;
  if (after !== undefined && !capabilities.peek) {
    const message =
      `Cannot continue from a cursor: '${name}' can only browse a queue from its start; leave out the option 'after'`;
    throw new BabelQueueError("unsupported", message);
  }
  const source = new Source(bq, queue, signal);
  try {
    await source.connect();
    await source.takeTurn();
    const workers = onUnsure ? await hiddenWorkersOf(bq, source, signal) : 0;
    if (workers > 0) await onUnsure!(workers);
    const checks = after === undefined && (onShort || (onUnseen && mayMiss(bq.transport)));
    const before = checks ? await countOf(source) : 0;
    const few = mayHold(bq, queue) ? range.few : undefined;
    let met = 0;
    for await (const batch of batchesOn(source, { ...range, few }, signal)) {
      met += batch.length;
      yield batch;
    }
    signal.throwIfAborted();
    if (met >= Math.min(before, max)) return;
    onShort?.();
    const unseen = Math.min(before, await countOf(source)) - met;
    if (unseen > 0) await onUnseen?.(unseen);
  } finally {
    await source.close();
  }
}

async function* batchesOn(
  source: Source,
  { max = Infinity, after, few, onWholeQueue }: Range,
  stop: AbortSignal,
): AsyncGenerator<readonly Stored[]> {
  const { peek, peekReceives, size } = source.transport.capabilities;
  if (peek) return yield* source.peek(peekReceives ? MAX_BATCH_SIZE : LOOK_BATCH_SIZE, max, after);
  const length = size ? (await source.size()).ready : undefined;
  // A subscription would create a queue that does not exist.
  if (length === 0) return;
  const pass = { decide: leaveAll, max, rate: Infinity, inPlace: false, keepsOrder: true, stop };
  for await (const { steps, errors } of batchesOf(source, { ...pass, length, few, onWholeQueue })) {
    if (errors.length > 0) throw errors[0];
    yield steps.map(({ delivery }) => delivery);
  }
}

/** Yields the first `max` messages that match. */
export async function* matching(
  bq: BabelQueue,
  queue: string,
  selection: Selection,
  range: Range,
): AsyncGenerator<Examined> {
  let left = Math.min(range.max ?? Infinity, selection.max);
  const max = selection.all ? left : Infinity;
  const few = left < Infinity ? { expected: max, mayReorder: true } : undefined;
  for await (const batch of scan(bq, queue, { ...range, max, few })) {
    for (const stored of batch) {
      range.signal?.throwIfAborted();
      const message = new Examined(queue, stored, bq.internals.limits);
      if (!selection.matches(message)) continue;
      yield message;
      if (--left === 0) return;
    }
  }
}

/**
 * Says why a finished search has found nothing, if its filter has met ciphertext. A checksum looks
 * the same, so it is silent after any match, also one on the page before the cursor `after`.
 */
export function explainNoMatch(bq: BabelQueue, selection: Selection, after?: string): void {
  if (selection.hasMatched() || after !== undefined) return;
  for (const warning of selection.warnings) warn(bq, warning);
}

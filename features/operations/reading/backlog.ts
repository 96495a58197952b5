/**
 * Reads a fair queue's _line_: its backlog of ready messages, which waits in the _companion_ (a
 * store alongside the broker). Searches and drops read the line as well as the broker's queue.
 *
 * @module
 */

import { asError, codeOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { type Entry, linePages, type LineRange } from "../../companion/fair/line_reader.ts";
import { StoredQueues } from "../../companion/timers/stored_queues.ts";
import { workQueueOf } from "../../redrive/fan_out.ts";

/** Ends the name of the dead-letter _sub-queue_ that Service Bus keeps for each queue. */
export const SUB_QUEUE_SUFFIX = "/$deadletterqueue";

export interface LineReadOptions extends LineRange {
  readonly signal?: AbortSignal | undefined;
  /**
   * Called with a warning, instead of throwing, if the companion is unreachable. Most queues have
   * no line, so that failure must not stop an operation from browsing the broker.
   */
  readonly onUnread?: ((text: string) => void) | undefined;
}

/** Returns true if `queue` is named like the dead-letter queue of some queue. */
export function isDeadLetterQueue({ internals }: BabelQueue, queue: string): boolean {
  // For the empty name this gives the suffix, or the whole name of a shared dead-letter queue.
  const suffix = internals.deadLetterQueueOf("");
  return internals.deadLetterQueueOf(queue.slice(0, -suffix.length)) === queue ||
    workQueueOf(queue, internals.deadLetterQueueOf) !== undefined ||
    queue.toLowerCase().endsWith(SUB_QUEUE_SUFFIX);
}

/** Yields a line's entries in batches; nothing without a companion or for a dead-letter queue. */
export async function* readLineEntries(
  bq: BabelQueue,
  queue: string,
  { signal, onUnread, ...range }: LineReadOptions,
): AsyncGenerator<readonly Entry[]> {
  if (bq.internals.companion === undefined || isDeadLetterQueue(bq, queue)) return;
  try {
    for await (const page of linePages(await linkOf(bq), queue, range)) {
      signal?.throwIfAborted();
      yield page;
    }
  } catch (error) {
    signal?.throwIfAborted();
    if (onUnread === undefined || codeOf(error) !== "connection") throw error;
    const reason = asError(error).message;
    onUnread(
      `This result may be incomplete: if '${queue}' is a fair queue, some of its messages may be ` +
        `waiting in the companion, which could not be read. ${reason}`,
    );
  }
}

/** Returns the queues that have a line, or an empty list if the companion cannot be read. */
export async function queuesWithLine(bq: BabelQueue): Promise<string[]> {
  if (bq.internals.companion === undefined) return [];
  const link = await linkOf(bq);
  // `list(true)` lists only lines, and leaves out the queues' timers.
  const storedLines = link.calls.isDown
    ? []
    : await new StoredQueues(link).list(true).catch(() => []);
  return storedLines.map(({ queue }) => queue);
}

/** Emits a warning event, for an operation whose result is incomplete. */
export function warn(bq: BabelQueue, message: string): void {
  bq.internals.emit({ type: "warning", level: "warn", code: "transport", message });
}

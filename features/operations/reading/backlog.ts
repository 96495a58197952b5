/**
 * The ready messages that wait in the companion, in the line of a fair queue.
 *
 * @module
 */

import { asError, codeOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { type Entry, linePages, type LineRange } from "../../companion/fair/waiting.ts";
import { StoredQueues } from "../../companion/timers/stored_queues.ts";

/** A read of a line. */
export interface LineLook extends LineRange {
  readonly signal?: AbortSignal | undefined;
  /** Hears that the companion has failed. Most queues have no line, so that must not end a look at the broker. */
  readonly onUnread?: ((text: string) => void) | undefined;
}

/** Returns true for the dead-letter queue of any queue, by its name. */
export function isDeadLetterQueue({ internals }: BabelQueue, queue: string): boolean {
  const ending = internals.deadLetterQueueOf("");
  return internals.deadLetterQueueOf(queue.slice(0, -ending.length)) === queue;
}

/** Yields the entries of a work queue in batches. Without `onUnread`, a companion that fails is an error. */
export async function* entriesOf(
  bq: BabelQueue,
  queue: string,
  { signal, onUnread, ...range }: LineLook,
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
    const why = asError(error).message;
    onUnread(`If '${queue}' is a fair queue, its messages in the companion are left out. ${why}`);
  }
}

/** Returns the queues that have a line; none while the companion is down. */
export async function queuesWithLine(bq: BabelQueue): Promise<string[]> {
  if (bq.internals.companion === undefined) return [];
  const link = await linkOf(bq);
  const found = link.calls.isDown ? [] : await new StoredQueues(link).list(true).catch(() => []);
  return found.map(({ queue }) => queue);
}

/** Emits a warning about an operation that is not complete. */
export function warn(bq: BabelQueue, message: string): void {
  bq.internals.emit({ type: "warning", level: "warn", code: "transport", message });
}

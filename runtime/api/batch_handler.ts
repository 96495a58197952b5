/**
 * The types for `BabelQueue.handleBatch`, whose handler receives several messages in one call.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { HandlerContext } from "./context.ts";

/** One message of a batch. */
export interface BatchItem<Data = JsonObject> {
  /**
   * The payload. If your own middleware wraps the handler, do not modify the payload, because the
   * same object is reused when a failed batch is run again one item at a time.
   */
  readonly data: Data;
  /** This message's context, as a handler registered with `handle` would receive it. */
  readonly ctx: HandlerContext;
  /**
   * Marks this message as failed. When the batch handler finishes, the message is treated as if a
   * handler had thrown `error` for it. The other items are not affected.
   *
   * @throws {BabelQueueError} `closed` when the handler has already finished.
   */
  fail(error?: unknown): void;
}

/** The context of a whole batch. Each item also has a context of its own. */
export interface BatchContext {
  /**
   * Aborted when the signals of all items are aborted: at the timeout, at the shutdown deadline,
   * or when the last lease is lost. Throw when it aborts, as `signal.throwIfAborted()` does.
   */
  readonly signal: AbortSignal;
}

/**
 * Handles several messages of one URN. Returning acknowledges every item on which `fail` was not
 * called, and throwing fails all items. Before a thrown error dead-letters or drops an item, the
 * worker calls the handler again with only that item.
 */
export type BatchHandler<Data = JsonObject> = (
  items: readonly BatchItem<Data>[],
  batch: BatchContext,
) => unknown;

/** A registered batch handler, with its limits on a batch's size and on the wait to fill it. */
export interface BatchRoute {
  readonly handler: BatchHandler<unknown>;
  readonly maxSize: number;
  readonly maxWaitMs: number;
}

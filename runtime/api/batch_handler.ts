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
   * The payload. If a middleware of your own wraps the handler, do not modify the payload: it is
   * reused if the batch fails and the handler is called again with only this item.
   */
  readonly data: Data;
  /** The message's context, the same as a handler registered with `handle` receives. */
  readonly ctx: HandlerContext;
  /**
   * Fails only this message when the handler finishes, as if its own handler had thrown `error`.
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
 * Handles several messages of one URN. Returning acknowledges all items except the failed ones, and
 * throwing fails all of them. If the throw would dead-letter or drop an item, the worker first
 * calls the handler again with only that item.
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

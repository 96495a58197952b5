/**
 * The types of a batch handler.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { HandlerContext } from "./context.ts";

/** One message of a batch. */
export interface BatchItem<Data = JsonObject> {
  /** Its payload. Inside a middleware of your own, do not change it: a single run reuses it. */
  readonly data: Data;
  /** Its context, as a handler of `handle` gets it. */
  readonly ctx: HandlerContext;
  /**
   * Fails only this message when the handler ends, as if its own handler had thrown `error`.
   *
   * @throws {BabelQueueError} `closed` when the handler has already ended.
   */
  fail(error?: unknown): void;
}

/** The context of a whole batch. Each item also has its own. */
export interface BatchContext {
  /**
   * Aborted when the signals of all items are aborted: at the timeout, at the shutdown deadline,
   * or when the last lease is lost. At an abort, throw, as with `signal.throwIfAborted()`.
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

/** A batch handler and its limits. */
export interface BatchRoute {
  readonly handler: BatchHandler<unknown>;
  readonly maxSize: number;
  readonly maxWaitMs: number;
}

/**
 * Runs the write that follows a job's handler, and knows whether any such write is failing.
 *
 * If the store is down after a handler has returned, only the write is retried, until the worker
 * has to requeue the message: at the shutdown deadline, after 15 minutes on RabbitMQ, after 30 s in
 * `consume`, and immediately on a webhook or Lambda.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import { throwStoreOutage } from "./store_waits.ts";

export class LastWrites {
  readonly #retryingContexts: Set<object> = new Set();

  /** True while some job's write has failed, and is being retried. */
  get areFailing(): boolean {
    return this.#retryingContexts.size > 0;
  }

  async writeWithRetries(ctx: MessageContext, write: () => Promise<void>): Promise<void> {
    const onWriteError = (error: unknown): never => {
      this.#retryingContexts.add(ctx);
      throwStoreOutage(error);
    };
    try {
      await ctx.lastWrite(() => write().catch(onWriteError));
    } finally {
      this.#retryingContexts.delete(ctx);
    }
  }
}

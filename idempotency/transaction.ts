/**
 * Effect and mark in one transaction.
 *
 * @module
 */

import type { JsonObject } from "../core/envelope.ts";
import type { Handler, HandlerContext } from "../runtime/context.ts";
import type { SqlTransaction } from "../sql/executor.ts";
import { type Claim, claimed, claimOf, lostClaim } from "./claims.ts";
import { checkStore, type IdempotentOptions, resolveOptions } from "./options.ts";
import { CLAIMING } from "./plugin.ts";
import type { SqlStore } from "./sql_store.ts";

/** Handles one message inside a transaction. What it does through `tx` happens exactly once. */
export type TransactionHandler<Data = JsonObject, Client = unknown> = (
  data: Data,
  ctx: HandlerContext,
  tx: SqlTransaction<Client>,
) => unknown;

/**
 * Runs a handler in a transaction of the store's database and writes the mark in it: what the
 * handler does through `tx`, and that the message was handled, are committed together or not at
 * all. So a message changes this one database exactly once, also after a crash. What the handler
 * does elsewhere is not part of that.
 *
 * With {@linkcode idempotent} on the same store its claim is used; without it the handler claims by itself.
 *
 * @param store The store.
 * @param handler The handler; `tx.client` is what the database's client gives for the transaction.
 * @param options As of {@linkcode idempotent}; not read where the plug-in has the claim.
 * @returns The handler for `bq.handle`.
 * @throws {BabelQueueError} `invalid_option` for something that is no SQL store, or a wrong option.
 *
 * @example Stock that is taken once
 * ```ts ignore
 * const store = sqlStore(postgresExecutor(postgres("postgres://app@db/shop")));
 * await store.migrate();
 * bq.handle(orderCreated, withTransaction(store, async (order, ctx, tx) => {
 *   await tx.execute("UPDATE stock SET left_over = left_over - ? WHERE sku = ?", [order.n, order.sku]);
 * }));
 * ```
 */
export function withTransaction<Data = JsonObject, Client = unknown>(
  store: SqlStore<Client>,
  handler: TransactionHandler<Data, Client>,
  options: IdempotentOptions = {},
): Handler<Data> {
  checkStore(store, [...CLAIMING, "complete"]);
  const resolved = resolveOptions(options);
  return async (data, ctx) => {
    const work = async (claim?: Claim): Promise<void> => {
      await store.executor.transaction(async (tx) => {
        await handler(data, ctx, tx);
        if (claim === undefined) return;
        // Last, so that the row is locked for as short a time as can be.
        if (!await store.complete(tx, claim.id, claim.token, claim.ttlMs)) {
          throw lostClaim(claim.id);
        }
      });
      if (claim !== undefined) claim.marked = true;
    };
    const claim = claimOf(ctx, store);
    await (claim === undefined ? claimed(store, resolved, ctx, work) : work(claim));
  };
}

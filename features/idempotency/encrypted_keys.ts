/**
 * Keeps the `key` of `idempotent` from reading ciphertext, under which no duplicate would be found.
 *
 * @module
 */

import { checkKeyIsClear, type KeyCheck } from "../../internal/util/clear_keys.ts";
import { type HandlerContext, isWorkerContext } from "../../runtime/api/context.ts";

/** Calls `next`, and has `key` checked whenever an inner plugin decrypts the payload. */
export async function withKeyCheck(
  ctx: HandlerContext,
  key: (ctx: HandlerContext) => string,
  next: () => Promise<void>,
): Promise<void> {
  if (!isWorkerContext(ctx)) return await next();
  const run = ctx["~run"];
  const outerCheck = run.checkKeys;
  const keyOf = (data: unknown): string => {
    // The copy keeps the fields that a middleware has added to the context.
    const probe = Object.assign(ctx.with(data), ctx);
    // The envelope always holds the ciphertext, so a key that reads it there must change too.
    Object.defineProperty(probe, "envelope", { get: () => ({ ...ctx.envelope, data }) });
    return key(probe);
  };
  const checkKeys: KeyCheck = (encrypted, decrypted) => {
    outerCheck?.(encrypted, decrypted);
    checkKeyIsClear(ctx.urn, "the 'key' of idempotent()", keyOf, encrypted, decrypted);
  };
  // Assigning the function directly would keep the payload in memory; see `renew_map.ts`.
  run.checkKeys = checkKeys;
  try {
    await next();
  } finally {
    // A middleware may call its `next` again, and a plugin outside this one then decrypts again.
    run.checkKeys = outerCheck;
  }
}

/**
 * One delivery of a message at a time: claim, work, mark, or release.
 *
 * @module
 */

import { BabelQueueError, DeferError } from "../core/errors.ts";
import { attempt } from "../core/thrown.ts";
import { uuid } from "../core/uuid.ts";
import { deliveryOf, type HandlerContext } from "../runtime/context.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import { type ClaimingStore, isUsableId } from "./store.ts";

/** A claim that lasts while a handler runs. */
export interface Claim {
  readonly store: ClaimingStore;
  readonly id: string;
  readonly token: string;
  readonly ttlMs: number;
  /** True when the transaction of the handler has marked the message already. */
  marked: boolean;
}

/** The claim of each delivery at work. */
const claims: WeakMap<object, Claim> = new WeakMap();

/**
 * The claim that a plug-in has for the delivery of a context.
 *
 * @param ctx The context.
 * @param store Only a claim of this store counts.
 */
export function claimOf(ctx: HandlerContext, store: ClaimingStore): Claim | undefined {
  const delivery = deliveryOf(ctx);
  const claim = delivery && claims.get(delivery);
  return claim?.store === store ? claim : undefined;
}

/**
 * Runs work on a message unless it has been handled, and marks it then. Contract: C208–C211.
 *
 * @param store Where claims and marks are kept.
 * @param options Times and hooks.
 * @param ctx The message.
 * @param work What to do; it is given the claim, or nothing when the message has no usable id.
 * @throws {DeferError} while another delivery of the message is at work.
 * @throws what the store throws when it cannot be asked, and what `work` throws.
 */
export async function claimed(
  store: ClaimingStore,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  work: (claim?: Claim) => Promise<void>,
): Promise<void> {
  const id = ctx.messageId;
  if (!isUsableId(id)) return await work();
  const { ttlMs, leaseMs, deferMs, onDuplicate, onStoreError } = options;
  const claim: Claim = { store, id, token: uuid(), ttlMs, marked: false };
  const result = await store.claim(id, claim.token, leaseMs);
  if (result.kind === "done") return void attempt(() => onDuplicate(ctx));
  if (result.kind === "inProgress") {
    const delayMs = Math.max(1, Math.min(Math.ceil(result.forMs), deferMs));
    throw new DeferError(delayMs, `Cannot handle message '${id}' now: another delivery has it`);
  }
  const reportingErrors = async (ask: () => unknown): Promise<void> => {
    try {
      await ask();
    } catch (error) {
      attempt(() => onStoreError(id, error));
    }
  };
  const delivery = deliveryOf(ctx);
  if (delivery) claims.set(delivery, claim);
  const ended = new AbortController();
  void keep(claim, options, ctx, ended.signal);
  try {
    await work(claim);
  } catch (error) {
    await reportingErrors(() => store.release(id, claim.token));
    throw error;
  } finally {
    ended.abort();
    if (delivery) claims.delete(delivery);
  }
  // The effect has happened, so the message must not fail any more.
  if (!claim.marked) await reportingErrors(() => store.remember(id, ttlMs));
}

/** Extends a claim while its handler runs; one whose message is lost or timed out runs to its end by itself. */
async function keep(
  { store, id, token }: Claim,
  { leaseMs, clock }: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  ended: AbortSignal,
): Promise<void> {
  for (;;) {
    await clock.sleep(leaseMs / 3, ended);
    if (ended.aborted || ctx.signal.aborted) return;
    try {
      if (!await store.extend(id, token, leaseMs)) return;
    } catch {
      // The store may answer again before the lease is over.
    }
  }
}

/** The error of a transaction that must not be committed. */
export function lostClaim(id: string): BabelQueueError {
  return new BabelQueueError(
    "lease_lost",
    `Cannot commit the work on message '${id}': its claim ended, and another delivery may have it`,
  );
}

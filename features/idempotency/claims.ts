/**
 * One delivery of a message at a time: claim, work, mark, or release.
 *
 * @module
 */

import { BabelQueueError, DependencyError } from "../../core/errors.ts";
import { codeOf, messageOf, orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { countedMs, STEP_MS } from "../../internal/util/time_outs.ts";
import { deliveryOf, type HandlerContext, MessageContext } from "../../runtime/api/context.ts";
import type { Middleware } from "../../runtime/api/plugin.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";
import { CLAIMED_WITH_WARNING, FULL_WARNING } from "./full_server.ts";
import { isOfTheMessage } from "./message_faults.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import {
  type ClaimingStore,
  type ClaimResult,
  isUsableId,
  keyOfMessage,
  type MaybePromise,
} from "./store.ts";
import { warnOfFailureAfterMark, warnOfIgnoredAbort } from "./warnings.ts";

/** A claim that lasts while a handler runs. */
export interface Claim {
  readonly store: ClaimingStore;
  readonly id: string;
  readonly token: string;
  readonly ttlMs: number;
  readonly leaseMs: number;
  /** True when the transaction of the handler has marked the message already. */
  marked: boolean;
  /** True when the abort came during that commit, so that it says nothing about later work. */
  wasAbortedInCommit?: boolean;
  /** Takes the place of `store.extend`, once a transaction may mark the claim. */
  extendBeside?: (leaseMs: number) => MaybePromise<boolean>;
  /** The last extension. It never rejects. */
  extending?: Promise<boolean>;
}

/** The claims of each delivery at work, one for each store. */
const claims: WeakMap<object, readonly Claim[]> = new WeakMap();

/** The claims of each delivery that a store may still have, because it did not answer. */
const unreleased: WeakMap<object, Map<ClaimingStore, string>> = new WeakMap();

/**
 * The claim that a plugin has for the delivery of a context.
 *
 * @param ctx The context.
 * @param store Only a claim of this store counts.
 */
export function claimOf(ctx: HandlerContext, store: ClaimingStore): Claim | undefined {
  const delivery = deliveryOf(ctx);
  return delivery && claims.get(delivery)?.findLast((claim) => claim.store === store);
}

/**
 * Runs work on a message unless it has been handled, and marks it then. Contract: C208–C211.
 *
 * @param store Where claims and marks are kept.
 * @param options Times and hooks.
 * @param ctx The message.
 * @param work What to do; it is given the claim, or nothing when the message has no usable id.
 * @param middleware The caller, if the message may leave its handler slot while its mark is written.
 * @throws {ClaimedError} while another delivery of the message is at work.
 * @throws {DependencyError} when the store does not answer the claim.
 * @throws what `work` throws.
 */
export async function claimed(
  store: ClaimingStore,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  work: (claim?: Claim) => Promise<void>,
  middleware?: Middleware,
): Promise<void> {
  if (!isUsableId(ctx.messageId)) return await work();
  const id = keyOfMessage(ctx.messageId, ctx.envelope?.meta);
  const { ttlMs, leaseMs, deferMs, onDuplicate, onStoreError } = options;
  const claim: Claim = { store, id, token: uuid(), ttlMs, leaseMs, marked: false };
  const delivery = deliveryOf(ctx);
  // The next message in that slot may be a duplicate, whose claim must not overtake the mark.
  if (options.marking.has(id)) await options.marking.get(id);
  const result = await take(claim, options, delivery ?? ctx);
  if (result.kind === "done") return void orUndefined(() => onDuplicate(ctx));
  if (result.kind === "inProgress") {
    const delayMs = Math.max(1, Math.min(Math.ceil(result.forMs), deferMs));
    const why = `Cannot handle message '${id}' now: another delivery has it`;
    throw new ClaimedError(delayMs, why, { leaseMs, leftMs: result.forMs });
  }
  if (result === CLAIMED_WITH_WARNING && ctx instanceof MessageContext) {
    ctx.emit({ level: "warn", type: "warning", code: "storeFull", message: FULL_WARNING });
  }
  const reportingErrors = async (ask: () => unknown): Promise<boolean> => {
    try {
      await inTime(ask(), options);
      return true;
    } catch (error) {
      orUndefined(() => onStoreError(ctx.messageId, error));
      return false;
    }
  };
  const release = (): Promise<boolean> => reportingErrors(() => store.release(id, claim.token));
  if (delivery) claims.set(delivery, [...claims.get(delivery) ?? [], claim]);
  const ended = Promise.withResolvers<void>();
  void keep(claim, options, ctx, ended.promise);
  const mark = async (): Promise<void> => {
    // The effect has happened, so the message must not fail any more.
    if (!claim.marked) {
      const marking = reportingErrors(() => store.remember(id, ttlMs));
      options.marking.set(id, marking);
      if (middleware && ctx instanceof MessageContext) ctx.leaveSlot(middleware);
      await marking;
      options.marking.delete(id);
    }
    // The mark stays; this deletes what the extensions wrote beside it.
    if (claim.extendBeside && await claim.extending) await release();
  };
  let later: Promise<boolean> | undefined;
  let hasReturned = false;
  try {
    await work(claim);
    hasReturned = true;
    if (ctx instanceof MessageContext && ctx["~run"].reason) {
      if (!claim.marked) warnOfIgnoredAbort(ctx);
      else if (!claim.wasAbortedInCommit) warnOfFailureAfterMark(ctx);
    }
    const storing = middleware && ctx instanceof MessageContext && ctx.beforeMark(middleware);
    if (storing) later = (await storing)?.later;
  } catch (error) {
    if (claim.marked && !hasReturned) warnOfFailureAfterMark(ctx);
    if (!await release()) releaseLater(claim, delivery ?? ctx);
    throw error;
  } finally {
    if (later === undefined) ended.resolve();
    if (delivery) claims.set(delivery, claims.get(delivery)!.filter((held) => held !== claim));
  }
  if (later === undefined) return await untimed(ctx, mark());
  // The claim lasts until then, and the mark is written in this async context.
  void later.then((isDue) => (ended.resolve(), isDue ? mark() : void release()));
}

/** Stops the handler's timeout during a write. Unlike `ctx.untimed`, it also does so inside a middleware of the user. */
function untimed(ctx: HandlerContext, write: Promise<void>): Promise<void> {
  return ctx instanceof MessageContext ? ctx["~run"].untimed?.(write) ?? write : write;
}

/** Asks for the claim. A delivery that runs again first releases its earlier one, which would defer it. */
async function take(
  claim: Claim,
  options: ResolvedIdempotentOptions,
  delivery: object,
): Promise<ClaimResult> {
  const { store, id, token } = claim;
  let answer: MaybePromise<ClaimResult> | undefined;
  try {
    const earlier = unreleased.get(delivery)?.get(store);
    if (earlier !== undefined) await inTime(store.release(id, earlier), options);
    answer = store.claim(id, token, options.leaseMs);
    return await inTime(answer, options);
  } catch (cause) {
    if (isOfTheMessage(cause)) throw cause;
    if (answer !== undefined) {
      releaseLater(claim, delivery);
      Promise.resolve(answer).then(() => store.release(id, token)).catch(() => {});
    }
    throw storeFailed(`claim message '${id}'`, cause);
  }
}

function releaseLater({ store, token }: Claim, delivery: object): void {
  unreleased.set(delivery, (unreleased.get(delivery) ?? new Map()).set(store, token));
}

/** Waits for an answer of the store, at most `storeTimeoutMs`. A stall of the process counts as two steps at most. */
async function inTime<T>(
  answer: MaybePromise<T>,
  { storeTimeoutMs, wait, elapsed }: ResolvedIdempotentOptions,
): Promise<T> {
  if (!(answer instanceof Promise)) return await answer;
  for (let leftMs = storeTimeoutMs; leftMs > 0;) {
    const startMs = elapsed();
    if (await wait(Math.min(leftMs, STEP_MS), answer)) return await answer;
    leftMs -= countedMs(elapsed() - startMs);
  }
  throw new DependencyError(`no answer within storeTimeoutMs, which is ${storeTimeoutMs}`);
}

/** Extends a claim while its handler runs; one whose message is lost or timed out runs to its end by itself. */
async function keep(
  claim: Claim,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  ended: Promise<void>,
): Promise<void> {
  const { store, id, token } = claim;
  const { leaseMs, wait } = options;
  const extend = async (): Promise<boolean> =>
    await inTime(claim.extendBeside?.(leaseMs) ?? store.extend(id, token, leaseMs), options);
  for (;;) {
    if (await wait(leaseMs / 3, ended) || ctx.signal.aborted) return;
    // The store may answer again before the lease is over.
    claim.extending = extend().catch(() => true);
    if (!await claim.extending) return;
  }
}

/**
 * The error of a store that fails, which is not the fault of the message.
 *
 * @param action What could not be done.
 * @param cause What the store threw.
 */
export function storeFailed(action: string, cause: unknown): DependencyError {
  // A refused connection to several addresses has no message.
  const why = messageOf(cause) || String(codeOf(cause));
  return new DependencyError(`Cannot ${action}: the idempotency store failed: ${why}`, { cause });
}

/** The error of a transaction that must not be committed. */
export function lostClaim(id: string): BabelQueueError {
  return new BabelQueueError(
    "lease_lost",
    `Cannot commit the work on message '${id}': its claim ended, and another delivery may have it`,
  );
}

/**
 * The protocol by which `idempotent` and `withTransaction` keep a message from being handled twice:
 *
 * 1. _Claim_ the message's id in the store. A claim is a lock with a lease and a unique token. If
 *    another delivery holds it, defer the message. If the id is already marked, skip the message,
 *    or fail it if the mark is another consumer's (see `identity.ts`) or doubtful (see
 *    `doubtful_marks.ts`).
 * 2. Run the handler, and extend the lease three times per `leaseMs`.
 * 3. On success, replace the claim with a _mark_, the record that the message was handled. On
 *    failure, release the claim so that a retry can run.
 *
 * @module
 */

import { BabelQueueError, DependencyError, NonRetriableError } from "../../core/errors.ts";
import { catchRejection, codeOf, messageOf, orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { chargedStepMs, STORE_TIMEOUT_STEP_MS } from "../../internal/util/timeouts.ts";
import {
  deliveryOf,
  type HandlerContext,
  isWorkerContext,
  signalOf,
} from "../../runtime/api/context.ts";
import type { Middleware } from "../../runtime/api/plugin.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";
import {
  deadLetterConsumerOf,
  doubtfulMarkError,
  isAwaitedRedrive,
  isDoubtful,
  MAY_BE_UNFINISHED,
  mayHaveStoppedEarly,
} from "./doubtful_marks.ts";
import { CLAIMED_WITH_WARNING, FULL_WARNING } from "./full_server.ts";
import { assertSameConsumer, type Identity } from "./identity.ts";
import { isMessageFault } from "./message_faults.ts";
import type { ResolvedIdempotentOptions } from "./options.ts";
import type { ClaimingStore, ClaimResult, MaybePromise } from "./store.ts";
import { warnOfFailureAfterMark } from "./warnings.ts";

/** A claim that this worker holds while a handler runs. */
export interface Claim extends Identity {
  readonly store: ClaimingStore;
  readonly token: string;
  readonly ttlMs: number;
  readonly leaseMs: number;
  /** True once the handler's transaction has committed the mark. */
  isMarked: boolean;
  /** True if the handler was aborted during that commit, which does not mean later work failed. */
  wasAbortedInCommit?: boolean;
  /**
   * Set by `withTransaction`, and then used instead of `store.extend`. It writes a separate _lease
   * row_, which leaves the claim's own row for the transaction to mark.
   */
  extendBeside?: (leaseMs: number) => MaybePromise<boolean>;
  /** The latest extension. It resolves to false if the claim was lost, and never rejects. */
  extending?: Promise<boolean>;
}

/** The claims that each running delivery holds, one per store. */
type HeldClaims = WeakMap<object, readonly Claim[]>;

/**
 * Returns the claims that are held in this process. All copies of the library share the map, or
 * the `withTransaction` of one copy would wait forever for the claim of another's `idempotent`.
 * If a change to `Claim` could make one copy misread another's claims, raise the key's version.
 */
function getHeldClaims(): HeldClaims {
  const globals = globalThis as Record<symbol, HeldClaims | undefined>;
  return globals[Symbol.for("@bq/core/held-claims/1")] ??= new WeakMap();
}

/** For each delivery, the tokens of claims that may still exist because a store call failed. */
const unreleasedTokens: WeakMap<object, Map<ClaimingStore, string>> = new WeakMap();

/** Returns the claim that the delivery of `ctx` holds in `store`, if any: on `id`, if given. */
export function findHeldClaim(
  ctx: HandlerContext,
  store: ClaimingStore,
  id?: string,
): Claim | undefined {
  const delivery = deliveryOf(ctx);
  const claims = delivery && getHeldClaims().get(delivery);
  return claims?.findLast((claim) => claim.store === store && (id ?? claim.id) === claim.id);
}

/**
 * Runs `work` under a claim, unless the message has already been handled, and then marks the
 * message. A failure to write the mark only goes to `onStoreError`. Contract: C208–C211.
 *
 * @param identity Undefined if the message has no usable id.
 * @param work Receives the claim, or nothing if the message has no identity.
 * @param middleware The calling middleware, if any. Unless user code wraps that middleware, the
 *   message frees its handler slot while the mark is being written.
 * @throws {ClaimedError} if another delivery of the message holds the claim.
 * @throws {DependencyError} if the store fails or times out on the claim.
 * @throws {NonRetriableError} if another consumer has marked the id, if the mark is doubtful, or if
 *   `work` throws after its transaction has committed this claim's mark.
 * @throws whatever else `work` throws.
 */
export async function runWithClaim(
  store: ClaimingStore,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  identity: Identity | undefined,
  work: (claim?: Claim) => Promise<void>,
  middleware?: Middleware,
): Promise<void> {
  if (identity === undefined) return await work();
  const { id, consumer } = identity;
  const { ttlMs, leaseMs, deferMs, onDuplicate, onStoreError } = options;
  const claim: Claim = { store, id, consumer, token: uuid(), ttlMs, leaseMs, isMarked: false };
  const delivery = deliveryOf(ctx);
  // A message may free its slot before its mark is written. The next message in that slot may be a
  // duplicate, whose claim must not overtake the mark.
  if (options.marksInFlight.has(id)) await options.marksInFlight.get(id);
  let claimResult = await acquireClaim(claim, options, delivery ?? ctx);
  // A custom store may return the consumer as text.
  if (claimResult.kind === "done" && isDoubtful(Number(claimResult.consumer), identity)) {
    await removeMarkForRedrive(claim, options, ctx, Number(claimResult.consumer));
    claimResult = await acquireClaim(claim, options, delivery ?? ctx);
  }
  if (claimResult.kind === "done") {
    assertSameConsumer(ctx, identity, claimResult.consumer);
    if (isWorkerContext(ctx)) ctx["~run"].wasSkippedByMark = true;
    orUndefined(() => catchRejection("onDuplicate", onDuplicate(ctx)));
    return;
  }
  if (claimResult.kind === "inProgress") {
    const delayMs = Math.max(1, Math.min(Math.ceil(claimResult.forMs), deferMs));
    const message = `Cannot handle message '${id}' now: ` +
      "another delivery of the same message holds the idempotency claim";
    throw new ClaimedError(delayMs, message, { leaseMs, leftMs: claimResult.forMs });
  }
  if (claimResult === CLAIMED_WITH_WARNING && isWorkerContext(ctx)) {
    ctx.emit({ level: "warn", type: "warning", code: "storeFull", message: FULL_WARNING });
  }
  const tryStoreCall = async (call: () => unknown): Promise<boolean> => {
    try {
      await withStoreTimeout(call(), options);
      return true;
    } catch (error) {
      orUndefined(() => catchRejection("onStoreError", onStoreError(ctx.messageId, error)));
      return false;
    }
  };
  const release = (): Promise<boolean> => tryStoreCall(() => store.release(id, claim.token));
  const heldClaims = getHeldClaims();
  if (delivery) heldClaims.set(delivery, [...heldClaims.get(delivery) ?? [], claim]);
  const stopExtending = Promise.withResolvers<void>();
  void keepExtending(claim, options, ctx, stopExtending.promise);
  let markedBy = consumer;
  const writeMark = async (): Promise<void> => {
    // The handler's effects have happened, so a store error must no longer fail the message.
    if (!claim.isMarked) {
      const markWrite = tryStoreCall(() => store.remember(id, ttlMs, markedBy));
      options.marksInFlight.set(id, markWrite);
      if (middleware && isWorkerContext(ctx)) ctx.leaveSlot(middleware);
      await markWrite;
      options.marksInFlight.delete(id);
    }
    // Delete the lease row, if an extension wrote one. Releasing does not affect the mark.
    if (claim.extendBeside && await claim.extending) await release();
  };
  // A job may postpone the mark. This resolves to true when the mark is due, or false to skip it.
  let lateMark: Promise<boolean> | undefined;
  let hasWorkReturned = false;
  try {
    await work(claim);
    hasWorkReturned = true;
    // `reason` is set if the handler was aborted, in which case it may have skipped some work.
    if (isWorkerContext(ctx) && ctx["~run"].reason) {
      // User code has swallowed a transaction's abort. A mark would make the retry skip its writes.
      if (!claim.isMarked && ctx["~run"].unfinishedTransactions > 0) throw ctx["~run"].reason;
      if (mayHaveStoppedEarly(ctx)) markedBy = MAY_BE_UNFINISHED;
      if (claim.isMarked && !claim.wasAbortedInCommit) warnOfFailureAfterMark(ctx);
    }
    // A job's result must be stored before the mark. If that fails, the mark may be postponed.
    const writeBeforeMark = middleware && isWorkerContext(ctx) &&
      ctx.beforeMark(middleware);
    if (writeBeforeMark) lateMark = (await writeBeforeMark)?.later;
  } catch (error) {
    const failure = claim.isMarked && !hasWorkReturned ? failureAfterMark(ctx, error) : error;
    if (!await release()) recordUnreleasedClaim(claim, delivery ?? ctx);
    throw failure;
  } finally {
    if (lateMark === undefined) stopExtending.resolve();
    if (delivery) heldClaims.set(delivery, heldClaims.get(delivery)!.filter((c) => c !== claim));
  }
  if (lateMark === undefined) return await pauseTimeoutDuring(ctx, writeMark());
  // Keep extending the claim until `lateMark` resolves, then mark in this async context.
  void lateMark.then((isDue) => (stopExtending.resolve(), isDue ? writeMark() : void release()));
}

/**
 * Removes a doubtful mark, if this delivery is the redrive that the mark waits for.
 *
 * @throws {NonRetriableError} for any other delivery.
 * @throws {DependencyError} if the store fails or times out.
 */
async function removeMarkForRedrive(
  { store, id, ttlMs }: Claim,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  markedBy: number,
): Promise<void> {
  try {
    if (isAwaitedRedrive(ctx, markedBy)) return await withStoreTimeout(store.forget(id), options);
    if (markedBy === MAY_BE_UNFINISHED) {
      await withStoreTimeout(store.remember(id, ttlMs, deadLetterConsumerOf(ctx)), options);
    }
  } catch (cause) {
    throw storeOutageError(`update the mark of message '${ctx.messageId}'`, cause);
  }
  throw doubtfulMarkError(ctx, markedBy);
}

/**
 * Returns the error for a handler that threw after its transaction had committed the plugin's mark.
 * A retry would be skipped as a duplicate, so only a dead letter keeps the unfinished work.
 */
function failureAfterMark(ctx: HandlerContext, cause: unknown): unknown {
  if (isWorkerContext(ctx)) {
    const run = ctx["~run"];
    // The worker has already decided what happens to an aborted run's message.
    if (run.reason) {
      warnOfFailureAfterMark(ctx);
      return cause;
    }
    // A rerun, which a later transaction's conflict requests, would be skipped too.
    run.rerun = undefined;
  }
  if (codeOf(cause) === "non_retriable") return cause;
  return new NonRetriableError(
    `Cannot retry message '${ctx.messageId}': it failed after 'withTransaction' had committed ` +
      "the mark of the 'idempotent' plugin, so a retry would be skipped. To have work after the " +
      "transaction retried, give the plugin a store with its own 'table'. The failure: " +
      messageOf(cause),
    { cause },
  );
}

/**
 * Pauses the handler's timeout during a write. Unlike `ctx.untimed`, this also works inside a
 * user's middleware.
 */
function pauseTimeoutDuring(ctx: HandlerContext, write: Promise<void>): Promise<void> {
  return isWorkerContext(ctx) ? ctx["~run"].untimed(write) : write;
}

/**
 * Requests the claim from the store. If an earlier run of this delivery may have left a claim
 * behind, that claim is released first, because the delivery would otherwise wait for itself.
 */
async function acquireClaim(
  claim: Claim,
  options: ResolvedIdempotentOptions,
  delivery: object,
): Promise<ClaimResult> {
  const { store, id, token } = claim;
  let request: MaybePromise<ClaimResult> | undefined;
  try {
    const staleToken = unreleasedTokens.get(delivery)?.get(store);
    if (staleToken !== undefined) await withStoreTimeout(store.release(id, staleToken), options);
    request = store.claim(id, token, options.leaseMs);
    return await withStoreTimeout(request, options);
  } catch (cause) {
    // If the store works but rejects this message, the failure must not count as an outage.
    if (isMessageFault(cause)) throw cause;
    if (request !== undefined) {
      // The store may have granted the claim, or may still do so after the timeout.
      recordUnreleasedClaim(claim, delivery);
      Promise.resolve(request).then(() => store.release(id, token)).catch(() => {});
    }
    throw storeOutageError(`claim message '${id}'`, cause);
  }
}

function recordUnreleasedClaim({ store, token }: Claim, delivery: object): void {
  unreleasedTokens.set(delivery, (unreleasedTokens.get(delivery) ?? new Map()).set(store, token));
}

/**
 * Waits up to `storeTimeoutMs` for a store call. The time is counted in steps of `STORE_TIMEOUT_STEP_MS`, so that
 * a stall of this process, which is not the store's fault, counts as at most two steps.
 */
export async function withStoreTimeout<T>(
  result: MaybePromise<T>,
  { storeTimeoutMs, wait, elapsed }: ResolvedIdempotentOptions,
): Promise<T> {
  if (!(result instanceof Promise)) return await result;
  for (let remainingMs = storeTimeoutMs; remainingMs > 0;) {
    const startMs = elapsed();
    if (await wait(Math.min(remainingMs, STORE_TIMEOUT_STEP_MS), result)) return await result;
    remainingMs -= chargedStepMs(elapsed() - startMs);
  }
  throw new DependencyError(`no response within ${storeTimeoutMs} ms (storeTimeoutMs)`);
}

/**
 * Extends a claim until `stop` resolves or the claim is lost. It also stops when the handler is
 * aborted, as after a timeout or a lost message, so that the claim can expire.
 */
async function keepExtending(
  claim: Claim,
  options: ResolvedIdempotentOptions,
  ctx: HandlerContext,
  stop: Promise<void>,
): Promise<void> {
  const { store, id, token } = claim;
  const { leaseMs, wait } = options;
  const extend = async (): Promise<boolean> =>
    await withStoreTimeout(
      claim.extendBeside?.(leaseMs) ?? store.extend(id, token, leaseMs),
      options,
    );
  for (;;) {
    if (await wait(leaseMs / 3, stop) || signalOf(ctx).aborted) return;
    // Keep trying after an error, because the store may recover before the lease expires.
    claim.extending = extend().catch(() => true);
    if (!await claim.extending) return;
  }
}

/**
 * Returns the error for a store outage, which is not the message's fault and uses no attempt.
 *
 * @param action Completes the sentence "Cannot …".
 */
export function storeOutageError(action: string, cause: unknown): DependencyError {
  // When a connection is refused at several addresses, the error has a code but no message.
  const reason = messageOf(cause) || String(codeOf(cause));
  return new DependencyError(`Cannot ${action}: the idempotency store failed: ${reason}`, {
    cause,
  });
}

/** Returns the error for a transaction that has lost its claim, and so must not commit. */
export function lostClaimError(id: string): BabelQueueError {
  return new BabelQueueError(
    "lease_lost",
    `Cannot commit the work on message '${id}': its claim ended, and another delivery may have it`,
  );
}

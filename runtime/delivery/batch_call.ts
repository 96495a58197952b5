/**
 * Gathers the messages of a batch, its _members_, into one call of a batch handler.
 *
 * 1. Each member passes through the plugins and the schema on its own.
 * 2. In place of a handler it then calls `join`, which makes it an _arrival_.
 * 3. The batch handler is called once all members have arrived, or when the wait for _stragglers_
 *    (members that are still in a plugin) times out. Stragglers get a later call.
 * 4. Each `join` resolves or rejects with its member's result, so that the plugins and the worker
 *    see an ordinary handler's outcome.
 *
 * An ordered message never overtakes an earlier member of its _ordering unit_, such as its FIFO
 * group. `HandlerSlots` creates one `BatchCall` for each batch that it starts.
 *
 * The first call waits for stragglers for one second or `maxWaitMs`, whichever is longer. Once a
 * batch has been split, later batches stay split the same way until the backlog clears.
 *
 * @module
 */

import { BabelQueueError, HandlerTimeoutError } from "../../core/errors.ts";
import { codeOf, isInstanceOf } from "../../core/thrown.ts";
import { raceAbort } from "../../internal/util/timeouts.ts";
import { ROOT_CONTEXT, within } from "../../internal/util/trace_context.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import { BatchReservations, type HoldReservation } from "./batch_starts.ts";
import { toDependencyError } from "./outage.ts";
import type { RunPermits } from "./permit.ts";
import type { BatchItem, BatchRoute } from "../api/batch_handler.ts";
import { MessageContext } from "../api/context.ts";

/** Minimum time that the first call waits for stragglers. */
const MIN_STRAGGLER_WAIT_MS = 1_000;

/** The part of an `ActiveDelivery` that a batch needs. */
export interface BatchMember {
  /** The member's pass through its plugins and handler. `reason` is set once that is aborted. */
  readonly run:
    | {
      readonly reason?: Error | undefined;
      readonly permits?: RunPermits | undefined;
      pauseTimeout(startsOver: true): () => void;
    }
    | undefined;
}

/** The part of `HandlerSlots` that a batch needs. */
export interface BatchOwner {
  /**
   * If handlers have kept the event loop busy for too long, returns a promise that resolves after
   * yielding to the loop. The member's timeout is suspended meanwhile.
   */
  yieldBeforeHandler(member: BatchMember, run?: BatchMember["run"]): Promise<void> | undefined;
  /** Runs `work` so that its publishes are attributed to the handler of these messages. */
  runAsBatchHandler(contexts: readonly MessageContext[], work: () => Promise<void>): Promise<void>;
  timeOutNow(members: readonly BatchMember[]): Promise<void>;
  /** Returns true if a failure of this member would not be retried. */
  isLastAttempt(member: BatchMember): boolean;
  /** Returns true if `member` must not run before `other`. */
  follows(member: BatchMember, other: BatchMember): boolean;
}

/** Runs `work` in a captured async context. It can be used only once. */
type RunInContext = (work: () => Promise<void>) => Promise<void>;

/** Decodes a message again. `payload` is for `ctx.data`, and `data` is the schema's output. */
export type Reread = () => Promise<{ payload: unknown; data: unknown }>;

/** A member that has passed its plugins and is waiting for the batch handler. */
interface Arrival {
  readonly member: BatchMember;
  readonly data: unknown;
  readonly ctx: MessageContext;
  /** Undefined if a user's middleware ran, because its changes to the data cannot be repeated. */
  readonly reread: Reread | undefined;
  /** The async context of the member's plugins, which includes its trace. */
  readonly context: RunInContext;
  /** Settles the promise that `join` has returned. */
  readonly result: PromiseWithResolvers<void>;
}

/** A batch whose members share one handler slot. They usually need only one call of the handler. */
export class BatchCall {
  readonly #route: BatchRoute;
  readonly #deadlines: Deadlines;
  readonly #owner: BatchOwner;
  /** The members whose runs are in progress, in the order in which they were received. */
  readonly #members: Set<BatchMember>;
  /** The members that have joined and have not yet been taken for a call. */
  readonly #arrivals: Map<BatchMember, Arrival> = new Map();
  /** The members that will run again, with their errors. See `runsAgain`. */
  readonly #reruns: [BatchMember, unknown][] = [];
  /** The worker's async context. Otherwise a shared call would inherit the last arrival's. */
  #inWorkerContext: RunInContext = captureContext();
  #isCallInProgress = false;
  #hasCalledHandler = false;
  /**
   * True if the last try found no arrival that may run, as when all must follow a straggler. No
   * call is tried until the next `join` or `leave`.
   */
  #awaitsJoinOrLeave = false;
  #stragglerDeadline: Deadline | undefined;
  #reservations: BatchReservations<BatchMember> | undefined;

  constructor(
    route: BatchRoute,
    members: readonly BatchMember[],
    deadlines: Deadlines,
    owner: BatchOwner,
  ) {
    this.#route = route;
    this.#members = new Set(members);
    this.#deadlines = deadlines;
    this.#owner = owner;
  }

  /** Returns the members' rate limit reservations. The first call takes them over for the batch. */
  reservations(holdReservation: HoldReservation<BatchMember>): BatchReservations<BatchMember> {
    return this.#reservations ??= new BatchReservations(this.#members, holdReservation);
  }

  /** Stands in for a member's handler. Resolves or rejects with that member's result. */
  join(
    joiningMember: BatchMember,
    data: unknown,
    ctx: MessageContext,
    reread?: Reread,
  ): Promise<void> {
    const result = Promise.withResolvers<void>();
    this.#arrivals.set(joiningMember, {
      member: joiningMember,
      data,
      ctx: ctx.keepingTrace(),
      reread,
      context: captureContext(),
      result,
    });
    this.#awaitsJoinOrLeave = false;
    this.#callWhenReady();
    return result.promise;
  }

  /**
   * Records that a member keeps its position and will run again. Later members of its ordering unit
   * must wait for it, so those that have not reached the handler yet get the same error.
   */
  runsAgain(member: BatchMember, error: unknown): void {
    this.#reruns.push([member, error]);
  }

  /** Removes a member whose run is over. Returns true if the batch is now empty. */
  leave(member: BatchMember): boolean {
    this.#members.delete(member);
    this.#reservations?.stopAwaiting(member);
    const arrival = this.#arrivals.get(member);
    this.#arrivals.delete(member);
    // Wait a microtask. A shutdown removes all members in one tick, and no call should start
    // between them. Also, an aborted run's `reason` is set only after this method returns.
    void Promise.resolve().then(() => {
      arrival?.result.reject(member.run!.reason);
      this.#awaitsJoinOrLeave = false;
      this.#callWhenReady();
    });
    if (this.#members.size === 0) this.#deadlines.remove(this.#stragglerDeadline);
    return this.#members.size === 0;
  }

  #callWhenReady(): void {
    if (this.#isCallInProgress || this.#awaitsJoinOrLeave || this.#arrivals.size === 0) return;
    if (this.#arrivals.size === this.#members.size) {
      void this.#callWithArrivals();
      return;
    }
    // A plugin may hold a member until the others have finished, for instance because it needs a
    // connection that they occupy. So after a while, call the handler without the stragglers. Only
    // the first wait has a minimum, because repeated long waits would use up the members' timeouts.
    const minWaitMs = this.#hasCalledHandler ? 0 : MIN_STRAGGLER_WAIT_MS;
    const waitMs = Math.max(this.#route.maxWaitMs, minWaitMs);
    this.#stragglerDeadline ??= this.#deadlines.add(waitMs, () => void this.#callWithArrivals());
  }

  async #callWithArrivals(): Promise<void> {
    this.#deadlines.remove(this.#stragglerDeadline);
    this.#stragglerDeadline = undefined;
    this.#isCallInProgress = true;
    await this.#inWorkerContext(async () => {
      // A captured context can be used only once, so capture it again for the next call.
      this.#inWorkerContext = captureContext();
      const arrivals = this.#takeRunnableArrivals();
      this.#awaitsJoinOrLeave = arrivals.length === 0;
      this.#hasCalledHandler ||= arrivals.length > 0;
      if (arrivals.length === 1) await this.#runAlone(arrivals[0]!);
      else if (arrivals.length > 1) {
        const contexts = arrivals.map(({ ctx }) => ctx);
        // Each member has its own trace, so the shared call runs outside all of them, in `ROOT_CONTEXT`.
        await this.#owner.runAsBatchHandler(
          contexts,
          () => within(ROOT_CONTEXT, () => this.#runTogether(arrivals)),
        );
      }
    });
    this.#isCallInProgress = false;
    this.#callWhenReady();
  }

  /**
   * Calls the handler with several items. If it throws, one bad item must not dead-letter them all.
   * So each member that would not be retried runs again alone, with a fresh timeout.
   */
  async #runTogether(arrivals: readonly Arrival[]): Promise<void> {
    const { errors, thrown } = await this.#invokeHandler(arrivals);
    // The items' timeouts expire slightly apart. A handler that returns when the first expires has
    // not processed the other items, so they time out too.
    if (thrown === undefined && arrivals.some(hasTimedOut)) {
      const unfinishedArrivals = arrivals.filter((arrival) =>
        !errors.has(arrival) && this.#members.has(arrival.member)
      );
      await this.#owner.timeOutNow(unfinishedArrivals.map(({ member }) => member));
    }
    const allErrors = thrown ? [...errors.values(), thrown.error] : [...errors.values()];
    // Any of these errors may quote personal data from any item, so redact the data of all items.
    const redact = allErrors.length > 0
      ? MessageContext.cleanerOfAll(arrivals.map(({ ctx }) => ctx), allErrors)
      : undefined;
    const fail = ({ ctx, result }: Arrival, error: unknown): void =>
      result.reject(redact!(ctx, error));
    const toRunAlone: [Arrival, resumeTimeout: () => void][] = [];
    for (const arrival of arrivals) {
      if (errors.has(arrival)) fail(arrival, errors.get(arrival));
      else if (thrown === undefined) arrival.result.resolve();
      else if (!this.#wouldFailForGood(arrival, thrown.error)) fail(arrival, thrown.error);
      else toRunAlone.push([arrival, arrival.member.run!.pauseTimeout(true)]);
    }
    let waitFailure: Failure | undefined;
    for (const [arrival, resumeTimeout] of toRunAlone) {
      resumeTimeout();
      if (waitFailure !== undefined) fail(arrival, waitFailure.error);
      else {
        const failure = await this.#runAlone(arrival, arrival.reread);
        // If a service is down or asks for a wait, spare it a request for each remaining member.
        if (failure !== undefined && asksToWait(failure.error)) waitFailure = failure;
      }
    }
  }

  #wouldFailForGood({ member }: Arrival, error: unknown): boolean {
    if (asksToWait(error) || !this.#members.has(member)) return false;
    return codeOf(error) === "non_retriable" || this.#owner.isLastAttempt(member);
  }

  /**
   * Calls the handler with one item, in the async context of its plugins. Stops waiting when the
   * member's run is aborted, in case the handler hangs.
   */
  async #runAlone(arrival: Arrival, reread?: Reread): Promise<Failure | undefined> {
    const { member, ctx, context: inPluginContext, result } = arrival;
    let failure: Failure | undefined;
    const handlerCall = inPluginContext(async () => {
      if (member.run!.reason) return result.reject(member.run!.reason);
      try {
        const item = reread ? await withFreshData(arrival, reread) : arrival;
        const { errors, thrown } = await this.#invokeHandler([item]);
        failure = errors.has(item) ? { error: errors.get(item) } : thrown;
      } catch (error) {
        failure = { error };
      }
      if (failure === undefined) result.resolve();
      else result.reject(failure.error);
    });
    await raceAbort(handlerCall, ctx["~run"].signal(), () => {});
    return failure;
  }

  /** Calls the handler. Returns the errors that it passed to `fail`, and what it threw. */
  async #invokeHandler(
    arrivals: readonly Arrival[],
  ): Promise<{ errors: Map<Arrival, unknown>; thrown?: Failure }> {
    const errors = new Map<Arrival, unknown>();
    let hasHandlerFinished = false;
    const items = arrivals.map((arrival): BatchItem<unknown> => ({
      data: arrival.data,
      ctx: arrival.ctx,
      fail(error = new Error("the batch handler failed this item")): void {
        if (!hasHandlerFinished) {
          errors.set(arrival, error);
          return;
        }
        const detail = "the batch handler has finished, so the message is already settled";
        throw new BabelQueueError(
          "closed",
          `Cannot mark message '${arrival.ctx.messageId}' as failed: ${detail}`,
        );
      },
    }));
    let batchSignal: AbortSignal | undefined;
    try {
      let eventLoopTurn: Promise<void> | undefined;
      for (const { member } of arrivals) {
        eventLoopTurn = this.#owner.yieldBeforeHandler(member) ?? eventLoopTurn;
      }
      if (eventLoopTurn) await eventLoopTurn;
      // Every member's run may have been aborted during that wait.
      if (eventLoopTurn && arrivals.every(({ member }) => member.run!.reason)) {
        throw arrivals[0]!.member.run!.reason;
      }
      this.#reservations?.called(arrivals.map(({ member }) => member));
      const call = this.#route.handler(items, {
        get signal(): AbortSignal {
          // The handler's read of this signal counts as a read of each member's.
          return batchSignal ??= whenAllAborted(arrivals.map(({ ctx }) => ctx.signal));
        },
      });
      // A member's run rejects at its timeout, while the handler goes on.
      for (const { member } of arrivals) member.run!.permits?.holdDuring(call);
      await call;
      return { errors };
    } catch (error) {
      return { errors, thrown: { error } };
    } finally {
      hasHandlerFinished = true;
    }
  }

  /**
   * Removes and returns the arrivals that may run now. An arrival that must follow a straggler
   * stays for a later call. If it must follow a member in `#reruns`, it gets that member's error.
   */
  #takeRunnableArrivals(): Arrival[] {
    const owner = this.#owner;
    const runnable: Arrival[] = [];
    const heldBack: BatchMember[] = [];
    for (const member of this.#members) {
      const arrival = this.#arrivals.get(member);
      if (arrival === undefined || heldBack.some((other) => owner.follows(member, other))) {
        heldBack.push(member);
        continue;
      }
      this.#arrivals.delete(member);
      const blockingRerun = this.#reruns.find(([other]) => owner.follows(member, other));
      if (blockingRerun !== undefined) {
        heldBack.push(member);
        arrival.result.reject(blockingRerun[1]);
      } else runnable.push(arrival);
    }
    return runnable;
  }
}

/** Wraps an error, because even `undefined` can be thrown. */
interface Failure {
  readonly error: unknown;
}

function hasTimedOut({ ctx }: Arrival): boolean {
  const { reason } = ctx["~run"];
  return reason !== undefined && isInstanceOf(reason, HandlerTimeoutError);
}

/** Decodes a member's data again, because the failed batch call may have mutated it. */
async function withFreshData(arrival: Arrival, reread: Reread): Promise<Arrival> {
  const { ctx } = arrival;
  const { payload, data } = await reread();
  ctx["~run"].signal().throwIfAborted();
  MessageContext.replaceData(ctx, payload);
  return { ...arrival, data };
}

/** Returns true for a deferral, such as a 429, and for the outage of a dependency. */
function asksToWait(error: unknown): boolean {
  const code = codeOf(toDependencyError(error));
  return code === "deferred" || code === "dependency";
}

/**
 * Captures the current async context. A promise's callback runs in the context that registered it,
 * no matter who resolves the promise.
 */
function captureContext(): RunInContext {
  const { promise, resolve } = Promise.withResolvers<() => Promise<void>>();
  const result = promise.then((work) => work());
  return (work) => (resolve(work), result);
}

/**
 * Returns a signal that aborts once all `signals` have aborted. The listeners need no cleanup,
 * because those signals live no longer than their deliveries.
 */
function whenAllAborted(signals: readonly AbortSignal[]): AbortSignal {
  const controller = new AbortController();
  const abortIfAllAborted = (): void => {
    if (signals.every(({ aborted }) => aborted)) controller.abort(signals.at(-1)!.reason);
  };
  for (const signal of signals) signal.addEventListener("abort", abortIfAllAborted, { once: true });
  abortIfAllAborted();
  return controller.signal;
}

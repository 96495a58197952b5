/**
 * Calls a batch handler. Each message passes the plugins and the schema alone, and the messages then meet in one call.
 *
 * @module
 */

import { BabelQueueError, HandlerTimeoutError } from "../../core/errors.ts";
import { codeOf, isA } from "../../core/thrown.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import { ROOT, within } from "../../internal/util/trace_context.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import { BatchStarts, type HoldReservation } from "./batch_starts.ts";
import { forWorker } from "./outage.ts";
import type { BatchItem, BatchRoute } from "../api/batch_handler.ts";
import { MessageContext } from "../api/context.ts";

/** Shortest wait of the first call for a message that is still in a plugin, in milliseconds. */
const MIN_STRAGGLER_WAIT_MS = 1_000;

/** An active delivery, as its batch sees it. */
export interface BatchMember {
  readonly run:
    | { readonly reason?: Error | undefined; pauseTimeout(startsOver: true): () => void }
    | undefined;
}

/** The handler slots, as a batch sees them. */
export interface BatchOwner {
  /** Returns the wait for a turn of the event loop, if other handlers have used up the time. It suspends the timeout. */
  yieldBeforeHandler(member: BatchMember, run?: BatchMember["run"]): Promise<void> | undefined;
  /** Runs a call as the handler of several messages. */
  runAsBatchHandler(contexts: readonly MessageContext[], work: () => Promise<void>): Promise<void>;
  /** Ends the runs of these members as if their time were up. */
  timeOutNow(members: readonly BatchMember[]): Promise<void>;
  /** Returns true when a failure of this member is not retried. */
  isLastAttempt(member: BatchMember): boolean;
  /** Returns true when a member must not run before another one. */
  follows(member: BatchMember, other: BatchMember): boolean;
}

/** Runs one piece of work in the asynchronous context in which it was made. */
type Context = (work: () => Promise<void>) => Promise<void>;

/** Reads a payload anew. `payload` is for the context, and `data` is what the schema makes of it. */
export type Reread = () => Promise<{ payload: unknown; data: unknown }>;

/** A message that has passed its plugins. */
interface Arrival {
  readonly member: BatchMember;
  readonly data: unknown;
  readonly ctx: MessageContext;
  /** Absent inside a middleware of the user, whose work on the data cannot be repeated. */
  readonly reread: Reread | undefined;
  /** The context of its plugins, with its trace. */
  readonly context: Context;
  readonly result: PromiseWithResolvers<void>;
}

/** The deliveries that share one handler slot. Usually they make one call; one that comes late makes another. */
export class BatchCall {
  readonly #route: BatchRoute;
  readonly #deadlines: Deadlines;
  readonly #owner: BatchOwner;
  /** The members that are at work, in the order of arrival. */
  readonly #members: Set<BatchMember>;
  readonly #arrivals: Map<BatchMember, Arrival> = new Map();
  /** The members that run again, and their errors. The later ones of their units must wait for them. */
  readonly #runningAgain: [BatchMember, unknown][] = [];
  /** The context of the worker. A call for several messages must not run in that of the one which came last. */
  #neutral: Context = presentContext();
  #calling = false;
  #hasCalled = false;
  /** True when all arrivals must follow a member that is still in a plugin, so that only that member can bring a call. */
  #awaitsMember = false;
  #stragglers: Deadline | undefined;
  #starts: BatchStarts<BatchMember> | undefined;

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

  /** Returns the starts of the members under the rate limits. The first member that pays takes them for all. */
  reservations(hold: HoldReservation<BatchMember>): BatchStarts<BatchMember> {
    return this.#starts ??= new BatchStarts(this.#members, hold);
  }

  /** Takes the place of a member's handler. It ends as the batch handler decides about that member. */
  join(active: BatchMember, data: unknown, ctx: MessageContext, reread?: Reread): Promise<void> {
    const result = Promise.withResolvers<void>();
    this.#arrivals.set(active, {
      member: active,
      data,
      ctx: ctx.keepingTrace(),
      reread,
      context: presentContext(),
      result,
    });
    this.#awaitsMember = false;
    this.#callWhenComplete();
    return result.promise;
  }

  /** Notes that a member keeps its place and runs again. Those behind it that are not called yet get its error. */
  runsAgain(active: BatchMember, error: unknown): void {
    this.#runningAgain.push([active, error]);
  }

  /** Notes that a member is no longer at work, and returns true when it was the last one. */
  leave(active: BatchMember): boolean {
    this.#members.delete(active);
    this.#starts?.stopAwaiting(active);
    const arrival = this.#arrivals.get(active);
    this.#arrivals.delete(active);
    // A stop cuts off all members in one tick, and the reason of an abort is set after this call.
    void Promise.resolve().then(() => {
      arrival?.result.reject(active.run!.reason);
      this.#awaitsMember = false;
      this.#callWhenComplete();
    });
    if (this.#members.size === 0) this.#deadlines.remove(this.#stragglers);
    return this.#members.size === 0;
  }

  #callWhenComplete(): void {
    if (this.#calling || this.#awaitsMember || this.#arrivals.size === 0) return;
    if (this.#arrivals.size === this.#members.size) return void this.#call();
    // A plugin may keep a message until the others have ended, for instance for want of a connection.
    // Once that has happened, a long wait before each further call would use up the timeout of the rest.
    const leastMs = this.#hasCalled ? 0 : MIN_STRAGGLER_WAIT_MS;
    const waitMs = Math.max(this.#route.maxWaitMs, leastMs);
    this.#stragglers ??= this.#deadlines.add(waitMs, () => void this.#call());
  }

  async #call(): Promise<void> {
    this.#deadlines.remove(this.#stragglers);
    this.#stragglers = undefined;
    this.#calling = true;
    await this.#neutral(async () => {
      this.#neutral = presentContext();
      const arrivals = this.#takeInOrder();
      this.#awaitsMember = arrivals.length === 0;
      this.#hasCalled ||= arrivals.length > 0;
      if (arrivals.length === 1) await this.#runAlone(arrivals[0]!);
      else if (arrivals.length > 1) {
        const contexts = arrivals.map(({ ctx }) => ctx);
        await this.#owner.runAsBatchHandler(
          contexts,
          () => within(ROOT, () => this.#runTogether(arrivals)),
        );
      }
    });
    this.#calling = false;
    this.#callWhenComplete();
  }

  /** One bad row must not make records of all: after a throw, those that would get one run singly. */
  async #runTogether(arrivals: readonly Arrival[]): Promise<void> {
    const { errors, thrown } = await this.#run(arrivals);
    // Each item's timeout ends a little after the one before. A handler that returns at the first
    // has not done the rest.
    if (thrown === undefined && arrivals.some(hasTimedOut)) {
      const rest = arrivals.filter((one) => !errors.has(one) && this.#members.has(one.member));
      await this.#owner.timeOutNow(rest.map(({ member }) => member));
    }
    const failed = errors.size > 0 || thrown !== undefined;
    // An error of the call may quote the personal data of any item.
    const clean = failed ? MessageContext.cleanerOfAll(arrivals.map(({ ctx }) => ctx)) : undefined;
    const singly: [Arrival, resumeTimeout: () => void][] = [];
    for (const arrival of arrivals) {
      if (errors.has(arrival)) arrival.result.reject(clean!(errors.get(arrival)));
      else if (thrown === undefined) arrival.result.resolve();
      else if (!this.#endsForGood(arrival, thrown.error)) {
        arrival.result.reject(clean!(thrown.error));
      } else singly.push([arrival, arrival.member.run!.pauseTimeout(true)]);
    }
    let wait: Failure | undefined;
    for (const [arrival, resumeTimeout] of singly) {
      resumeTimeout();
      if (wait !== undefined) arrival.result.reject(clean!(wait.error));
      else {
        const failure = await this.#runAlone(arrival, arrival.reread);
        // A partner that asks for a wait, or is down, would get a request for each of the others.
        if (failure !== undefined && asksToWait(failure.error)) wait = failure;
      }
    }
  }

  #endsForGood({ member }: Arrival, error: unknown): boolean {
    if (asksToWait(error) || !this.#members.has(member)) return false;
    return codeOf(error) === "non_retriable" || this.#owner.isLastAttempt(member);
  }

  /** Calls the handler with one item, in the context of its plugins. A handler that hangs is left at its abort. */
  async #runAlone(arrival: Arrival, reread?: Reread): Promise<Failure | undefined> {
    const { member, ctx, context, result } = arrival;
    let failure: Failure | undefined;
    const running = context(async () => {
      if (member.run!.reason) return result.reject(member.run!.reason);
      try {
        const item = reread ? await withFreshData(arrival, reread) : arrival;
        const { errors, thrown } = await this.#run([item]);
        failure = errors.has(item) ? { error: errors.get(item) } : thrown;
      } catch (error) {
        failure = { error };
      }
      if (failure === undefined) result.resolve();
      else result.reject(failure.error);
    });
    await firstOf(running, ctx.signal, () => {});
    return failure;
  }

  /** Calls the handler, and returns the errors of the items that it has failed, and what it threw. */
  async #run(
    arrivals: readonly Arrival[],
  ): Promise<{ errors: Map<Arrival, unknown>; thrown?: Failure }> {
    const errors = new Map<Arrival, unknown>();
    let ended = false;
    const items = arrivals.map((arrival): BatchItem<unknown> => ({
      data: arrival.data,
      ctx: arrival.ctx,
      fail(error = new Error("the batch handler failed this item")): void {
        if (!ended) return void errors.set(arrival, error);
        const why = "its batch handler has ended, so it is settled already";
        throw new BabelQueueError("closed", `Cannot fail '${arrival.ctx.messageId}': ${why}`);
      },
    }));
    let signal: AbortSignal | undefined;
    try {
      let turn: Promise<void> | undefined;
      for (const { member } of arrivals) turn = this.#owner.yieldBeforeHandler(member) ?? turn;
      if (turn) await turn;
      if (turn && arrivals.every(({ member }) => member.run!.reason)) {
        throw arrivals[0]!.member.run!.reason;
      }
      this.#starts?.called(arrivals.map(({ member }) => member));
      await this.#route.handler(items, {
        get signal(): AbortSignal {
          return signal ??= lastOf(arrivals.map(({ ctx }) => ctx.signal));
        },
      });
      return { errors };
    } catch (error) {
      return { errors, thrown: { error } };
    } finally {
      ended = true;
    }
  }

  /** Takes the arrivals that pass no earlier member of their unit. */
  #takeInOrder(): Arrival[] {
    const owner = this.#owner;
    const taken: Arrival[] = [];
    const late: BatchMember[] = [];
    for (const active of this.#members) {
      const arrival = this.#arrivals.get(active);
      if (arrival === undefined || late.some((other) => owner.follows(active, other))) {
        late.push(active);
        continue;
      }
      this.#arrivals.delete(active);
      const ahead = this.#runningAgain.find(([other]) => owner.follows(active, other));
      if (ahead !== undefined) {
        late.push(active);
        arrival.result.reject(ahead[1]);
      } else taken.push(arrival);
    }
    return taken;
  }
}

/** Anything can be thrown, also undefined. */
interface Failure {
  readonly error: unknown;
}

function hasTimedOut({ ctx }: Arrival): boolean {
  const { reason } = ctx["~run"];
  return reason !== undefined && isA(reason, HandlerTimeoutError);
}

/** Replaces the data, which a failed call may have changed. */
async function withFreshData(arrival: Arrival, reread: Reread): Promise<Arrival> {
  const { ctx } = arrival;
  const { payload, data } = await reread();
  ctx.signal.throwIfAborted();
  MessageContext.replaceData(ctx, payload);
  return { ...arrival, data };
}

function asksToWait(error: unknown): boolean {
  const code = codeOf(forWorker(error));
  return code === "deferred" || code === "dependency";
}

/** A reaction to a promise runs in the context in which it was registered, whoever resolves the promise. */
function presentContext(): Context {
  const { promise, resolve } = Promise.withResolvers<() => Promise<void>>();
  const ran = promise.then((work) => work());
  return (work) => (resolve(work), ran);
}

/** Returns a signal that aborts with the last of several. They live no longer than their deliveries. */
function lastOf(signals: readonly AbortSignal[]): AbortSignal {
  const last = new AbortController();
  const check = (): void => {
    if (signals.every(({ aborted }) => aborted)) last.abort(signals.at(-1)!.reason);
  };
  for (const signal of signals) signal.addEventListener("abort", check, { once: true });
  check();
  return last.signal;
}

/**
 * Batch handlers. Each message passes the plug-ins and the schema alone, and the messages then meet in one call.
 *
 * @module
 */

import type { JsonObject } from "../core/envelope.ts";
import { BabelQueueError } from "../core/errors.ts";
import type { Deadline, Deadlines } from "../transports/kit/deadlines.ts";
import type { ActiveDelivery } from "./active_delivery.ts";
import type { HandlerContext } from "./context.ts";

/** Shortest wait for a message of a batch that is still in a plug-in, in milliseconds. */
const MIN_STRAGGLER_WAIT_MS = 1_000;

/** One message of a batch. */
export interface BatchItem<Data = JsonObject> {
  /** Its payload. */
  readonly data: Data;
  /** Its context, as a handler of `handle` gets it. */
  readonly ctx: HandlerContext;
  /**
   * Fails this message alone when the handler ends, as if its own handler had thrown `error`.
   *
   * @throws {BabelQueueError} `closed` when the handler has ended already.
   */
  fail(error: unknown): void;
}

/** What a batch handler knows beside its items. */
export interface BatchContext {
  /** Aborted when the signals of all items are: at the time-out, at the shutdown deadline, or with the last lease. */
  readonly signal: AbortSignal;
}

/** Handles several messages of one URN. A return acknowledges all but the failed ones, and a throw fails all. */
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

/** A message that has passed its plug-ins. */
interface Arrival {
  readonly data: unknown;
  readonly ctx: HandlerContext;
  readonly result: PromiseWithResolvers<void>;
}

/** The deliveries that share one handler slot. Usually they make one call; one that comes late makes another. */
export class BatchCall {
  readonly #route: BatchRoute;
  readonly #deadlines: Deadlines;
  /** The members that are at work, in the order of arrival. */
  readonly #members: Set<ActiveDelivery>;
  readonly #arrivals: Map<ActiveDelivery, Arrival> = new Map();
  /** The members that have been in a call. */
  readonly #called: Set<ActiveDelivery> = new Set();
  /** The members that did not reach the handler and run again. The later ones of their units must wait for them. */
  readonly #held: [ActiveDelivery, unknown][] = [];
  #calling = false;
  #stragglers: Deadline | undefined;

  constructor(route: BatchRoute, members: readonly ActiveDelivery[], deadlines: Deadlines) {
    this.#route = route;
    this.#members = new Set(members);
    this.#deadlines = deadlines;
  }

  /** Takes the place of a member's handler. It ends as the batch handler decides about that member. */
  join(active: ActiveDelivery, data: unknown, ctx: HandlerContext): Promise<void> {
    const result = Promise.withResolvers<void>();
    this.#arrivals.set(active, { data, ctx, result });
    this.#callWhenComplete();
    return result.promise;
  }

  /**
   * Notes that a member is no longer at work.
   *
   * @param heldBy The error of a dependency, if the member will run again.
   * @returns True when it was the last one.
   */
  leave(active: ActiveDelivery, heldBy?: Error): boolean {
    this.#members.delete(active);
    if (heldBy && !this.#called.has(active)) this.#held.push([active, heldBy]);
    const arrival = this.#arrivals.get(active);
    this.#arrivals.delete(active);
    // A stop cuts off all members in one tick, and the reason of an abort is set after this call.
    queueMicrotask(() => {
      arrival?.result.reject(active.aborted);
      this.#callWhenComplete();
    });
    if (this.#members.size === 0) this.#deadlines.remove(this.#stragglers);
    return this.#members.size === 0;
  }

  #callWhenComplete(): void {
    if (this.#calling || this.#arrivals.size === 0) return;
    if (this.#arrivals.size === this.#members.size) return void this.#call();
    // A plug-in may keep a message until the others have ended, for instance for want of a connection.
    const waitMs = Math.max(this.#route.maxWaitMs, MIN_STRAGGLER_WAIT_MS);
    this.#stragglers ??= this.#deadlines.add(waitMs, () => void this.#call());
  }

  async #call(): Promise<void> {
    this.#deadlines.remove(this.#stragglers);
    this.#stragglers = undefined;
    const arrivals = this.#takeInOrder();
    if (arrivals.length === 0) return;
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
    this.#calling = true;
    try {
      await this.#route.handler(items, {
        get signal(): AbortSignal {
          return signal ??= lastOf(arrivals.map(({ ctx }) => ctx.signal));
        },
      });
    } catch (error) {
      for (const arrival of arrivals) if (!errors.has(arrival)) errors.set(arrival, error);
    }
    ended = true;
    this.#calling = false;
    for (const arrival of arrivals) {
      if (errors.has(arrival)) arrival.result.reject(errors.get(arrival));
      else arrival.result.resolve();
    }
    this.#callWhenComplete();
  }

  /** Takes the arrivals that pass no earlier member of their unit. */
  #takeInOrder(): Arrival[] {
    const taken: Arrival[] = [];
    const late: ActiveDelivery[] = [];
    for (const active of this.#members) {
      const arrival = this.#arrivals.get(active);
      if (arrival === undefined || late.some((other) => active.follows(other))) {
        if (!this.#called.has(active)) late.push(active);
        continue;
      }
      this.#arrivals.delete(active);
      const held = this.#held.find(([other]) => active.follows(other));
      if (held !== undefined) arrival.result.reject(held[1]);
      else {
        this.#called.add(active);
        taken.push(arrival);
      }
    }
    return taken;
  }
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

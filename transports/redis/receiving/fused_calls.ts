/**
 * Saves round trips by combining a subscription's settlements (acknowledgements, retries and
 * requeues) and its next reserve (a request for more messages) into one Lua script call.
 *
 * @module
 */

import type { Clock, Settlement, SettleResult } from "@bq/core/transport";
import { setImmediate } from "node:timers";
import type { BrokerConnection } from "../connection.ts";
import { ScriptRefusal } from "../errors.ts";
import {
  parseWorkReply,
  type QueueLayout,
  type Reservation,
  type SettlePart,
} from "../layouts/layout.ts";

const MAX_SETTLEMENTS_PER_CALL = 256;

/** The settlement that returns a message which no handler has seen to the head of its queue. */
export const UNSTARTED: Extract<Settlement, { kind: "return" }> = {
  kind: "return",
  unstarted: true,
};

/** A settlement or reserve whose caller is waiting for the result. */
interface PendingRequest<Request, Result> {
  readonly request: Request;
  resolve(result: Result): void;
  reject(error: unknown): void;
}

/** Everything that one script call carries. */
interface CombinedCall {
  readonly settles: readonly PendingRequest<SettlePart, SettleResult>[];
  /** `request` is the maximum number of messages to reserve. */
  readonly reserve?: PendingRequest<number, Reservation[]> | undefined;
}

/**
 * Sends the script calls of one subscription. A settlement is queued until a microtask flushes it,
 * unless a reserve is sent first and carries it. Nothing is retried here, and a failure rejects
 * with the Redis client's own error.
 */
export class BatchedScriptCalls {
  readonly #layout: QueueLayout;
  readonly #connection: BrokerConnection;
  readonly #clock: Clock;
  /** Not a `Set`, in which V8 would retain finished calls and their bodies until a full collection. */
  #callsInFlight: CombinedCall[] = [];
  readonly #batchYield: BatchYield = new BatchYield();
  readonly #queuedSettles: PendingRequest<SettlePart, SettleResult>[] = [];
  #reservesInFlight = 0;

  constructor(layout: QueueLayout, connection: BrokerConnection, clock: Clock) {
    this.#layout = layout;
    this.#connection = connection;
    this.#clock = clock;
  }

  /** Queues a settlement for the next call. The first one in the queue schedules the flush. */
  settle(request: SettlePart): Promise<SettleResult> {
    return new Promise((resolve, reject) => {
      this.#queuedSettles.push({ request, resolve, reject });
      if (this.#queuedSettles.length > 1) return;
      void Promise.resolve().then(() => {
        while (this.#queuedSettles.length > 0) void this.#send(undefined);
      });
    });
  }

  /** Immediately sends a call that reserves up to `max` messages and carries queued settlements. */
  reserve(max: number): Promise<Reservation[]> {
    return new Promise((resolve, reject) => void this.#send({ request: max, resolve, reject }));
  }

  /** Rejects every pending settlement and reserve. Messages that arrive afterwards are requeued. */
  rejectAll(error: unknown): void {
    for (const call of [...this.#callsInFlight, { settles: this.#queuedSettles.splice(0) }]) {
      rejectCall(call, error);
    }
    this.#callsInFlight = [];
  }

  /**
   * Requeues messages that no receive is waiting for. Without leases, they would otherwise stay
   * reserved forever. Messages that the script could not decode are left reserved.
   */
  requeue(messages: readonly Reservation[]): Promise<unknown> {
    return Promise.allSettled(
      messages.filter(({ delivery }) => !delivery.undecodable)
        .map((message) => this.settle(this.#layout.settle(message, UNSTARTED, this.#clock.now()))),
    );
  }

  async #send(reserve: CombinedCall["reserve"]): Promise<void> {
    // Each message returned to the head lands in front of the previous one, so send them in reverse
    // order of `place`. Other settlements have no `place`, and go last.
    this.#queuedSettles.sort(({ request: a }, { request: b }) => (b.place ?? -1) - (a.place ?? -1));
    const settles = this.#queuedSettles.splice(0, MAX_SETTLEMENTS_PER_CALL);
    const call = { settles, reserve };
    this.#callsInFlight.push(call);
    if (reserve) this.#reservesInFlight++;
    try {
      const parts = settles.map(({ request }) => request);
      // A maximum of -1 makes the script only settle.
      const work = this.#layout.settleAndReserve(reserve?.request ?? -1, parts, this.#clock.now());
      const reply = parseWorkReply(await this.#connection.run(work));
      // The reply has one code per settlement: `1` done, `0` the reservation was gone, `e` failed.
      let errorIndex = 0;
      settles.forEach((settle, i) => {
        if (reply.settles[i] === "e") {
          settle.reject(this.#handleRefusal(reply.errors[errorIndex] ?? ""));
          errorIndex++;
        } else settle.resolve(reply.settles[i] === "1" ? "settled" : "expired");
      });
      if (reply.problem !== "") throw this.#handleRefusal(reply.problem);
      if (reserve === undefined) return;
      const messages = work.reserved(reply.bodies, reply.kinds);
      const nextTurn = messages.length > 0
        ? this.#batchYield.next(this.#reservesInFlight > 1)
        : undefined;
      if (nextTurn !== undefined) await nextTurn;
      // `rejectAll` may have abandoned this call in the meantime.
      if (this.#callsInFlight.includes(call)) reserve.resolve(messages);
      else void this.requeue(messages);
    } catch (error) {
      rejectCall(call, error);
    } finally {
      this.#callsInFlight = this.#callsInFlight.filter((other) => other !== call);
      if (reserve) this.#reservesInFlight--;
    }
  }

  /** Wraps an error from the script, and reconnects if the server is no longer the master. */
  #handleRefusal(text: string): ScriptRefusal {
    const refusal = new ScriptRefusal(text);
    this.#connection.reconnectIfReplica(refusal);
    return refusal;
  }
}

function rejectCall({ settles, reserve }: CombinedCall, error: unknown): void {
  reserve?.reject(error);
  for (const settle of settles) settle.reject(error);
}

/**
 * Hands the worker one batch per event-loop turn. Two replies may arrive together. If the worker
 * handled both before sending its next call, it and the server would never work concurrently. In
 * the benchmark `zset, 50 handlers` at 0.3 KB, this gains 23 % on Bun and Node and 9 % on Deno.
 */
class BatchYield {
  readonly #waitingBatches: (() => void)[] = [];
  #isTurnTaken = false;

  /**
   * Returns a promise to await before delivering a batch, or undefined if this turn is still free.
   *
   * @param expectsMore True if another batch may arrive in this turn, and should then wait.
   */
  next(expectsMore: boolean): Promise<void> | undefined {
    if (this.#isTurnTaken) return new Promise((resolve) => this.#waitingBatches.push(resolve));
    if (expectsMore) this.#takeTurn();
    return undefined;
  }

  #takeTurn(): void {
    this.#isTurnTaken = true;
    // deno-lint-ignore house/time -- this yields to the event loop; a timer would take a millisecond
    setImmediate(() => {
      const releaseNextBatch = this.#waitingBatches.shift();
      if (releaseNextBatch === undefined) this.#isTurnTaken = false;
      else {
        releaseNextBatch();
        this.#takeTurn();
      }
    });
  }
}

/**
 * Batches concurrent requests, such as timer writes, into few calls to the companion's store.
 *
 * A store may choose its server from the caller's async context, as a pool that routes by tenant
 * does. So requests can share a call only if they are known to reach the same server:
 *
 * 1. If the store names its server (`place`), requests join the _lane_ of that server. By default a lane
 *    makes one batched call at a time, so that no request times out while it waits behind others.
 * 2. Otherwise, requests with the same `caller` object share a lane.
 * 3. Any other request is a call of its own, made in its caller's async context.
 *
 * In cases 2 and 3, a semaphore limits the number of concurrent calls. On workerd (Cloudflare
 * Workers), case 1 does not apply and there is no semaphore.
 *
 * With a wrapped client or pool, or on workerd, many concurrent publishes are therefore slower.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import { isFullError } from "../../../transports/kit/rules.ts";
import { afterOtherCall, type StoreCalls } from "./store_calls.ts";

/** The limits of one batch. A request that is larger than `MAX_BATCH_BYTES` is sent alone. */
const MAX_BATCH_SIZE = 500;
const MAX_BATCH_BYTES = 1_048_576;
/** A lane with several calls in flight divides its requests, but into no smaller batches. */
const MIN_SHARE_SIZE = 16;
/** Such a lane sends once it has collected this many, so the server works while more are made. */
const EARLY_SHARE_SIZE = 64;
/** The size of the semaphore. More calls would time out while waiting for a pool's connection. */
const MAX_CONCURRENT_CALLS = 10;
/** A store that takes this long to fail is unresponsive: each further call would wait as long. */
const UNRESPONSIVE_MS = 1_000;

export interface Ticket {
  /** Requests with the same id take effect in the order in which they were made, unless `maxInFlight` is set. */
  readonly id: string;
  readonly bytes?: number;
  /** Requests with the same `caller` may share a call on any store. Their ids must be unique. */
  readonly caller?: object | undefined;
  /** True if even a full store must accept this write, such as the retry of a failed message. */
  readonly evenIfFull?: boolean | undefined;
  /** Returns an error if the request is no longer wanted. It is asked just before a lane sends it. */
  readonly calledOff?: (() => Error | undefined) | undefined;
}

interface Pending<Request, Answer> extends PromiseWithResolvers<Answer>, Ticket {
  readonly request: Request;
}

interface Lane<Request, Answer> {
  readonly unsent: Set<Pending<Request, Answer>>;
  /** The number of loops that send the lane's batches. */
  loopCount: number;
  /** True while a new loop waits for the requests of the current tick. */
  isCollecting: boolean;
}

export interface CallBatcherOptions<Request, Answer> {
  /** Sends a batch and returns its answers in order. `evenIfFull` is set if all tickets set it. */
  call(requests: Request[], evenIfFull: boolean): Promise<readonly Answer[]>;
  /** If true, no call contains the same id twice. */
  readonly isDistinct?: boolean;
  /** Replaces `MAX_BATCH_BYTES`, for requests whose bytes are not sent. */
  readonly maxBatchBytes?: number;
  /** The number of calls that a lane may have in flight. Above 1, it keeps no order. */
  readonly maxInFlight?: number;
  /** Extracts the store's error from an answer, if `call` returns errors instead of rejecting. */
  errorIn?(answer: Answer): Error | undefined;
}

/** Batches one kind of request. */
export class CallBatcher<Request, Answer> {
  readonly #calls: Pick<StoreCalls, "place">;
  readonly #clock: Clock;
  readonly #options: CallBatcherOptions<Request, Answer>;
  /** The unsent requests, by `place` or else by `caller`. An empty, idle lane is deleted. */
  readonly #lanes: Map<object, Lane<Request, Answer>> = new Map();
  /** For each id, the last pending request that is in no lane. These promises never reject. */
  readonly #lastById: Map<string, Promise<unknown>> = new Map();
  /** The calls that wait for the semaphore, oldest first. */
  readonly #semaphoreWaiters: Set<PromiseWithResolvers<void>> = new Set();
  #callsInFlight = 0;

  constructor(
    calls: Pick<StoreCalls, "place">,
    clock: Clock,
    options: CallBatcherOptions<Request, Answer>,
  ) {
    this.#calls = calls;
    this.#clock = clock;
    this.#options = options;
  }

  submit(request: Request, ticket: Ticket): Promise<Answer> {
    const { place } = this.#calls;
    const laneKey = place ?? ticket.caller;
    if (laneKey === undefined) return this.#sendAlone(request, ticket);
    // Spreading these would be several times slower, and this runs for every job.
    const { promise, resolve, reject } = Promise.withResolvers<Answer>();
    const { id, bytes = 0, evenIfFull, calledOff } = ticket;
    const queued = { promise, resolve, reject, id, bytes, evenIfFull, calledOff, request };
    const lane = this.#lanes.get(laneKey) ??
      { unsent: new Set(), loopCount: 0, isCollecting: false };
    this.#lanes.set(laneKey, lane);
    lane.unsent.add(queued);
    const isServerKnown = place !== undefined;
    const { maxInFlight = 1 } = this.#options;
    const isEarly = lane.isCollecting && lane.unsent.size >= EARLY_SHARE_SIZE &&
      lane.loopCount < maxInFlight;
    if (isEarly) void this.#drainLane(laneKey, lane, isServerKnown, isEarly);
    else this.#addLoopIfAllowed(laneKey, lane, isServerKnown);
    return queued.promise;
  }

  #addLoopIfAllowed(laneKey: object, lane: Lane<Request, Answer>, isServerKnown: boolean): void {
    if (lane.isCollecting || lane.loopCount >= (this.#options.maxInFlight ?? 1)) return;
    void this.#drainLane(laneKey, lane, isServerKnown);
  }

  /** @param isEarly True to send immediately, while another loop goes on collecting. */
  async #drainLane(
    laneKey: object,
    lane: Lane<Request, Answer>,
    isServerKnown: boolean,
    isEarly: boolean = false,
  ): Promise<void> {
    const { unsent } = lane;
    lane.loopCount++;
    if (!isEarly) {
      lane.isCollecting = true;
      // Wait for one microtask, so that requests made in the same synchronous run join the batch.
      await undefined;
      lane.isCollecting = false;
    }
    // A full store refuses any call that contains a new timer. The `evenIfFull` requests of such a
    // call are then retried without the others.
    const retries: Pending<Request, Answer>[] = [];
    while (unsent.size > 0 || retries.length > 0) {
      const batch = retries.length > 0 ? retries.splice(0) : this.#takeBatch(lane);
      if (batch.length === 0) continue;
      if (unsent.size > 0) this.#addLoopIfAllowed(laneKey, lane, isServerKnown);
      const requests = batch.map(({ request }) => request);
      const evenIfFull = batch.every((queued) => queued.evenIfFull);
      const shouldRetry = (ticket: Ticket, error: unknown): boolean =>
        !evenIfFull && ticket.evenIfFull === true && isFullError(error);
      try {
        const answers = await this.#callOrRejectWaiters(
          () =>
            isServerKnown
              ? this.#options.call(requests, evenIfFull)
              : this.#callWithSemaphore(requests, evenIfFull),
          unsent,
        );
        for (const [index, queued] of batch.entries()) {
          if (shouldRetry(queued, this.#options.errorIn?.(answers[index]!))) retries.push(queued);
          else queued.resolve(answers[index]!);
        }
      } catch (error) {
        for (const queued of batch) {
          if (shouldRetry(queued, error)) retries.push(queued);
          else queued.reject(error);
        }
      }
    }
    lane.loopCount--;
    if (lane.loopCount === 0) this.#lanes.delete(laneKey);
  }

  #takeBatch(
    { unsent, loopCount, isCollecting }: Lane<Request, Answer>,
  ): Pending<Request, Answer>[] {
    const { maxInFlight = 1, maxBatchBytes = MAX_BATCH_BYTES } = this.#options;
    // Divide the requests between this loop and those that may still start. The server can then
    // work on one share while this process encodes the next, or reads the answer to the previous.
    const spareLoopCount = maxInFlight - loopCount;
    // While another loop is collecting, it will take the requests that are still to come.
    const shareCount = isCollecting ? 1 : 1 + spareLoopCount;
    const shareSize = Math.max(MIN_SHARE_SIZE, Math.ceil(unsent.size / shareCount));
    const maxSize = Math.min(MAX_BATCH_SIZE, shareSize);
    // The calls share a connection, and each one's timeout runs while those before it are sent. So
    // the limit on bytes applies to all of them together.
    const maxBytes = maxBatchBytes / maxInFlight;
    const batch: Pending<Request, Answer>[] = [];
    // This stays empty unless `isDistinct` is set.
    const takenIds = new Set<string>();
    let bytes = 0;
    for (const queued of unsent) {
      const error = queued.calledOff?.();
      if (error) {
        unsent.delete(queued);
        queued.reject(error);
        continue;
      }
      bytes += queued.bytes ?? 0;
      if (batch.length === maxSize || (batch.length > 0 && bytes > maxBytes)) break;
      // A second request with the same id stays in the lane for a later batch.
      if (takenIds.has(queued.id)) continue;
      if (this.#options.isDistinct) takenIds.add(queued.id);
      unsent.delete(queued);
      batch.push(queued);
    }
    return batch;
  }

  #sendAlone(request: Request, { id, evenIfFull = false }: Ticket): Promise<Answer> {
    const answer = afterOtherCall(this.#lastById.get(id), this.#clock)
      .then(async () => (await this.#callWithSemaphore([request], evenIfFull))[0]!);
    const forget = (): void => {
      if (this.#lastById.get(id) === settled) this.#lastById.delete(id);
    };
    const settled: Promise<unknown> = answer.then(forget, forget);
    this.#lastById.set(id, settled);
    return answer;
  }

  async #callWithSemaphore(requests: Request[], evenIfFull: boolean): Promise<readonly Answer[]> {
    // On workerd, a call dies with its HTTP request, and would then never release the semaphore.
    if (isWorkerd()) return await this.#options.call(requests, evenIfFull);
    if (this.#callsInFlight < MAX_CONCURRENT_CALLS) this.#callsInFlight++;
    else {
      const permit = Promise.withResolvers<void>();
      this.#semaphoreWaiters.add(permit);
      await permit.promise;
    }
    try {
      return await this.#callOrRejectWaiters(
        () => this.#options.call(requests, evenIfFull),
        this.#semaphoreWaiters,
      );
    } finally {
      const [next] = this.#semaphoreWaiters;
      if (next) {
        // The permit passes straight to the oldest waiter, so the count stays the same.
        this.#semaphoreWaiters.delete(next);
        next.resolve();
      } else {
        this.#callsInFlight--;
      }
    }
  }

  /** Makes a call. If it fails after `UNRESPONSIVE_MS` or more, also rejects all `waiters`. */
  async #callOrRejectWaiters(
    call: () => Promise<readonly Answer[]>,
    waiters: Set<{ reject(error: unknown): void }>,
  ): Promise<readonly Answer[]> {
    const startedAtMs = this.#clock.elapsed();
    const failWaitersIfSlow = (error: unknown): void => {
      if (error === undefined || this.#clock.elapsed() - startedAtMs < UNRESPONSIVE_MS) return;
      for (const { reject } of waiters) reject(error);
      waiters.clear();
    };
    try {
      const answers = await call();
      failWaitersIfSlow(answers.map((answer) => this.#options.errorIn?.(answer)).find(Boolean));
      return answers;
    } catch (error) {
      failWaitersIfSlow(error);
      throw error;
    }
  }
}

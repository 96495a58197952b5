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
import { Lane, type LaneOptions, type Pending, type Ticket } from "./call_lane.ts";
import { CallSemaphore } from "./call_semaphore.ts";
import { afterOtherCall, type StoreCalls } from "./store_calls.ts";

/** A store that takes this long to fail is unresponsive: each further call would wait as long. */
const UNRESPONSIVE_MS = 1_000;

export interface CallBatcherOptions<Request, Answer> extends LaneOptions {
  /** Sends a batch and returns its answers in order. `evenIfFull` is set if all tickets set it. */
  call(requests: Request[], evenIfFull: boolean): Promise<readonly Answer[]>;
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
  readonly #semaphore: CallSemaphore = new CallSemaphore();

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
    const lane = this.#lanes.get(laneKey) ?? new Lane(this.#options, place !== undefined);
    this.#lanes.set(laneKey, lane);
    lane.add(queued);
    if (lane.shouldSendEarly) void this.#runLoop(laneKey, lane, "sendEarly");
    else if (lane.mayStartCollecting) void this.#runLoop(laneKey, lane, "collect");
    return queued.promise;
  }

  /** Sends a lane's batches, one at a time, until the lane is empty. */
  async #runLoop(
    laneKey: object,
    lane: Lane<Request, Answer>,
    start: "collect" | "sendEarly",
  ): Promise<void> {
    lane.beginLoop(start);
    if (start === "collect") {
      // Wait for one microtask, so that requests made in the same synchronous run join the batch.
      await undefined;
      lane.endCollecting();
    }
    // A full store refuses any call that contains a new timer. The `evenIfFull` requests of such a
    // call are then retried without the others.
    const retries: Pending<Request, Answer>[] = [];
    while (!lane.isEmpty || retries.length > 0) {
      const batch = retries.length > 0 ? retries.splice(0) : lane.takeBatch();
      if (batch.length === 0) continue;
      if (!lane.isEmpty && lane.mayStartCollecting) void this.#runLoop(laneKey, lane, "collect");
      const requests = batch.map(({ request }) => request);
      const evenIfFull = batch.every((queued) => queued.evenIfFull);
      const shouldRetry = (ticket: Ticket, error: unknown): boolean =>
        !evenIfFull && ticket.evenIfFull === true && isFullError(error);
      try {
        const answers = await this.#callOrRejectWaiters(
          () =>
            lane.isServerKnown
              ? this.#options.call(requests, evenIfFull)
              : this.#callWithSemaphore(requests, evenIfFull),
          lane,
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
    lane.endLoop();
    if (!lane.hasLoops) this.#lanes.delete(laneKey);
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
    const turn = this.#semaphore.acquire();
    if (turn) await turn;
    try {
      return await this.#callOrRejectWaiters(
        () => this.#options.call(requests, evenIfFull),
        this.#semaphore,
      );
    } finally {
      this.#semaphore.release();
    }
  }

  /** Makes a call. If it fails after `UNRESPONSIVE_MS` or more, also rejects all `waiters`. */
  async #callOrRejectWaiters(
    call: () => Promise<readonly Answer[]>,
    waiters: { rejectWaiting(error: unknown): void },
  ): Promise<readonly Answer[]> {
    const startedAtMs = this.#clock.elapsed();
    const failWaitersIfSlow = (error: unknown): void => {
      if (error === undefined || this.#clock.elapsed() - startedAtMs < UNRESPONSIVE_MS) return;
      waiters.rejectWaiting(error);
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

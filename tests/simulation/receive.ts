/**
 * Simulates one `receive` call, with random faults at each stage:
 *
 * 1. The request travels to the broker.
 * 2. The broker takes messages from the queue. If there are none, it waits up to `waitMs` for some.
 * 3. The reply travels back to the worker.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import { createStored, MAX_TWINS } from "./broker.ts";
import type { Delivered } from "./delivered.ts";
import { LATE_MS } from "./line.ts";
import type { SimSubscription } from "./subscription.ts";
import type { Entry } from "./time.ts";

/** How long after `waitMs` the worker stops waiting for the reply. */
const REPLY_TIMEOUT_MS = 30_000;

/** The callbacks that resolve or reject the promise of `receive`. */
export interface Answer {
  resolve(deliveries: readonly Delivery[]): void;
  reject(error: Error): void;
}

/** A pending `receive` call, which the constructor starts. `#finish` answers it at most once. */
export class Receive {
  readonly max: number;
  readonly waitMs: number;
  readonly issuedAtMs: number;
  readonly #issuedInStep: number;
  readonly #subscription: SimSubscription;
  readonly #answer: Answer;
  /** Cleanup functions for the wait at the broker. Empty unless the call is waiting there. */
  readonly #waitCleanups: (() => void)[] = [];
  readonly #hangs: boolean;
  readonly #lateMs: number;
  /** True if the call stays pending when the connection breaks or the subscription closes. */
  readonly #ignoresDisconnect: boolean;
  /** The deliveries that the broker has taken from the queue for this call's reply. */
  #takenDeliveries: Delivered[] = [];
  /** Fires when the request or the reply that is in transit arrives. */
  #transitTimer: Entry | null = null;
  #isFinished = false;

  constructor(subscription: SimSubscription, max: number, waitMs: number, answer: Answer) {
    this.#subscription = subscription;
    this.max = max;
    this.waitMs = waitMs;
    this.#answer = answer;
    const { time, faults, chance } = subscription.host.simulated;
    this.issuedAtMs = time.nowMs;
    this.#issuedInStep = time.steps;
    this.#hangs = faults.strikes("receive hangs");
    this.#lateMs = faults.strikes("receive late") ? chance.pick(LATE_MS) : 0;
    this.#ignoresDisconnect = (this.#hangs || this.#lateMs > 0) && chance.hits(0.5);
    this.#scheduleArrival(
      subscription.transport.line.randomLatencyMs,
      () => this.#arriveAtBroker(),
    );
  }

  /** True once the call has taken so long that the worker may have timed it out. */
  get givenUp(): boolean {
    return this.ageMs >= REPLY_TIMEOUT_MS;
  }

  /** How long the call has taken beyond `waitMs`. Negative before that. */
  get ageMs(): number {
    return this.#subscription.host.simulated.time.nowMs - this.issuedAtMs - this.waitMs;
  }

  /** Rejects the call because the connection broke, unless a fault makes the call ignore that. */
  cut(error: Error): void {
    if (!this.#ignoresDisconnect) this.#reject(error);
  }

  /** Called when the subscription closes. Requeues messages that have not reached the worker. */
  end(error: Error): void {
    for (const cleanup of this.#waitCleanups.splice(0)) cleanup();
    if (this.#ignoresDisconnect) return;
    const { broker, chance } = this.#subscription.host.simulated;
    for (const { item, delivery } of this.#takenDeliveries) {
      if (broker.isLeasedTo(item, delivery)) broker.requeueInPlace(item);
    }
    this.#takenDeliveries = [];
    if (chance.hits(0.5)) this.#finish(() => this.#answer.reject(error));
    else this.#finish(() => this.#answer.resolve([]));
  }

  #arriveAtBroker(): void {
    const { host, transport, options } = this.#subscription;
    const { faults } = host.simulated;
    if (this.#hangs) return;
    if (faults.strikes("receive fatal")) {
      return this.#sendError(new ConnectionError("the credentials are gone", { fatal: true }));
    }
    if (faults.strikes("receive rejects")) return this.#sendError(new ConnectionError("try again"));
    if (!transport.line.up) return this.#sendError(new ConnectionError("the connection is down"));
    if (this.#subscription.closed || options.receiving.aborted) return this.#sendReply();
    if (this.#tryTakeAndReply()) return;
    const { time, broker } = host.simulated;
    // The queue is empty. Wait for a message, until `waitMs` passes or the worker stops receiving.
    const endWait = (): void => this.#sendReply();
    options.receiving.addEventListener("abort", endWait, { once: true });
    const timer = time.schedule(this.waitMs, endWait);
    // `onReady` fires once, for any queue, so register again whenever there is nothing to take.
    const waitForMessage = (): void => {
      const stopListening = broker.onReady(() => {
        if (!this.#tryTakeAndReply()) waitForMessage();
      });
      this.#waitCleanups[0] = stopListening;
    };
    this.#waitCleanups.push(
      // A placeholder, which `waitForMessage` replaces each time it registers.
      () => {},
      () => time.cancel(timer),
      () => options.receiving.removeEventListener("abort", endWait),
    );
    waitForMessage();
  }

  /** Takes messages and sends the reply. Returns false, with no reply, if the queue has none. */
  #tryTakeAndReply(): boolean {
    const { chance, faults, broker, plan } = this.#subscription.host.simulated;
    // Real brokers often return fewer messages than they have.
    const requestedCount = chance.hits(0.3) ? chance.between(1, this.max) : this.max;
    const excessCount = faults.strikes("receive gives more") ? chance.between(1, 3) : 0;
    this.#takenDeliveries = this.#subscription.take(requestedCount + excessCount);
    if (this.#takenDeliveries.length === 0) return false;
    // At-least-once brokers may duplicate a message. The duplicate keeps the attempt count.
    const { item } = chance.pick(this.#takenDeliveries);
    if (item.message.duplicateCount < MAX_TWINS && faults.strikes("message doubled")) {
      item.message.duplicateCount++;
      const { message, queue, body, headers, gated, header, beside, counted } = item;
      const fields = {
        counted,
        headers,
        gated,
        ...(header === undefined ? {} : { header }),
        ...(beside === undefined ? {} : { beside }),
      };
      const duplicate = createStored(message, queue, body, fields);
      if (plan.broker.counting === "floor") duplicate.deliveryCount = item.deliveryCount;
      broker.put(duplicate, chance.pick([0, 5, 500]));
    }
    this.#sendReply();
    return true;
  }

  #sendReply(): void {
    for (const cleanup of this.#waitCleanups.splice(0)) cleanup();
    const subscription = this.#subscription;
    this.#scheduleArrival(subscription.transport.line.randomLatencyMs + this.#lateMs, () => {
      this.#finish(() => this.#answer.resolve(subscription.deliver(this.#takenDeliveries, this)));
      // One read from the socket can contain both a delivery and the notice that its lease is lost.
      const { faults } = subscription.host.simulated;
      if (this.#takenDeliveries.length > 0 && faults.strikes("lock lost")) subscription.loseOne();
    });
  }

  #sendError(error: Error): void {
    this.#scheduleArrival(
      this.#subscription.transport.line.randomLatencyMs + this.#lateMs,
      () => this.#reject(error),
    );
  }

  #reject(error: Error): void {
    this.#finish(() => {
      // The worker must back off, or stop if the error is fatal. Neither is required if it may
      // already have timed the call out.
      if (!this.givenUp) {
        this.#subscription.receiveFailed();
        if (error instanceof ConnectionError && error.fatal) {
          this.#subscription.host.fatal(this.#issuedInStep, this.#subscription.pushed);
        }
      }
      this.#answer.reject(error);
    });
  }

  #finish(settlePromise: () => void): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    for (const cleanup of this.#waitCleanups.splice(0)) cleanup();
    const { host, receives } = this.#subscription;
    if (this.#transitTimer) host.simulated.time.cancel(this.#transitTimer);
    receives.delete(this);
    if (host.alive) settlePromise();
  }

  #scheduleArrival(latencyMs: number, onArrival: () => void): void {
    this.#transitTimer = this.#subscription.host.simulated.time.schedule(latencyMs, onArrival);
  }
}

/**
 * Subscribes to the broker for one worker, calls `receive`, and backs off after failures.
 *
 * A `Receiver` is one subscription with its counters. It goes through three stages:
 *
 * 1. `subscribe` makes it the _current_ one. `openReceives` then asks it for as many messages as
 *    the worker has room for. A receive is _open_ until it returns, and several may be open
 *    concurrently.
 * 2. `unsubscribe` _retires_ it, for a pause or a requeue. It receives no more, but its messages
 *    (_deliveries_) can only be settled through it. A new current receiver may work alongside it.
 * 3. `closeRetired` closes it once its last delivery is settled.
 *
 * The worker decides when to take each of these steps. A receiver's _window_ is the number of
 * unsettled messages that the broker may give it, like the prefetch count of RabbitMQ.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import { backOffMs, withTimeout } from "../../internal/util/timeouts.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import { finalError, ProgramErrorCounter } from "../connection/final_errors.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { wrapSubscription } from "../delivery/handler.ts";
import type { DeliveryManager } from "./delivery_manager.ts";
import { Receiver } from "./receiver.ts";
import { buildSubscribeOptions } from "./subscribe_options.ts";

/** How long a receive may overrun its poll time before it counts as hung. */
const RECEIVE_GRACE_MS = 30_000;

const SUBSCRIBE_TIMEOUT_MS = 30_000;

/** The timeout for closing a retired subscription while the worker keeps running. */
const CLOSE_TIMEOUT_MS = 30_000;

/** The callbacks through which `Receivers` notifies its worker. */
export interface ReceiversOwner {
  /** Called when a receive returns, even if it had already been counted as hung. */
  received(receiver: Receiver, deliveries: readonly Delivery[], durationMs: number): void;
  /** The transport wants the waiting deliveries requeued, as before a Kafka rebalance. */
  recall(): void;
  /** Called after a receive, subscribe or close has finished, so that the worker can continue. */
  changed(): void;
  /** Called when receiving has failed for good. `Receivers.fatal` holds the error. */
  fatal(): void;
}

export class Receivers {
  /** Unset while the worker is unsubscribed, as in a manual pause. On Kafka a pause keeps it. */
  current: Receiver | undefined;
  /** The latest error, for `health()`. The worker also records dependency failures here. */
  lastError: Error | null = null;
  /** The error that has stopped receiving for good, if any. */
  fatal: Error | undefined;
  /** When a receive last succeeded, in Unix milliseconds. */
  lastPollAtMs: number | null = null;
  /** The last time at which a receive was seen open, by `Clock.elapsed`. */
  lastSeenReceivingAtMs = 0;
  /** Aborted by the worker when its work is done, to end the wait for a pending subscribe. */
  readonly finished: AbortController = new AbortController();
  /** Aborted by the worker at the shutdown deadline, to end the wait for a pending close. */
  readonly shutdownTimedOut: AbortController = new AbortController();
  readonly #env: DeliveryEnvironment;
  readonly #manager: DeliveryManager;
  readonly #owner: ReceiversOwner;
  readonly #programErrors: ProgramErrorCounter = new ProgramErrorCounter();
  /** Every receiver that is not closed yet, mapped to the promise of its close once that begins. */
  readonly #unclosed: Map<Receiver, Promise<void> | undefined> = new Map();
  /** The latest subscribe with its retries, which `closeAll` waits for. */
  #subscribing: Promise<void> | undefined;
  /** The failed receives and subscribes since the last success. The backoff grows with them. */
  #failuresInARow = 0;
  /** How often the client had connected at the last failure. A higher count shows a reconnect. */
  #connectsAtLastFailure = 0;
  /** Rises with each counted failure. Receives that began in one epoch count as one failure. */
  #failureEpoch = 0;

  constructor(env: DeliveryEnvironment, manager: DeliveryManager, owner: ReceiversOwner) {
    this.#env = env;
    this.#manager = manager;
    this.#owner = owner;
  }

  /** True from a failed receive or subscribe until one succeeds. */
  get isFailing(): boolean {
    return this.#failuresInARow > 0;
  }

  /** True while a receive is open, even one of a retired receiver. */
  get isReceiving(): boolean {
    for (const { openReceiveCount } of this.#unclosed.keys()) if (openReceiveCount > 0) return true;
    return false;
  }

  /** True while a retired receiver has yet to close. */
  get hasRetired(): boolean {
    return this.#unclosed.size > (this.current ? 1 : 0);
  }

  /** Returns the window that the current receiver should have, given what the retired ones hold. */
  windowSize(): number {
    const manager = this.#manager;
    let heldByRetired = 0;
    if (!this.hasRetired) return manager.window.sizeForSubscription(heldByRetired);
    for (const receiver of this.#unclosed.keys()) {
      if (receiver !== this.current) {
        heldByRetired += manager.active.receivedBy(receiver.subscription).length;
      }
    }
    return manager.window.sizeForSubscription(heldByRetired);
  }

  /** Creates a new current receiver, which tries to subscribe until it succeeds or is stopped. */
  subscribe(): void {
    this.lastSeenReceivingAtMs = this.#env.clock.elapsed();
    const receiver = new Receiver(Math.max(1, this.windowSize()), this.lastSeenReceivingAtMs);
    this.current = receiver;
    this.#unclosed.set(receiver, undefined);
    this.#subscribing = this.#subscribeWithRetries(receiver);
  }

  /**
   * Opens receives for the room that the worker has.
   *
   * @param receivedCount The number of messages that already count towards `maxMessages`.
   */
  openReceives(receivedCount: number): void {
    const { maxMessages = Infinity } = this.#env;
    const { window, prefetch, settler } = this.#manager;
    const receiver = this.current;
    const subscription = receiver?.isSubscribing === false ? receiver.subscription : undefined;
    if (receiver === undefined || subscription === undefined) return;
    // The receives below may prefetch, and the worker must then check for excess more often.
    prefetch.markUsedIfEnabled();
    // A broker that sends messages unasked must be told of a larger window. Some headroom saves
    // telling it again for each further message.
    if (receiver.isResizable && !receiver.stopSignal.aborted) {
      const size = this.windowSize();
      const headroom = window.headroom(size);
      receiver.grow(size, headroom);
    }
    while (
      !receiver.stopSignal.aborted && receiver.activeBackOffCount === 0 &&
      receiver.openReceiveCount < subscription.maxConcurrentReceives
    ) {
      const messageLimit = window.nextReceive(subscription, receiver, maxMessages - receivedCount);
      if (messageLimit === 0) break;
      // Pending settlements go first, so that a transport can send them with the receive.
      settler.send();
      this.#receive(receiver, messageLimit);
    }
  }

  /** Opens one receive. If it hangs it counts as failed, but a late answer is still passed on. */
  #receive(receiver: Receiver, messageLimit: number): void {
    const { queue, clock, deadlines, choices } = this.#env;
    // On Kafka the worker cannot end a poll by unsubscribing. A message that must run alone after a
    // crash has to wait for the open polls, so they must return well within the broker's timeout.
    const maxPollMs = choices.pause === "stopPolling" ? choices.maxWaitMs / 2 : Infinity;
    const waitMs = Math.min(this.#env.waitMs, maxPollMs);
    receiver.openReceiveCount++;
    receiver.requestedMessages += messageLimit;
    const epoch = this.#failureEpoch;
    let isOpen = true;
    const markReturned = (): void => {
      if (!isOpen) return;
      isOpen = false;
      receiver.openReceiveCount--;
      receiver.requestedMessages -= messageLimit;
      deadlines.remove(watchdog);
    };
    const onError = (error: unknown): void => {
      if (!isOpen) return;
      markReturned();
      void this.#handleFailure(receiver, error, epoch).then(() => this.#owner.changed());
    };
    const startedAtMs = clock.elapsed();
    const watchdog = deadlines.at(startedAtMs + waitMs + RECEIVE_GRACE_MS, () => {
      onError(new ConnectionError(`Cannot receive from '${queue}': timed out`));
    });
    let pendingReceive: Promise<readonly Delivery[]>;
    try {
      pendingReceive = receiver.subscription!.receive(messageLimit, waitMs);
    } catch (error) {
      // Back off synchronously, or the caller's loop would open the next receive immediately.
      return onError(error);
    }
    pendingReceive.then((deliveries) => {
      this.#failuresInARow = 0;
      this.lastPollAtMs = clock.now();
      this.lastSeenReceivingAtMs = clock.elapsed();
      // Keep the receive open until its deliveries are admitted, or a stop would not wait for them.
      this.#owner.received(receiver, deliveries, this.lastSeenReceivingAtMs - startedAtMs);
      markReturned();
      this.#owner.changed();
    }, onError);
  }

  /** Retires the current receiver, so that the broker takes back what it has sent ahead. */
  unsubscribe(): void {
    const receiver = this.current;
    this.current = undefined;
    receiver?.stop();
  }

  /** True when there is no current receiver, and no retired one is in the way of a new one. */
  get maySubscribe(): boolean {
    return this.current === undefined && [...this.#unclosed.keys()].every(({ subscription }) => {
      const unsettled = this.#manager.active.receivedBy(subscription);
      // Wait for a retired receiver that has no deliveries, because it will close soon. Do not wait
      // for one that has some, because their handlers may be slow.
      const isAboutToClose = unsettled.length === 0;
      // The exception is a delivery of an ordering unit (a partition, group or session), because
      // the broker could give that unit's next message to the new subscription.
      return !isAboutToClose && unsettled.every((delivery) => delivery.orderingUnit === undefined);
    });
  }

  /** Closes the retired receivers that have no open receive and no delivery left. */
  closeRetired(): void {
    for (const [receiver, closing] of this.#unclosed) {
      if (receiver === this.current || closing || receiver.isSubscribing) continue;
      const unsettled = this.#manager.active.receivedBy(receiver.subscription);
      if (receiver.openReceiveCount > 0 || unsettled.length > 0) continue;
      this.#unclosed.set(receiver, this.#close(receiver, CLOSE_TIMEOUT_MS));
    }
  }

  /** Closes every subscription. Each close that begins here is limited to `timeoutMs`. */
  async closeAll(timeoutMs: number): Promise<void> {
    await this.#subscribing;
    await Promise.all(
      [...this.#unclosed].map(([receiver, closing]) => closing ?? this.#close(receiver, timeoutMs)),
    );
  }

  async #subscribeWithRetries(receiver: Receiver): Promise<void> {
    while (!receiver.stopSignal.aborted && receiver.subscription === undefined) {
      try {
        await this.#env.connection.ready(receiver.stopSignal);
        await this.#subscribeOnce(receiver);
        this.#failuresInARow = 0;
      } catch (error) {
        if (!receiver.stopSignal.aborted) {
          await this.#handleFailure(receiver, error, this.#failureEpoch);
        }
      }
    }
    receiver.isSubscribing = false;
    this.#owner.changed();
  }

  /** Subscribes once. If that hangs it counts as failed, and a late subscription is closed. */
  async #subscribeOnce(receiver: Receiver): Promise<void> {
    const { queue, clock, transport, runner } = this.#env;
    const { window, stopSignal } = receiver;
    const manager = this.#manager;
    let isAwaited = true;
    const subscribe = async (): Promise<void> => {
      const runningAndBlockedLimit = manager.window.capacity + manager.backlog.lookAhead;
      const source = await transport.subscribe(queue, {
        ...buildSubscribeOptions(this.#env, runningAndBlockedLimit),
        window,
        // The transport receives until this aborts.
        receiving: stopSignal,
        lost: (delivery, cause) => manager.lost(delivery, cause),
        recall: () => stopSignal.aborted ? undefined : this.#owner.recall(),
      });
      if (!isAwaited) return await source.close();
      receiver.source = source;
      receiver.subscription = wrapSubscription(runner, source, queue);
      manager.subscribed(source, receiver.subscription);
    };
    await withTimeout(SUBSCRIBE_TIMEOUT_MS, clock, this.finished.signal, subscribe, () => {
      isAwaited = false;
      return new ConnectionError(`Cannot subscribe to '${queue}': timed out`);
    });
    const { maxConcurrentReceives } = receiver.subscription!;
    if (maxConcurrentReceives >= 1) return;
    // Without this check the worker would never receive, and would not say why.
    throw new ConnectionError(
      `Cannot subscribe to '${queue}': the transport set maxConcurrentReceives ` +
        `${maxConcurrentReceives}, but the value must be at least 1`,
      { fatal: true },
    );
  }

  /**
   * Reports a failed receive or subscribe, and backs off unless the error is fatal.
   *
   * @param epoch The value of `#failureEpoch` when the failed call began.
   */
  async #handleFailure(receiver: Receiver, error: unknown, epoch: number): Promise<void> {
    const { hub, options, connection, queue } = this.#env;
    const cause = asError(error);
    this.lastError = cause;
    this.fatal ??= this.#detectFatal(cause);
    if (this.fatal !== undefined) return this.#owner.fatal();
    if (receiver.stopSignal.aborted) return;
    this.#countFailure(epoch);
    const waitMs = backOffMs(this.#failuresInARow, options.random());
    hub.emit({ level: "warn", type: "receiveFailed", queue, error: cause, backOffMs: waitMs });
    receiver.activeBackOffCount++;
    await connection.backOff(waitMs, receiver.stopSignal);
    receiver.activeBackOffCount--;
  }

  /**
   * Returns the error to stop with, if `cause` is fatal. Some errors are fatal immediately. An
   * error that looks like a bug, such as a `TypeError`, is fatal only if it keeps repeating,
   * because a broker's client can throw one while it loses its connection.
   */
  #detectFatal(cause: Error): Error | undefined {
    const action = `receive from '${this.#env.queue}'`;
    return finalError(cause, action) ??
      this.#programErrors.recordFailure(action, cause, this.#failuresInARow);
  }

  /** Updates `#failuresInARow`. After a reconnect, the count and so the backoff start over. */
  #countFailure(epoch: number): void {
    const { connects } = this.#env.connection;
    const hasReconnected = this.#connectsAtLastFailure !== connects;
    if (hasReconnected) this.#failuresInARow = 0;
    this.#connectsAtLastFailure = connects;
    const isNewFailure = epoch === this.#failureEpoch || this.#failuresInARow === 0;
    if (isNewFailure) {
      this.#failureEpoch++;
      this.#failuresInARow++;
    }
  }

  async #close(receiver: Receiver, timeoutMs: number): Promise<void> {
    const { queue, clock } = this.#env;
    const { subscription } = receiver;
    const close = (signal: AbortSignal): Promise<void> => subscription!.close({ signal });
    const timeoutError = (): Error =>
      new ConnectionError(`Cannot unsubscribe from '${queue}': timed out`);
    try {
      // Await even without a subscription. `closeRetired` stores this call's promise in
      // `#unclosed`, which must happen before the entry is deleted below.
      await (subscription &&
        withTimeout(timeoutMs, clock, this.shutdownTimedOut.signal, close, timeoutError));
    } catch (error) {
      this.lastError = asError(error);
      const message = `the subscription to '${queue}' did not close: ${this.lastError.message}`;
      this.#env.hub.emit({ level: "warn", type: "warning", code: "transport", message });
    }
    this.#unclosed.delete(receiver);
    this.#owner.changed();
  }
}

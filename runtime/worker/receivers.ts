/**
 * The subscriptions of one worker: the one that receives, and the ended ones whose deliveries are not settled yet.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import { backOffMs, withTimeout } from "../../internal/util/time_outs.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { Connection } from "../connection/connection.ts";
import { finalError, ProgramErrors } from "../connection/final_errors.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { insidePlugins } from "../delivery/handler.ts";
import type { DeliveryManager } from "./delivery_manager.ts";
import { Receiver } from "./receiver.ts";
import { subscribeOptionsOf } from "./subscribe_options.ts";

/** Time that a receive may take beyond its own wait before it counts as hung, in milliseconds. */
const RECEIVE_GRACE_MS = 30_000;

/** Time-out of a subscribe, in milliseconds. */
const SUBSCRIBE_TIMEOUT_MS = 30_000;

/** Time-out of the close of a subscription while the worker goes on, in milliseconds. */
const CLOSE_TIMEOUT_MS = 30_000;

/** The parts of its client that the receivers use. */
export interface ReceiversEnvironment extends DeliveryEnvironment {
  readonly connection: Pick<Connection, "ready" | "backOff" | "connects">;
}

/** The worker, as its receivers see it. */
export interface ReceiversOwner {
  /** A receive has answered after `ms` milliseconds, perhaps after it was counted as hung. */
  received(receiver: Receiver, deliveries: readonly Delivery[], ms: number): void;
  /** As `SubscribeOptions.recall`. */
  recall(): void;
  /** Something has changed, so that the worker may go on. */
  changed(): void;
  /** Receiving cannot go on. */
  fatal(): void;
}

/** Subscribes, receives, backs off after failures, and closes each subscription after its last delivery. */
export class Receivers {
  /** The receiver that takes messages. A paused worker has none, unless its broker keeps it. */
  current: Receiver | undefined;
  /** The last failure. */
  lastError: Error | null = null;
  /** The failure after which receiving cannot go on. */
  fatal: Error | undefined;
  /** When a receive last answered, in Unix milliseconds. */
  lastPollAtMs: number | null = null;
  /** The last time at which a receive was seen open, by `Clock.elapsed`. */
  receivedAtMs = 0;
  /** The worker aborts it when nothing is left to be done. That ends the wait for a subscribe. */
  readonly finished: AbortController = new AbortController();
  /** The worker aborts it when the time for stopping is over. That ends the wait for a close. */
  readonly hardEnd: AbortController = new AbortController();
  readonly #env: ReceiversEnvironment;
  readonly #manager: DeliveryManager;
  readonly #owner: ReceiversOwner;
  readonly #programErrors: ProgramErrors = new ProgramErrors();
  /** Every receiver whose subscription is not closed yet, with its close once that has begun. */
  readonly #all: Map<Receiver, Promise<void> | undefined> = new Map();
  #subscribing: Promise<void> | undefined;
  /** Failed receives in a row, and the connection on which the last one failed. */
  #failures = 0;
  #failedOnConnect = 0;
  /** Rises with each failure that counts. Receives that were open together fail as one. */
  #round = 0;

  constructor(env: ReceiversEnvironment, manager: DeliveryManager, owner: ReceiversOwner) {
    this.#env = env;
    this.#manager = manager;
    this.#owner = owner;
  }

  /** True from a failed receive or subscribe until one succeeds. */
  get failing(): boolean {
    return this.#failures > 0;
  }

  /** True while a receive is open, also one of an ended receiver. */
  get isReceiving(): boolean {
    for (const { receives } of this.#all.keys()) if (receives > 0) return true;
    return false;
  }

  /** True while an ended receiver is not closed. */
  get hasEnded(): boolean {
    return this.#all.size > (this.current ? 1 : 0);
  }

  /** Returns the number of unsettled messages that the current receiver should have. */
  windowSize(): number {
    const manager = this.#manager;
    if (!this.hasEnded) return manager.window.ofSubscription(0);
    let elsewhere = 0;
    for (const one of this.#all.keys()) {
      if (one !== this.current) elsewhere += manager.deliveriesOf(one.subscription).length;
    }
    return manager.window.ofSubscription(elsewhere);
  }

  /** Subscribes, with back-off, until it succeeds or the receiver is ended. */
  begin(): void {
    this.receivedAtMs = this.#env.clock.elapsed();
    const receiver = this.current = new Receiver(Math.max(1, this.windowSize()), this.receivedAtMs);
    this.#all.set(receiver, undefined);
    this.#subscribing = this.#subscribe(receiver);
  }

  /** Opens receives for the room that the worker has. The messages that it has `taken` count towards `maxMessages`. */
  fill(taken: number): void {
    const { maxMessages = Infinity } = this.#env;
    const { window, prefetch, settler } = this.#manager;
    const receiver = this.current;
    const subscription = receiver?.subscribing === false ? receiver.subscription : undefined;
    if (receiver === undefined || subscription === undefined) return;
    prefetch.asked();
    if (receiver.resizes && !receiver.receiving.aborted) {
      const size = this.windowSize();
      receiver.grow(size, window.spare(size));
    }
    while (
      !receiver.receiving.aborted && receiver.backOffs === 0 &&
      receiver.receives < subscription.maxConcurrentReceives
    ) {
      const max = window.nextReceive(subscription, receiver, maxMessages - taken);
      if (max === 0) break;
      settler.send();
      this.#receive(receiver, max);
    }
  }

  /** Opens one receive. */
  #receive(receiver: Receiver, max: number): void {
    const { queue, clock, deadlines, choices } = this.#env;
    // A suspect waits for the open polls of such a worker, and must start before the broker's time-out.
    const longestMs = choices.pause === "stopPolling" ? choices.maxWaitMs / 2 : Infinity;
    const waitMs = Math.min(this.#env.waitMs, longestMs);
    receiver.receives++;
    receiver.promised += max;
    const round = this.#round;
    let outstanding = true;
    const ended = (): void => {
      if (!outstanding) return;
      outstanding = false;
      receiver.receives--;
      receiver.promised -= max;
      deadlines.remove(watchdog);
    };
    const failed = (error: unknown): void => {
      if (!outstanding) return;
      ended();
      void this.#backOff(receiver, error, round).then(() => this.#owner.changed());
    };
    const sinceMs = clock.elapsed();
    const watchdog = deadlines.at(sinceMs + waitMs + RECEIVE_GRACE_MS, () => {
      failed(new ConnectionError(`Cannot receive from '${queue}': no answer in time`));
    });
    let answer: Promise<readonly Delivery[]>;
    try {
      answer = receiver.subscription!.receive(max, waitMs);
    } catch (error) {
      // Before the next receive is issued.
      return failed(error);
    }
    answer.then((deliveries) => {
      this.#failures = 0;
      this.lastPollAtMs = clock.now();
      this.receivedAtMs = clock.elapsed();
      // The receive stays open while its deliveries are taken, or a stop would not wait for them.
      this.#owner.received(receiver, deliveries, this.receivedAtMs - sinceMs);
      ended();
      this.#owner.changed();
    }, failed);
  }

  /** Ends the current receiver, so that the broker takes back what it has pushed. */
  end(): void {
    const receiver = this.current;
    this.current = undefined;
    receiver?.stop();
  }

  /** True when a new receiver may begin. Running handlers do not delay that, unless the broker could give it their ordering unit. */
  get mayBegin(): boolean {
    return this.current === undefined && [...this.#all.keys()].every(({ subscription }) => {
      const active = this.#manager.deliveriesOf(subscription);
      return active.length > 0 && active.every((one) => one.orderingUnit === undefined);
    });
  }

  /** Closes the ended receivers that have no delivery left. */
  closeEnded(): void {
    for (const [receiver, closing] of this.#all) {
      if (receiver === this.current || closing || receiver.subscribing) continue;
      if (receiver.receives + this.#manager.deliveriesOf(receiver.subscription).length > 0) {
        continue;
      }
      this.#all.set(receiver, this.#close(receiver, CLOSE_TIMEOUT_MS));
    }
  }

  /** Closes every subscription, each within `ms` milliseconds. */
  async closeAll(ms: number): Promise<void> {
    await this.#subscribing;
    await Promise.all([...this.#all].map(([one, closing]) => closing ?? this.#close(one, ms)));
  }

  async #subscribe(receiver: Receiver): Promise<void> {
    while (!receiver.receiving.aborted && receiver.subscription === undefined) {
      try {
        await this.#env.connection.ready(receiver.receiving);
        await this.#subscribeOnce(receiver);
        this.#failures = 0;
      } catch (error) {
        if (!receiver.receiving.aborted) await this.#backOff(receiver, error, this.#round);
      }
    }
    receiver.subscribing = false;
    this.#owner.changed();
  }

  /** A subscribe that hangs counts as failed, and a late subscription is closed. */
  async #subscribeOnce(receiver: Receiver): Promise<void> {
    const { queue, clock, transport, runner } = this.#env;
    const { window, receiving } = receiver;
    const manager = this.#manager;
    let used = true;
    const work = async (): Promise<void> => {
      const source = await transport.subscribe(queue, {
        ...subscribeOptionsOf(this.#env, manager.window.capacity + manager.backlog.lookAhead),
        window,
        receiving,
        lost: (delivery, cause) => manager.lost(delivery, cause),
        recall: () => receiving.aborted ? undefined : this.#owner.recall(),
      });
      if (!used) return await source.close();
      receiver.source = source;
      receiver.subscription = insidePlugins(runner, source, queue);
      manager.subscribed(source, receiver.subscription);
    };
    await withTimeout(SUBSCRIBE_TIMEOUT_MS, clock, this.finished.signal, work, () => {
      used = false;
      return new ConnectionError(`Cannot subscribe to '${queue}': no answer in time`);
    });
    const { maxConcurrentReceives } = receiver.subscription!;
    if (maxConcurrentReceives >= 1) return;
    // Without this check the worker would never receive, and would not say why.
    throw new ConnectionError(
      `Cannot subscribe to '${queue}': the transport gives maxConcurrentReceives ` +
        `${maxConcurrentReceives}, and it must be at least 1`,
      { fatal: true },
    );
  }

  /** @param round The round in which the failed call began. */
  async #backOff(receiver: Receiver, error: unknown, round: number): Promise<void> {
    const { hub, options, connection, queue } = this.#env;
    const cause = this.lastError = asError(error);
    const doing = `receive from '${queue}'`;
    this.fatal ??= finalError(cause, doing) ??
      this.#programErrors.lasting(doing, cause, this.#failures);
    if (this.fatal !== undefined) return this.#owner.fatal();
    if (receiver.receiving.aborted) return;
    if (this.#failedOnConnect !== connection.connects) this.#failures = 0;
    this.#failedOnConnect = connection.connects;
    if (round === this.#round || this.#failures === 0) {
      this.#round++;
      this.#failures++;
    }
    const waitMs = backOffMs(this.#failures, options.random());
    hub.emit({ level: "warn", type: "receiveFailed", queue, error: cause, backOffMs: waitMs });
    receiver.backOffs++;
    await connection.backOff(waitMs, receiver.receiving);
    receiver.backOffs--;
  }

  async #close(receiver: Receiver, ms: number): Promise<void> {
    const { queue, clock } = this.#env;
    const { subscription } = receiver;
    const close = (signal: AbortSignal): Promise<void> => subscription!.close({ signal });
    const late = (): Error => new ConnectionError(`Cannot end '${queue}': no answer in time`);
    try {
      // It waits also without a subscription, because the caller first notes this close.
      await (subscription && withTimeout(ms, clock, this.hardEnd.signal, close, late));
    } catch (error) {
      this.lastError = asError(error);
      const message = `the subscription of '${queue}' did not end: ${this.lastError.message}`;
      this.#env.hub.emit({ level: "warn", type: "warning", code: "transport", message });
    }
    this.#all.delete(receiver);
    this.#owner.changed();
  }
}

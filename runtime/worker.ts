/**
 * Receives from one queue and ends gracefully.
 *
 * @module
 */

import { ConnectionError } from "../core/errors.ts";
import { asError, attempt } from "../core/thrown.ts";
import { type Deadline, Deadlines } from "../transports/kit/deadlines.ts";
import { backOffMs, sleep, withTimeout } from "../transports/kit/time_outs.ts";
import type { Delivery, Subscription } from "../transports/kit/transport.ts";
import type { Connection } from "./connection.ts";
import {
  DeliveryManager,
  type DeliveryManagerEnvironment,
  type DeliveryManagerOwner,
} from "./delivery_manager.ts";
import { deadLetterQueueOf, recordsOn } from "./decide.ts";
import { finalError } from "./final_errors.ts";
import { ProgramErrors } from "./program_errors.ts";
import { surrounded } from "./handler.ts";
import type { QueueHealth } from "./health.ts";
import { earlierOf, type ShutdownPlan } from "./shutdown.ts";

/** Time that a receive may take beyond its own wait before it counts as hung, in milliseconds. */
const RECEIVE_GRACE_MS = 30_000;

/**
 * Promise jobs that a tick has for its handlers to end, before their settlements are sent and the next
 * messages are received. Bench line: `zset, 50 handlers`, which gains 20 % on Deno over a settle for each.
 */
const COLLECTING_TURNS = 2;

/** Time-out of a subscribe, in milliseconds. */
const SUBSCRIBE_TIMEOUT_MS = 30_000;

/** Time-out of the close of a subscription when nothing else bounds it, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;

/** Time for which a worker that must end with its queue waits for a failed dependency, in milliseconds. */
const MAX_DEPENDENCY_WAIT_MS = 30_000;

/** Options of one worker. */
export interface WorkerOptions {
  readonly queue: string;
  readonly concurrency: number;
  readonly waitMs: number;
  /** Ends at the first empty receive. */
  readonly untilEmpty?: boolean;
  /** Maximum number of messages to take. */
  readonly maxMessages?: number;
}

/** The parts that a worker shares with its client. */
export interface WorkerEnvironment extends Omit<DeliveryManagerEnvironment, "deadlines"> {
  readonly connection: Pick<Connection, "ready">;
}

/**
 * Receives from one queue: subscribes, fills the free handler slots, backs off after failures and
 * stops gracefully. The {@linkcode DeliveryManager} processes the deliveries.
 */
export class Worker implements DeliveryManagerOwner {
  readonly #env: WorkerEnvironment;
  readonly #options: WorkerOptions;
  readonly #receiving: AbortController = new AbortController();
  /** Aborted when nothing is left to be done. */
  readonly #finished: AbortController = new AbortController();
  /** Aborted when the time for stopping is over. */
  readonly #hardEnd: AbortController = new AbortController();
  readonly #deadlines: Deadlines;
  readonly #manager: DeliveryManager;
  readonly #programErrors: ProgramErrors = new ProgramErrors();
  readonly #ended: Promise<void>;
  readonly #end: { resolve: () => void; reject: (error: Error) => void };
  #subscription: Subscription | undefined;
  #plan: ShutdownPlan | undefined;
  #planned: Deadline[] = [];
  #receives = 0;
  #promised = 0;
  #taken = 0;
  #failures = 0;
  /** Back-offs under way; two open receives can fail one after the other. */
  #backOffs = 0;
  #woken = false;
  #over = false;
  #lastPollAtMs: number | null = null;
  #lastError: Error | null = null;
  #fatal: Error | undefined;
  #onFatal: (() => void) | undefined;

  constructor(env: WorkerEnvironment, options: WorkerOptions) {
    this.#env = env;
    this.#options = options;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    // A fatal error may come before anybody waits.
    promise.catch(() => {});
    this.#ended = promise;
    this.#end = { resolve, reject };
    this.#deadlines = new Deadlines(env.clock);
    const manager = { ...env, deadlines: this.#deadlines };
    this.#manager = new DeliveryManager(manager, options.concurrency, this);
  }

  /** The queue it works on. */
  get queue(): string {
    return this.#options.queue;
  }

  /** Counts of the outcomes so far. */
  get counts(): DeliveryManager["counts"] {
    return this.#manager.counts;
  }

  /**
   * Works until stopped, or until the queue is empty where that was asked for.
   *
   * @param onFatal Called as soon as a fatal error ends the work, before what is in flight is settled;
   * stops this worker and those that work with it.
   * @throws {Error} what the transport called fatal.
   */
  async run(onFatal: () => void): Promise<void> {
    this.#onFatal = onFatal;
    try {
      await this.#subscribe();
      if (this.#subscription && !this.#receiving.signal.aborted) this.#pump();
      else this.#over = true;
      this.#settleUp();
      await this.#ended;
    } finally {
      this.#over = true;
      this.#manager.close();
      await this.#closeSubscription();
      this.#deadlines.close();
    }
  }

  /**
   * Ends receiving. Handlers that run past their share of the time lose their message back to the queue.
   *
   * @param asked By when; an earlier plan stays where it ends sooner.
   */
  stop(asked: ShutdownPlan): void {
    this.#stopReceiving(false);
    const nowMs = this.#env.clock.elapsed();
    const plan = earlierOf(asked, this.#plan);
    this.#plan = plan;
    for (const deadline of this.#planned) this.#deadlines.remove(deadline);
    const giveBack = (): void => this.#manager.giveBackAll();
    if (plan.handlersUntilMs <= nowMs) giveBack();
    this.#planned = [
      this.#deadlines.at(plan.handlersUntilMs, giveBack),
      this.#deadlines.at(plan.endsAtMs, () => this.#overrun()),
    ];
    this.#settleUp();
  }

  /** The reason why it does not receive; undefined when it does, or stops. */
  get trouble(): string | undefined {
    if (this.#receiving.signal.aborted) return undefined;
    const failing = this.#failures > 0 || this.#manager.backingOff;
    if (failing) return `the worker of '${this.queue}' backs off: ${this.#lastError?.message}`;
    return this.#subscription ? undefined : `the worker of '${this.queue}' has not subscribed yet`;
  }

  /** State of the worker. */
  health(): QueueHealth {
    return {
      queue: this.#options.queue,
      state: this.#receiving.signal.aborted
        ? "stopping"
        : this.#backOffs > 0 || this.#manager.backingOff
        ? "backingOff"
        : this.#subscription
        ? "working"
        : "subscribing",
      lastPollAtMs: this.#lastPollAtMs,
      lastError: this.#lastError,
      ...this.#manager.load,
    };
  }

  async #subscribe(): Promise<void> {
    const { transport, connection, options } = this.#env;
    const { queue, concurrency } = this.#options;
    const receiving = this.#receiving.signal;
    // A policy that throws is reported when a record is due.
    const deadLetterQueue = recordsOn({ options }) &&
      attempt(() => deadLetterQueueOf(queue, transport.policy, options));
    while (!receiving.aborted) {
      try {
        await connection.ready(receiving);
        this.#subscription = await this.#subscribeInTime(() =>
          transport.subscribe(queue, {
            prefetch: options.prefetch ?? concurrency,
            concurrency,
            maxAttempts: this.#env.router.maxAttempts(queue, options.maxAttempts),
            ...(deadLetterQueue && { deadLetterQueue }),
            receiving,
            keepsOrder: true,
            lost: (delivery, cause) => this.#manager.lost(delivery, cause),
          })
        );
        assertReceives(this.#subscription, queue);
        this.#failures = 0;
        return;
      } catch (error) {
        if (receiving.aborted) return;
        await this.#backOff(error);
      }
    }
  }

  /** A subscribe that hangs counts as failed; a late subscription is closed. */
  async #subscribeInTime(subscribe: () => Promise<Subscription>): Promise<Subscription> {
    const late = (): Error =>
      new ConnectionError(`Cannot subscribe to '${this.queue}': no answer in time`);
    let used = true;
    return await withTimeout(
      SUBSCRIBE_TIMEOUT_MS,
      this.#env.clock,
      this.#finished.signal,
      async () => {
        const subscription = await subscribe();
        if (!used) await subscription.close();
        else this.#manager.subscribed(subscription);
        return surrounded(this.#env.runner, subscription, this.queue);
      },
      late,
    ).catch((error) => {
      used = false;
      throw error;
    });
  }

  /**
   * Settles and receives once for all deliveries that end in this tick: the handlers of a batch end one
   * promise job after another.
   */
  wake(): void {
    if (this.#woken) return;
    this.#woken = true;
    void this.#endTick();
  }

  /** As {@linkcode DeliveryManagerOwner.dependencyFailed}. */
  dependencyFailed(error: Error, forMs: number): void {
    this.#lastError = error;
    if (this.#options.untilEmpty && forMs >= MAX_DEPENDENCY_WAIT_MS) this.#stopReceiving(false);
    // A late receive can have brought a delivery that waits for the slot.
    this.wake();
  }

  async #endTick(): Promise<void> {
    for (let turn = 0; turn < COLLECTING_TURNS; turn++) await undefined;
    this.#woken = false;
    this.#manager.sendSettles();
    this.#pump();
  }

  /** Starts the ready deliveries, and receives for the handler slots that are still free. */
  #pump(): void {
    const subscription = this.#subscription;
    if (subscription === undefined || this.#over) return;
    this.#manager.startReady();
    const receiving = this.#receiving.signal;
    while (
      !receiving.aborted && this.#backOffs === 0 &&
      this.#receives < subscription.maxConcurrentReceives
    ) {
      const budget = (this.#options.maxMessages ?? Infinity) - this.#taken;
      const free = Math.min(this.#manager.free, budget) - this.#promised;
      if (free <= 0) break;
      this.#manager.sendSettles();
      // The free slots are shared among the receives that are not open, so that none takes all of them.
      const share = Math.ceil(free / (subscription.maxConcurrentReceives - this.#receives));
      this.#receive(subscription, Math.min(free, subscription.receiveBatchSize ?? share));
    }
    this.#settleUp();
  }

  #receive(subscription: Subscription, max: number): void {
    const { clock } = this.#env;
    const { waitMs } = this.#options;
    const deadlines = this.#deadlines;
    this.#receives++;
    this.#promised += max;
    let outstanding = true;
    const ended = (): void => {
      if (!outstanding) return;
      outstanding = false;
      this.#receives--;
      this.#promised -= max;
      deadlines.remove(watchdog);
    };
    const failed = (error: unknown): void => {
      const counted = outstanding;
      ended();
      if (counted) void this.#backOff(error).then(() => this.#pump());
    };
    const watchdog = deadlines.add(waitMs + RECEIVE_GRACE_MS, () => {
      failed(new ConnectionError(`Cannot receive from '${this.queue}': no answer in time`));
    });
    let answer: Promise<readonly Delivery[]>;
    try {
      answer = subscription.receive(max, waitMs);
    } catch (error) {
      // Before the next receive is issued.
      return failed(error);
    }
    answer.then((deliveries) => {
      this.#lastPollAtMs = clock.now();
      ended();
      this.#failures = 0;
      this.#take(subscription, deliveries);
    }, failed);
  }

  #take(subscription: Subscription, deliveries: readonly Delivery[]): void {
    if (this.#over) {
      for (const delivery of deliveries) this.#manager.giveBackLate(delivery, subscription);
      return;
    }
    this.#taken += deliveries.length;
    for (const delivery of deliveries) this.#manager.admit(delivery, subscription);
    const { untilEmpty, maxMessages = Infinity } = this.#options;
    if ((untilEmpty && deliveries.length === 0) || this.#taken >= maxMessages) {
      this.#stopReceiving(true);
    }
    this.#pump();
  }

  #stopReceiving(finishReady: boolean): void {
    if (!this.#receiving.signal.aborted) this.#receiving.abort();
    else if (finishReady) return;
    this.#manager.stopReceiving(finishReady);
    this.#settleUp();
  }

  async #backOff(error: unknown): Promise<void> {
    const { hub, options, clock } = this.#env;
    const cause = this.#lastError = asError(error);
    const doing = `receive from '${this.queue}'`;
    this.#fatal ??= finalError(cause, doing) ??
      this.#programErrors.lasting(doing, cause, this.#failures);
    if (this.#fatal !== undefined) return this.#onFatal?.();
    if (this.#receiving.signal.aborted) return this.#settleUp();
    const waitMs = backOffMs(++this.#failures, options.random());
    hub.emit({
      level: "warn",
      type: "receiveFailed",
      queue: this.queue,
      error: cause,
      backOffMs: waitMs,
    });
    this.#backOffs++;
    await sleep(clock, waitMs, this.#receiving.signal);
    this.#backOffs--;
  }

  /** Ends the run once receiving has ended and no delivery is active. */
  #settleUp(): void {
    if (!this.#receiving.signal.aborted || !this.#manager.idle) return;
    if (this.#receives > 0 && !this.#over) return;
    this.#finish();
  }

  #finish(): void {
    this.#finished.abort();
    if (this.#fatal) this.#end.reject(this.#fatal);
    else this.#end.resolve();
  }

  #overrun(): void {
    this.#hardEnd.abort();
    if (this.#over) return;
    const { inFlight, delayedLocally, settling } = this.#manager.load;
    this.#over = true;
    this.#env.hub.emit({
      level: "error",
      type: "shutdownTimedOut",
      unfinished: inFlight + delayedLocally + settling,
    });
    this.#finish();
  }

  async #closeSubscription(): Promise<void> {
    if (this.#subscription === undefined) return;
    const ms = this.#plan ? Infinity : CLOSE_TIMEOUT_MS;
    const late = (): Error => new ConnectionError(`Cannot end '${this.queue}': no answer in time`);
    const subscription = this.#subscription;
    try {
      const close = (signal: AbortSignal): Promise<void> => subscription.close({ signal });
      await withTimeout(ms, this.#env.clock, this.#hardEnd.signal, close, late);
    } catch (error) {
      this.#lastError = asError(error);
      const message = `the subscription of '${this.queue}' did not end: ${this.#lastError.message}`;
      this.#env.hub.emit({ level: "warn", type: "warning", code: "transport", message });
    }
  }
}

/** Without this check the worker would never receive, and would not say why. */
function assertReceives({ maxConcurrentReceives }: Subscription, queue: string): void {
  if (maxConcurrentReceives >= 1) return;
  throw new ConnectionError(
    `Cannot subscribe to '${queue}': the transport gives maxConcurrentReceives ` +
      `${maxConcurrentReceives}, and it must be at least 1`,
    { fatal: true },
  );
}

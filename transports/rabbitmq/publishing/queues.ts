/**
 * Declares and checks the RabbitMQ topology on one connection, and counts messages.
 *
 * Before a publish or a receive, the caller _prepares_ a `PublishTarget`: a queue and an optional delay.
 *
 * 1. The queue is declared, checked or left alone, according to `options.declare`: undefined
 *    declares it if missing, an object always declares a work queue with those arguments,
 *    `"passive"` only checks, and false does nothing. Users set this with `queues` and `arguments`.
 * 2. For a delay, a delay queue is chosen, or the queue is bound to the delay exchange.
 *
 * The result is cached until the connection is lost or `forget` is called. Step 2 is repeated after
 * `RENEW_MS` for a delay queue, which also renews it (`renewals.ts`), and after `REBIND_MS` for the
 * exchange. The class also tracks which queues may be _starting_: a new quorum queue refuses
 * messages until it has a leader, so `Publisher` retries such a refusal.
 *
 * The broker logs an error for each missing queue that is counted, which includes every unused
 * delay queue. While a classic queue's node is down, a count fails after up to a minute. A quorum
 * queue without a leader may report 0. From RabbitMQ 4.2.7 and 4.3.1 on, a count needs a permission
 * on the queue.
 *
 * @module
 */

import { type Clock, ConnectionError, Once } from "@bq/core/transport";
import type { RabbitChannel } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { ChannelBudget } from "./channel_budget.ts";
import { DelayQueueChoice, NoDelayError, type QueueCalls } from "./delay_queues.ts";
import { delayQueueOf, delayQueuesOf, RENEW_MS } from "./delays.ts";
import {
  connectionError,
  differingArgument,
  differingMaxLength,
  isDisabledQueueType,
  isMissingQueue,
  replyCodeOf,
} from "../errors.ts";
import { brokerVersionOf } from "../internals.ts";
import { nameProblemOf } from "./names.ts";
import type { ResolvedOptions } from "../options.ts";
import { TimedCounter } from "./questions.ts";
import { Renewals } from "./renewals.ts";

/** A queue, and the delay on the way to it, that must be prepared before a publish or receive. */
export interface PublishTarget {
  readonly queue: string;
  /** True for a dead-letter queue, which does not get the arguments of work queues. */
  readonly deadLetters?: boolean;
  /** How long messages wait before they reach the queue; 0 for no delay. */
  readonly delayMs?: number;
  /** True for a retry or a release, which waits in the worker if there is no delay queue. */
  readonly mayWaitInWorker?: boolean;
}

/**
 * When each queue was bound to the delay exchange, by `Clock.elapsed`. A transport's connections
 * share this map, because all must know when a queue, and so its binding, was deleted.
 */
export type BindingTimes = Map<string, number>;

/** The longest time from a quorum queue's declaration until it has a leader. */
const START_TIMEOUT_MS = 10_000;

/**
 * Like `START_TIMEOUT_MS`, but for an empty queue that another client may just have declared. It is
 * shorter, because a queue that refuses every message looks like one that is starting.
 */
const EMPTY_START_TIMEOUT_MS = 2_000;

/** How long `describeSparingly` remembers that a queue is missing or forbidden. */
const REFUSAL_CACHE_MS = 60_000;

/** How long a binding to the delay exchange, or a fatal failure to create it, is cached. */
const REBIND_MS = 60_000;

/**
 * Prepares and counts queues. Queues are declared durable, not exclusive and without auto-delete,
 * and are prepared again after a reconnect. Contract: Q3, Q15.
 */
export class Queues {
  readonly renewals: Renewals;
  readonly #broker: BrokerConnection;
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  /** When each place was prepared, keyed by `#cacheKey`. All times here are by `Clock.elapsed`. */
  readonly #preparedAtMs: Map<string, number> = new Map();
  readonly #startingUntilMs: Map<string, number> = new Map();
  /** When each empty queue that may be a quorum queue was first declared. */
  readonly #declaredAtMs: Map<string, number> = new Map();
  /** Maps the name that `delayQueueOf` returns to the delay queue that was chosen. */
  readonly #chosenDelayQueues: Map<string, string> = new Map();
  /**
   * Delay queues that have left a publish unconfirmed for too long, as a quorum queue without a
   * majority does. The worker reports `writeFailed` after 20 s, and then uses the spare name.
   */
  readonly #unresponsiveQueues: Set<string> = new Set();
  /** The latest failure to find a delay queue, keyed by `#cacheKey`. */
  readonly #delayRefusals: Map<string, { readonly error: Error; readonly untilMs: number }> =
    new Map();
  /** Work queues for which a risky delay queue has been reported. */
  readonly #warnedQueues: Once = new Once();
  /** Caches the results of `differenceOf`, because the broker logs each refused declaration. */
  readonly #differingSettings: Map<string, string | undefined> = new Map();
  /** The `x-max-length` of each queue, if such a refused declaration revealed it. */
  readonly #maxLengths: Map<string, number | undefined> = new Map();
  /** The results that `describeSparingly` has cached for missing or forbidden queues. */
  readonly #refusals: Map<string, { answer: ReturnType<Queues["describe"]>; untilMs: number }> =
    new Map();
  readonly #warnOfDelayRisk: (risk: string) => void;
  readonly #boundAtMs: BindingTimes;
  readonly #pendingPreparations: Map<string, Promise<void>> = new Map();
  /** Declaring a disabled queue type closes the connection, so quorum is tried only once. */
  #hasNoQuorum = false;
  readonly #timedCounter: TimedCounter;
  /** Limits the channels of the requests that can be numerous: delay counts, and renewals. */
  readonly #channelBudget: ChannelBudget;
  /** A cached fatal error, because declaring an unknown exchange type closes the connection. */
  #exchangeFailure: { readonly error: ConnectionError; readonly untilMs: number } | undefined;

  constructor(
    broker: BrokerConnection,
    options: ResolvedOptions,
    clock: Clock,
    boundAtMs: BindingTimes,
    warnOfDelayRisk: (risk: string) => void,
  ) {
    this.#warnOfDelayRisk = warnOfDelayRisk;
    this.#broker = broker;
    this.#options = options;
    this.#clock = clock;
    this.#boundAtMs = boundAtMs;
    this.#timedCounter = new TimedCounter((queue) => this.count(queue), clock);
    this.#channelBudget = new ChannelBudget(broker);
    this.renewals = new Renewals({
      withChannel: (request) => this.#withChannel(request),
      check: (queue) => this.#channelBudget.run(() => this.count(queue)),
      isVersion3: () => brokerVersionOf(broker.connection)?.startsWith("3.") === true,
    }, clock);
    broker.watch(() => {
      if (broker.connection !== undefined) return;
      this.#preparedAtMs.clear();
      this.#boundAtMs.clear();
      this.#unresponsiveQueues.clear();
      this.#delayRefusals.clear();
    });
  }

  /** Returns true if the place is prepared, or needs no preparation. */
  isPrepared(place: PublishTarget): boolean {
    const preparedAtMs = this.#usesExchange(place)
      ? this.#boundAtMs.get(place.queue)
      : this.#preparedAtMs.get(this.#cacheKey(place));
    if (preparedAtMs === undefined) {
      return this.#options.declare === false && !this.#isDelayed(place);
    }
    if (!this.#isDelayed(place)) return true;
    const maxAgeMs = this.#usesExchange(place) ? REBIND_MS : RENEW_MS;
    return this.#clock.elapsed() - preparedAtMs < maxAgeMs;
  }

  /** Maps a name from `delayQueueOf` to the chosen delay queue. Other names are unchanged. */
  targetOf(queue: string): string {
    return this.#chosenDelayQueues.get(queue) ?? queue;
  }

  /**
   * Returns true if the queue may be a quorum queue with no leader yet. When two clients declare it
   * concurrently, the broker replies to the second immediately, but refuses its first messages.
   */
  mayBeStarting(queue: string): boolean {
    const untilMs = this.#startingUntilMs.get(queue);
    return untilMs !== undefined && this.#clock.elapsed() < untilMs;
  }

  /** Returns the recently declared queues that may be quorum queues and not yet on disk. */
  justDeclared(): string[] {
    const sinceMs = this.#clock.elapsed() - START_TIMEOUT_MS;
    return [...this.#declaredAtMs].filter(([, atMs]) => atMs > sinceMs).map(([queue]) => queue);
  }

  /** Records that a queue has accepted a message, so it is no longer starting. */
  markStarted(queue: string): void {
    this.#startingUntilMs.delete(queue);
  }

  /**
   * Returns true if a queue replies to a count in time. Never rejects. A queue that has messages is
   * also marked as started, so that `Publisher` takes a refusal to mean that the queue is full.
   */
  async isResponsive(queue: string): Promise<boolean> {
    const count = await this.#timedCounter.count(queue).catch(() => undefined);
    if (count !== undefined && count > 0) this.markStarted(queue);
    return count !== undefined;
  }

  /** Makes the place use another delay queue until the delay queue `target` responds again. */
  avoid(place: PublishTarget, target: string): void {
    this.#unresponsiveQueues.add(target);
    this.forget(this.#cacheKey(place));
  }

  /** Records that a queue has responded to a publish, which undoes `avoid`. */
  markResponsive(queue: string): void {
    this.#unresponsiveQueues.delete(queue);
  }

  /** Makes the next use prepare a queue again, for example because the queue was deleted. */
  forget(queue: string): void {
    this.#preparedAtMs.delete(queue);
    // A deleted queue loses its binding to the delay exchange.
    this.#boundAtMs.delete(queue);
  }

  /**
   * Prepares a place if necessary. Concurrent calls share one preparation.
   *
   * @throws {ConnectionError} if that fails. The error is fatal if a retry cannot help.
   */
  async prepare(place: PublishTarget): Promise<void> {
    if (this.isPrepared(place)) return;
    const key = this.#cacheKey(place);
    // Finding that no delay queue can be used takes several requests, which would hold up every
    // later retry. A publish has no fallback, so it always asks the broker.
    const refusal = place.mayWaitInWorker ? this.#delayRefusals.get(key) : undefined;
    if (refusal !== undefined && this.#clock.elapsed() < refusal.untilMs) throw refusal.error;
    let pending = this.#pendingPreparations.get(key);
    if (pending === undefined) {
      pending = this.#prepare(place, key).finally(() => this.#pendingPreparations.delete(key));
      this.#pendingPreparations.set(key, pending);
    }
    await pending;
  }

  /**
   * Returns a setting in which a queue differs from a plain durable queue, such as `auto_delete`.
   * AMQP cannot read settings, so this tries a plain declaration, whose refusal names a single
   * mismatch. It is skipped if `arguments` is set or `queues` is not `"declare"`. Never rejects.
   */
  async differenceOf(queue: string): Promise<string | undefined> {
    if (this.#options.declare !== undefined) return undefined;
    if (this.#differingSettings.has(queue)) return this.#differingSettings.get(queue);
    try {
      await this.prepare({ queue });
      await this.#withChannel((channel) => channel.assertQueue(queue, { durable: true }));
      this.#differingSettings.set(queue, undefined);
    } catch (error) {
      // 406 is PRECONDITION_FAILED: the queue exists with other settings.
      if (replyCodeOf(error) === 406) this.#differingSettings.set(queue, differingArgument(error));
      this.#maxLengths.set(queue, differingMaxLength(error));
    }
    return this.#differingSettings.get(queue);
  }

  /** Returns true if `differenceOf` or a declaration has checked the queue for auto-delete. */
  isChecked(queue: string): boolean {
    return typeof this.#options.declare === "object" || this.#differingSettings.has(queue);
  }

  /** Returns a queue's `x-max-length`, if that is the mismatch that `differenceOf` found. */
  maxLengthOf(queue: string): number | undefined {
    return this.#maxLengths.get(queue);
  }

  /** Like `count`, but rejects if the queue does not reply within a few seconds. */
  countInTime(queue: string): Promise<number> {
    return this.#timedCounter.count(queue);
  }

  /** Counts the ready messages of a queue. */
  async count(queue: string): Promise<number> {
    const { messageCount } = await this.#withChannel((channel) => channel.checkQueue(queue));
    return messageCount;
  }

  /** Counts a queue's ready messages and consumers, or returns undefined if it does not exist. */
  async describe(
    queue: string,
  ): Promise<{ readonly ready: number; readonly consumers: number | undefined } | undefined> {
    try {
      const state = await this.#withChannel((channel) => channel.checkQueue(queue));
      this.#refusals.delete(queue);
      return { ready: state.messageCount, consumers: state.consumerCount };
    } catch (error) {
      if (isMissingQueue(error)) return undefined;
      throw error;
    }
  }

  /**
   * Like `describe`, but queries a missing or forbidden queue only once a minute. Metrics scrapes
   * use it, because the broker logs each refusal.
   */
  async describeSparingly(queue: string): ReturnType<Queues["describe"]> {
    const nowMs = this.#clock.elapsed();
    const cached = this.#refusals.get(queue);
    if (cached !== undefined && nowMs < cached.untilMs) return await cached.answer;
    const description = this.describe(queue);
    // Cache only a missing queue (undefined) and a forbidden one (403, ACCESS_REFUSED).
    if (await description.then((state) => !state, (error) => replyCodeOf(error) === 403)) {
      this.#refusals.set(queue, { answer: description, untilMs: nowMs + REFUSAL_CACHE_MS });
    }
    return await description;
  }

  /**
   * Counts the messages in each delay queue that `queue` can have. A count is undefined if the user
   * has no permission on that name, which newer brokers require.
   */
  countDelayed(queue: string): Promise<(number | undefined)[]> {
    const names = delayQueuesOf(queue).filter((name) => !nameProblemOf(name));
    return Promise.all(
      names.map((name) =>
        this.#channelBudget.run(() => this.describe(name)).then(
          (state) => state?.ready ?? 0,
          (error) => replyCodeOf(error) === 403 ? undefined : Promise.reject(error),
        )
      ),
    );
  }

  async #prepare(place: PublishTarget, key: string): Promise<void> {
    const { queue } = place;
    const problem = nameProblemOf(queue);
    if (problem !== undefined) throw new ConnectionError(`Cannot use queue '${queue}': ${problem}`);
    const startedMs = this.#clock.elapsed();
    try {
      if (!this.#preparedAtMs.has(queue) && this.#options.declare !== false) {
        await this.#ensureQueue(place);
      }
      this.#preparedAtMs.set(queue, startedMs);
      if (!this.#isDelayed(place)) return;
      if (this.#options.delayExchange === undefined) {
        await this.#chooseDelayQueue(place);
        this.#preparedAtMs.set(key, startedMs);
        this.#delayRefusals.delete(key);
      } else {
        await this.#prepareExchange(queue, this.#options.delayExchange);
        this.#boundAtMs.set(queue, startedMs);
      }
    } catch (error) {
      if (error instanceof NoDelayError) {
        this.#delayRefusals.set(key, { error, untilMs: this.#clock.elapsed() + RENEW_MS });
      }
      // A queue that cannot be bound may have been deleted.
      if (this.#usesExchange(place)) this.forget(queue);
      throw connectionError(`use queue '${queue}'`, this.#broker.resolveRootCause(error));
    }
  }

  async #ensureQueue({ queue, deadLetters = false }: PublishTarget): Promise<void> {
    const { declare } = this.#options;
    const args = this.#argumentsFor(deadLetters);
    // An existing dead-letter queue is used as it is, since its messages predate these options.
    if (typeof declare === "object" && !deadLetters) return await this.#declare(queue, args);
    try {
      await this.#checkExists(queue);
    } catch (error) {
      // Newer brokers refuse the check (403) without a permission on the queue, but a publisher
      // needs no such permission, so it carries on.
      if (replyCodeOf(error) === 403) return;
      if (!isMissingQueue(error)) throw error;
      if (declare === "passive") {
        throw new ConnectionError(
          `Cannot use queue '${queue}': it does not exist, and is not declared automatically ` +
            "because 'queues' is 'passive'",
          { cause: error },
        );
      }
      await this.#declareMissing(queue, args);
    }
  }

  /** If another client declares the queue first with other arguments (406), it is used as it is. */
  async #declareMissing(queue: string, args: Readonly<Record<string, unknown>>): Promise<void> {
    try {
      await this.#declare(queue, args);
    } catch (error) {
      if (replyCodeOf(error) !== 406) throw error;
      await this.#checkExistsAfterRefusal(queue, error);
    }
  }

  /** Counts a queue that must exist. An empty queue may be new, so it is marked as starting. */
  async #checkExists(queue: string, counter: Pick<TimedCounter, "count"> = this): Promise<number> {
    const count = await counter.count(queue);
    if (count === 0) this.#markStarting(queue, EMPTY_START_TIMEOUT_MS);
    return count;
  }

  /** Checks that a queue exists after a refused declaration. If it does not, throws `refusal`. */
  async #checkExistsAfterRefusal(queue: string, refusal: unknown): Promise<void> {
    try {
      await this.#checkExists(queue);
    } catch (error) {
      throw isMissingQueue(error) ? refusal : error;
    }
  }

  #markStarting(queue: string, durationMs: number): void {
    const untilMs = this.#clock.elapsed() + durationMs;
    this.#startingUntilMs.set(queue, Math.max(untilMs, this.#startingUntilMs.get(queue) ?? 0));
  }

  async #declare(queue: string, args: Readonly<Record<string, unknown>>): Promise<void> {
    if (queue.startsWith("amq.")) {
      throw new ConnectionError(
        `Cannot declare queue '${queue}': names that begin with 'amq.' are reserved for the broker`,
        { fatal: true },
      );
    }
    const options = { durable: true, exclusive: false, autoDelete: false, arguments: args };
    const { messageCount } = await this.#withChannel((channel) =>
      channel.assertQueue(queue, options)
    );
    // Without a type, the broker's default may be quorum. A queue that has messages has started.
    if ((args["x-queue-type"] ?? "quorum") === "quorum" && messageCount === 0) {
      this.#markStarting(queue, START_TIMEOUT_MS);
      if (!this.#declaredAtMs.has(queue)) this.#declaredAtMs.set(queue, this.#clock.elapsed());
    }
  }

  /** A dead-letter queue inherits only the work queue's type, and none of its limits or expiry. */
  #argumentsFor(isDeadLetterQueue: boolean): Readonly<Record<string, unknown>> {
    const { declare } = this.#options;
    const args = typeof declare === "object" ? declare.arguments ?? {} : {};
    if (!isDeadLetterQueue) return args;
    const type = args["x-queue-type"];
    return type === undefined ? {} : { "x-queue-type": type };
  }

  async #chooseDelayQueue({ queue, delayMs = 0 }: PublishTarget): Promise<void> {
    const messageCounts = new Map<string, number>();
    const calls: QueueCalls = {
      find: async (name) => {
        messageCounts.set(name, await this.#checkExists(name, this.#timedCounter));
      },
      declare: (name, args) =>
        this.#declare(name, args).catch((error) => {
          const isQuorum = args["x-queue-type"] === "quorum";
          this.#hasNoQuorum ||= isQuorum &&
            isDisabledQueueType(this.#broker.resolveRootCause(error));
          throw error;
        }),
      hasNoQuorum: this.#hasNoQuorum,
      isSilent: (name) => this.#unresponsiveQueues.has(name),
    };
    const { name, risk } = await new DelayQueueChoice(calls, this.#options, queue, delayMs).make();
    this.#chosenDelayQueues.set(delayQueueOf(queue, delayMs), name);
    if (risk !== undefined && this.#warnedQueues.first(queue)) this.#warnOfDelayRisk(risk);
    await this.renewals.renewDelayQueue(name, messageCounts.get(name));
  }

  async #prepareExchange(queue: string, exchange: string): Promise<void> {
    const { declare } = this.#options;
    if (declare === false) return;
    const cached = this.#exchangeFailure;
    if (cached !== undefined && this.#clock.elapsed() < cached.untilMs) throw cached.error;
    try {
      await this.#withChannel(async (channel) => {
        if (declare === "passive") return await channel.checkExchange(exchange);
        const exchangeOptions = {
          durable: true,
          autoDelete: false,
          arguments: { "x-delayed-type": "direct" },
        };
        await channel.assertExchange(exchange, "x-delayed-message", exchangeOptions);
        return await channel.bindQueue(queue, exchange, queue);
      });
    } catch (error) {
      const failure = connectionError(
        `use exchange '${exchange}'`,
        this.#broker.resolveRootCause(error),
      );
      // The cached error expires, since an operator may enable the plugin or grant the permission.
      const untilMs = this.#clock.elapsed() + REBIND_MS;
      if (failure.fatal) this.#exchangeFailure = { error: failure, untilMs };
      throw failure;
    }
  }

  /** Runs a request on its own channel, because the broker closes the channel on a refusal. */
  async #withChannel<T>(request: (channel: RabbitChannel) => Promise<T>): Promise<T> {
    const { connection } = this.#broker;
    if (connection === undefined) throw this.#broker.outageError;
    const channel = await connection.createChannel();
    let isClosed = false;
    // The error is not lost here, because the request rejects with it too.
    channel.on("error", () => isClosed = true);
    channel.on("close", () => isClosed = true);
    try {
      return await request(channel);
    } finally {
      // Closing fails if the connection was just lost, which must not replace the request's result.
      if (!isClosed) await channel.close().catch(() => {});
    }
  }

  #isDelayed({ delayMs = 0 }: PublishTarget): boolean {
    return delayMs > 0;
  }

  #cacheKey(place: PublishTarget): string {
    const { queue, delayMs = 0 } = place;
    if (!this.#isDelayed(place)) return queue;
    return this.#usesExchange(place) ? `exchange ${queue}` : delayQueueOf(queue, delayMs);
  }

  #usesExchange(place: PublishTarget): boolean {
    return this.#isDelayed(place) && this.#options.delayExchange !== undefined;
  }
}

/**
 * RabbitMQ topology and counts: declares and checks queues, delay queues and the delay exchange once for each
 * connection, and counts their messages.
 *
 * @module
 */

import { type Clock, ConnectionError, Once } from "@bq/core/transport";
import type { RabbitChannel } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { DelayQueueChoice, type QueueCalls } from "./delay_queues.ts";
import { delayQueueOf, delayQueuesOf, RENEW_MS } from "./delays.ts";
import {
  codeOf,
  connectionError,
  differingArgument,
  differingMaxLength,
  isDisabledType,
  isMissingQueue,
} from "../errors.ts";
import { nameTrouble } from "./names.ts";
import type { ResolvedOptions } from "../options.ts";
import { Questions } from "./questions.ts";

/** A queue that has to exist before a publish or a receive. */
export interface Place {
  /** The queue. */
  readonly queue: string;
  /** True for a dead-letter queue, which does not get the arguments of work queues. */
  readonly deadLetters?: boolean;
  /** Delay of messages before they reach it, in milliseconds; 0 for none. */
  readonly delayMs?: number;
}

/** Time when each queue was bound to the exchange, by its name. Every connection has to know that a queue was deleted. */
export type Bound = Map<string, number>;

/** Longest time from the declaration of a quorum queue until it has a leader, in milliseconds. */
const START_TIMEOUT_MS = 10_000;

/** The same for an empty queue that another client may just have declared. It is short, because a queue that takes nothing looks alike. */
const FOUND_START_TIMEOUT_MS = 2_000;

/** Time for which a refused count serves the scrapes, in milliseconds. */
const REFUSAL_MS = 60_000;

/**
 * Prepares queues, once each as long as the connection lasts. Every check has a channel of its own, since
 * the broker closes the channel where a queue does not exist. Contract: Q3, Q15.
 */
export class Queues {
  readonly #broker: BrokerConnection;
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  /** Time when each was prepared, by `Clock.elapsed`. */
  readonly #seen: Map<string, number> = new Map();
  /** Time until which each quorum queue may still be starting, by `Clock.elapsed`. */
  readonly #starting: Map<string, number> = new Map();
  /** Time when each empty quorum queue was first declared, by `Clock.elapsed`. */
  readonly #declared: Map<string, number> = new Map();
  /** The delay queue in use, by the plain name of its queue and delay. */
  readonly #targets: Map<string, string> = new Map();
  /** Delay queues that owe a confirmation for too long. */
  readonly #silent: Set<string> = new Set();
  /** Work queues whose risky delay queue was reported. */
  readonly #warned: Once = new Once();
  /** The answers of `differenceOf`. The broker logs each refusal, so a queue is asked once. */
  readonly #differences: Map<string, string | undefined> = new Map();
  /** The limits that those refusals have named. */
  readonly #maxLengths: Map<string, number | undefined> = new Map();
  readonly #refusals: Map<string, { answer: ReturnType<Queues["describe"]>; untilMs: number }> =
    new Map();
  readonly #warn: (risk: string) => void;
  readonly #bound: Bound;
  readonly #underWay: Map<string, Promise<void>> = new Map();
  /** The broker closes a connection that declares a type that is turned off, so that is tried once. */
  #hasNoQuorum = false;
  readonly #questions: Questions;
  /** Why the exchange cannot be used; the broker closes a connection that declares a type that it lacks. */
  #noExchange: { readonly error: ConnectionError; readonly untilMs: number } | undefined;

  /**
   * @param broker The connection.
   * @param options Options of the transport.
   * @param clock Reads the time.
   * @param bound Bound queues, shared by the connections of a transport.
   * @param warn Reports a delay queue that may lose messages.
   */
  constructor(
    broker: BrokerConnection,
    options: ResolvedOptions,
    clock: Clock,
    bound: Bound,
    warn: (risk: string) => void,
  ) {
    this.#warn = warn;
    this.#broker = broker;
    this.#options = options;
    this.#clock = clock;
    this.#bound = bound;
    this.#questions = new Questions((queue) => this.count(queue), clock);
    broker.watch(() => {
      if (broker.connection !== undefined) return;
      this.#seen.clear();
      this.#bound.clear();
      this.#silent.clear();
    });
  }

  /** Returns true when the place is prepared. */
  ready(place: Place): boolean {
    const seenMs = this.#isBound(place)
      ? this.#bound.get(place.queue)
      : this.#seen.get(this.#nameOf(place));
    if (seenMs === undefined) return this.#options.declare === false && !this.#isDelayed(place);
    return !this.#isDelayed(place) || this.#clock.elapsed() - seenMs < RENEW_MS;
  }

  /** The queue that takes the messages for a prepared queue: itself, or the delay queue that was chosen. */
  targetOf(queue: string): string {
    return this.#targets.get(queue) ?? queue;
  }

  /**
   * Returns true for a queue that may be a quorum queue without a leader yet. When two clients declare one at the same
   * time, the broker answers the second at once, and refuses its messages until the queue has started.
   */
  mayBeStarting(queue: string): boolean {
    const untilMs = this.#starting.get(queue);
    return untilMs !== undefined && this.#clock.elapsed() < untilMs;
  }

  /** Returns the queues that may be quorum queues which the broker has not yet written to disk. */
  justDeclared(): string[] {
    const sinceMs = this.#clock.elapsed() - START_TIMEOUT_MS;
    return [...this.#declared].filter(([, atMs]) => atMs > sinceMs).map(([queue]) => queue);
  }

  /** Notes that a queue took a message. */
  started(queue: string): void {
    this.#starting.delete(queue);
  }

  /**
   * Returns true when a queue answers in time. With messages it has started, so a refusal means that it is full. It
   * never rejects.
   */
  async answers(queue: string): Promise<boolean> {
    const count = await this.#questions.count(queue).catch(() => undefined);
    if (count !== undefined && count > 0) this.started(queue);
    return count !== undefined;
  }

  /** Uses another delay queue for a place, until `target` answers again. */
  avoid(place: Place, target: string): void {
    this.#silent.add(target);
    this.forget(this.#nameOf(place));
  }

  /** Notes that a queue has answered a publish. */
  answered(queue: string): void {
    this.#silent.delete(queue);
  }

  /** Forgets a queue that does not exist any more. */
  forget(queue: string): void {
    this.#seen.delete(queue);
    // Declared again, it is not bound to the exchange any more.
    this.#bound.delete(queue);
  }

  /**
   * Prepares a place, unless it is prepared.
   *
   * @throws {ConnectionError} when that fails; fatal when a retry does not help.
   */
  async prepare(place: Place): Promise<void> {
    if (this.ready(place)) return;
    const name = this.#nameOf(place);
    let underWay = this.#underWay.get(name);
    if (underWay === undefined) {
      underWay = this.#prepare(place, name).finally(() => this.#underWay.delete(name));
      this.#underWay.set(name, underWay);
    }
    await underWay;
  }

  /**
   * Returns a setting in which a queue differs from a plain durable one. Only the refusal of a declaration tells that,
   * and it names one difference. It never rejects.
   */
  async differenceOf(queue: string): Promise<string | undefined> {
    if (this.#options.declare !== undefined) return undefined;
    if (this.#differences.has(queue)) return this.#differences.get(queue);
    try {
      await this.prepare({ queue });
      await this.#on((channel) => channel.assertQueue(queue, { durable: true }));
      this.#differences.set(queue, undefined);
    } catch (error) {
      if (codeOf(error) === 406) this.#differences.set(queue, differingArgument(error));
      this.#maxLengths.set(queue, differingMaxLength(error));
    }
    return this.#differences.get(queue);
  }

  /** Returns false when neither `differenceOf` nor a declaration has told whether a queue has auto-delete. */
  isChecked(queue: string): boolean {
    return typeof this.#options.declare === "object" || this.#differences.has(queue);
  }

  /** Returns the `x-max-length` of a queue, if that was the answer of `differenceOf`. */
  maxLengthOf(queue: string): number | undefined {
    return this.#maxLengths.get(queue);
  }

  /** As `count`, but it rejects when the queue gives no answer within a few seconds. */
  countInTime(queue: string): Promise<number> {
    return this.#questions.count(queue);
  }

  /** Counts the ready messages of a queue. */
  async count(queue: string): Promise<number> {
    const { messageCount } = await this.#on((channel) => channel.checkQueue(queue));
    return messageCount;
  }

  /** Counts the ready messages and the consumers of a queue; undefined when it does not exist. */
  async describe(
    queue: string,
  ): Promise<{ readonly ready: number; readonly consumers: number | undefined } | undefined> {
    try {
      const found: { messageCount: number; consumerCount?: number } = await this.#on((channel) =>
        channel.checkQueue(queue)
      );
      return { ready: found.messageCount, consumers: found.consumerCount };
    } catch (error) {
      if (isMissingQueue(error)) return undefined;
      throw error;
    }
  }

  /** As `describe`, but a queue that is missing or forbidden is asked for once a minute, because the broker logs each refusal. */
  async describeSparingly(queue: string): ReturnType<Queues["describe"]> {
    const nowMs = this.#clock.elapsed();
    const refused = this.#refusals.get(queue);
    if (refused !== undefined && nowMs < refused.untilMs) return await refused.answer;
    const answer = this.describe(queue);
    if (await answer.then((found) => !found, (error) => codeOf(error) === 403)) {
      this.#refusals.set(queue, { answer, untilMs: nowMs + REFUSAL_MS });
    }
    return await answer;
  }

  /** Counts each delay queue that a queue can have. Newer brokers refuse a name without a permission: its count is undefined. */
  countDelayed(queue: string): Promise<(number | undefined)[]> {
    const names = delayQueuesOf(queue).filter((name) => !nameTrouble(name));
    return Promise.all(names.map((name) =>
      this.describe(name).then(
        (found) => found?.ready ?? 0,
        (error) => codeOf(error) === 403 ? undefined : Promise.reject(error),
      )
    ));
  }

  async #prepare(place: Place, name: string): Promise<void> {
    const { queue } = place;
    const trouble = nameTrouble(queue);
    if (trouble !== undefined) throw new ConnectionError(`Cannot use queue '${queue}': ${trouble}`);
    const startedMs = this.#clock.elapsed();
    try {
      if (!this.#seen.has(queue) && this.#options.declare !== false) await this.#work(place);
      this.#seen.set(queue, startedMs);
      if (!this.#isDelayed(place)) return;
      if (this.#options.delayExchange === undefined) {
        await this.#delayQueue(place);
        this.#seen.set(name, startedMs);
      } else {
        await this.#exchange(queue, this.#options.delayExchange);
        this.#bound.set(queue, startedMs);
      }
    } catch (error) {
      // A queue that cannot be bound may have been deleted.
      if (this.#isBound(place)) this.forget(queue);
      throw connectionError(`use queue '${queue}'`, this.#broker.explain(error));
    }
  }

  async #work({ queue, deadLetters = false }: Place): Promise<void> {
    const { declare } = this.#options;
    const args = this.#arguments(deadLetters);
    // An existing dead-letter queue is used as it is: its records are older than the options of work queues.
    if (typeof declare === "object" && !deadLetters) return await this.#declare(queue, args);
    try {
      await this.#find(queue);
    } catch (error) {
      // Newer brokers answer only a user with a permission on the queue, which a publisher does not need.
      if (codeOf(error) === 403) return;
      if (!isMissingQueue(error)) throw error;
      if (declare === "passive") {
        throw new ConnectionError(
          `Cannot use queue '${queue}': it does not exist, and 'queues' is 'passive'`,
          { cause: error },
        );
      }
      await this.#declareMissing(queue, args);
    }
  }

  /** Another client may declare it first, with other arguments. It is then used as it is. */
  async #declareMissing(queue: string, args: Readonly<Record<string, unknown>>): Promise<void> {
    try {
      await this.#declare(queue, args);
    } catch (error) {
      if (codeOf(error) !== 406) throw error;
      await this.#findOr(queue, error);
    }
  }

  /** Checks that a queue exists. */
  async #find(queue: string, counter: Pick<Questions, "count"> = this): Promise<void> {
    if (await counter.count(queue) === 0) this.#mayStartWithin(queue, FOUND_START_TIMEOUT_MS);
  }

  /** Checks that a queue exists whose declaration was refused. If it does not, the refusal is the cause. */
  async #findOr(queue: string, refusal: unknown): Promise<void> {
    try {
      await this.#find(queue);
    } catch (error) {
      throw isMissingQueue(error) ? refusal : error;
    }
  }

  #mayStartWithin(queue: string, ms: number): void {
    const untilMs = this.#clock.elapsed() + ms;
    this.#starting.set(queue, Math.max(untilMs, this.#starting.get(queue) ?? 0));
  }

  async #declare(queue: string, args: Readonly<Record<string, unknown>>): Promise<void> {
    if (queue.startsWith("amq.")) {
      throw new ConnectionError(
        `Cannot declare queue '${queue}': names that begin with 'amq.' are reserved for the broker`,
        { fatal: true },
      );
    }
    const options = { durable: true, exclusive: false, autoDelete: false, arguments: args };
    const { messageCount } = await this.#on((channel) => channel.assertQueue(queue, options));
    // A queue with messages has started, so its refusal means that it is full. Without a type, the broker's default may be quorum.
    if ((args["x-queue-type"] ?? "quorum") === "quorum" && messageCount === 0) {
      this.#mayStartWithin(queue, START_TIMEOUT_MS);
      if (!this.#declared.has(queue)) this.#declared.set(queue, this.#clock.elapsed());
    }
  }

  /** Arguments of a declaration. A dead-letter queue takes over the type of the work queue, and no limit or expiry. */
  #arguments(deadLetters: boolean): Readonly<Record<string, unknown>> {
    const { declare } = this.#options;
    const args = typeof declare === "object" ? declare.arguments ?? {} : {};
    if (!deadLetters) return args;
    const type = args["x-queue-type"];
    return type === undefined ? {} : { "x-queue-type": type };
  }

  async #delayQueue({ queue, delayMs = 0 }: Place): Promise<void> {
    const calls: QueueCalls = {
      find: (name) => this.#find(name, this.#questions),
      declare: (name, args) =>
        this.#declare(name, args).catch((error) => {
          const isQuorum = args["x-queue-type"] === "quorum";
          this.#hasNoQuorum ||= isQuorum && isDisabledType(this.#broker.explain(error));
          throw error;
        }),
      hasNoQuorum: this.#hasNoQuorum,
      isSilent: (name) => this.#silent.has(name),
    };
    const { name, risk } = await new DelayQueueChoice(calls, this.#options, queue, delayMs).make();
    this.#targets.set(delayQueueOf(queue, delayMs), name);
    if (risk !== undefined && this.#warned.first(queue)) this.#warn(risk);
  }

  async #exchange(queue: string, exchange: string): Promise<void> {
    const { declare } = this.#options;
    if (declare === false) return;
    const refused = this.#noExchange;
    if (refused !== undefined && this.#clock.elapsed() < refused.untilMs) throw refused.error;
    try {
      await this.#on(async (channel) => {
        if (declare === "passive") return await channel.checkExchange(exchange);
        const args = {
          durable: true,
          autoDelete: false,
          arguments: { "x-delayed-type": "direct" },
        };
        await channel.assertExchange(exchange, "x-delayed-message", args);
        return await channel.bindQueue(queue, exchange, queue);
      });
    } catch (error) {
      const trouble = connectionError(`use exchange '${exchange}'`, this.#broker.explain(error));
      // An operator may enable the plugin or give the permission later.
      const untilMs = this.#clock.elapsed() + RENEW_MS;
      if (trouble.fatal) this.#noExchange = { error: trouble, untilMs };
      throw trouble;
    }
  }

  async #on<T>(use: (channel: RabbitChannel) => Promise<T>): Promise<T> {
    const { connection } = this.#broker;
    if (connection === undefined) throw this.#broker.outageError;
    const channel = await connection.createChannel();
    let dead = false;
    // The call itself rejects with the error.
    channel.on("error", () => dead = true);
    channel.on("close", () => dead = true);
    try {
      return await use(channel);
    } finally {
      // It may be lost with its connection, and the call has its answer.
      if (!dead) await channel.close().catch(() => {});
    }
  }

  #isDelayed({ delayMs = 0 }: Place): boolean {
    return delayMs > 0;
  }

  #nameOf(place: Place): string {
    const { queue, delayMs = 0 } = place;
    if (!this.#isDelayed(place)) return queue;
    return this.#isBound(place) ? `exchange ${queue}` : delayQueueOf(queue, delayMs);
  }

  #isBound(place: Place): boolean {
    return this.#isDelayed(place) && this.#options.delayExchange !== undefined;
  }
}

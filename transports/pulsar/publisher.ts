/**
 * The Pulsar publisher: one producer for each topic, a window of unconfirmed messages, and one
 * outcome for each message.
 *
 * @module
 */

import {
  closedError,
  type ConnectionError,
  failedOutcome,
  firstOf,
  type PublishOutcome,
  reconnectDelayMs,
  sleep,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { type Admin, noSubscription } from "./admin.ts";
import type { Encoded, Producer } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { CONFLICT, connectionError, publishFailure, statusOf, TopicRefusal } from "./errors.ts";
import type { PulsarOutgoing } from "./message.ts";
import { Topic } from "./topics.ts";

/** The window of one topic: unconfirmed messages, and their bytes. */
const MAX_UNCONFIRMED = 500;
const MAX_UNCONFIRMED_BYTES = 8 * 1_048_576;
/** Above this number of producers, a new one closes an idle one. Each has its own socket. */
const MAX_IDLE_PRODUCERS = 32;
/** Checks for silence within one `keepAliveMs`. */
const CHECKS_PER_KEEP_ALIVE = 2;
/** After this many milliseconds of a dial, the publisher asks whether the topic holds it back. */
const SLOW_DIAL_MS = 1_000;
/** Longest wait of a close for the checks of subscriptions, in milliseconds. */
const CHECK_TIMEOUT_MS = 500;
/** Most queues that are remembered as checked; the oldest are forgotten. */
const MAX_CHECKED = 1_000;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** Publishes to any queue. */
export class Publisher {
  readonly #connections: Connections;
  readonly #topics: Map<string, TopicPublisher> = new Map();
  readonly #closing: Set<Promise<void>> = new Set();
  readonly #admin: Admin;
  /** The check of each queue for a subscription. */
  readonly #checks: Map<string, Promise<void>> = new Map();
  readonly #closed: AbortController = new AbortController();

  constructor(connections: Connections, admin: Admin) {
    this.#connections = connections;
    this.#admin = admin;
  }

  /** Notes that this transport creates the subscription of a queue, so that no publish warns of its absence. */
  subscribes(queue: string): void {
    if (!this.#checks.has(queue)) this.#remember(queue, Promise.resolve());
  }

  /** Publishes in order. When `signal` is aborted, sent messages are uncertain and the others fail. */
  publish(
    queue: string,
    messages: readonly PulsarOutgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    if (this.#topics.get(queue)?.stale) this.#remove(queue);
    return (this.#topics.get(queue) ?? this.#add(queue)).publish(messages, signal);
  }

  /** Closes every producer. Pending publishes get their outcomes at once. */
  async close(signal: AbortSignal | undefined): Promise<void> {
    for (const queue of this.#topics.keys()) this.#remove(queue, signal);
    // A program that publishes once and exits gets its warning too.
    const { clock } = this.#connections.context;
    const checked = firstOf(Promise.all(this.#checks.values()), signal, () => []);
    await Promise.all([...this.#closing, sleep(clock, CHECK_TIMEOUT_MS, checked)]);
    this.#closed.abort();
  }

  /** Warns once when the broker may discard what is published. No publish waits for this. */
  #check(queue: string): void {
    if (this.#checks.has(queue)) return;
    const { options, context } = this.#connections;
    const topic = Topic.of(queue, options);
    const fault = noSubscription(topic);
    const message = `${fault.message}; ${fault.cure}`;
    const check = this.#admin.keepsNothing(topic, this.#closed.signal).then((discards) => {
      if (discards) context.emit({ type: "warning", code: "noSubscription", message });
    }, () => {});
    this.#remember(queue, check);
  }

  #remember(queue: string, check: Promise<void>): void {
    this.#checks.set(queue, check);
    if (this.#checks.size > MAX_CHECKED) this.#checks.delete(this.#checks.keys().next().value!);
  }

  #add(queue: string): TopicPublisher {
    for (const [name, { idle }] of this.#topics) {
      if (idle && this.#topics.size >= MAX_IDLE_PRODUCERS) this.#remove(name);
    }
    const topic = new TopicPublisher(queue, this.#connections, this.#admin, {
      opened: () => this.#check(queue),
      expired: () => this.#remove(queue),
    });
    this.#topics.set(queue, topic);
    return topic;
  }

  #remove(queue: string, signal?: AbortSignal): void {
    const closed = this.#topics.get(queue)!.close(signal).finally(() =>
      this.#closing.delete(closed)
    );
    this.#closing.add(closed);
    this.#topics.delete(queue);
  }
}

/** One call of `publish`. Its messages have consecutive ids. */
interface Call {
  readonly firstId: number;
  readonly outcomes: PublishOutcome[];
  /** Number of messages without an outcome. */
  open: number;
  done(): void;
}

/** A message that the broker has not answered. */
interface PendingPublish {
  readonly call: Call;
  readonly encoded: Encoded;
}

/** What the publisher of one topic reports. */
interface TopicListener {
  /** A producer is open, so the topic exists. */
  opened(): void;
  /** The producer is stale and should be closed. */
  expired(): void;
}

/** Publishes to one topic. A lost connection makes the sent messages uncertain; the others wait. */
class TopicPublisher {
  readonly #doing: string;
  readonly #connections: Connections;
  readonly #connection: Connection<Producer>;
  readonly #topic: Topic;
  readonly #admin: Admin;
  readonly #listener: TopicListener;
  readonly #unsent: Map<number, PendingPublish> = new Map();
  readonly #unconfirmed: Map<number, PendingPublish> = new Map();
  readonly #closing: AbortController = new AbortController();
  #unconfirmedBytes = 0;
  #nextId = 0;
  #dialling = false;
  #dialError: ConnectionError | undefined;
  /** Checks since the last answer, or since the window was empty. */
  #silentChecks = 0;
  /** Until this time of `Clock.elapsed`, an idle producer is trusted. */
  #freshUntilMs = 0;

  constructor(queue: string, connections: Connections, admin: Admin, listener: TopicListener) {
    const topic = this.#topic = Topic.of(queue, connections.options);
    this.#admin = admin;
    this.#listener = listener;
    this.#doing = `publish to '${queue}'`;
    this.#connections = connections;
    this.#connection = connections.create(
      this.#doing,
      (dial) =>
        connections.adapter.openProducer(topic, (id, error) => this.#answered(id, error), dial),
      (cause) => {
        this.#abandonUnconfirmed(cause);
        this.#flush();
      },
    );
    void this.#watch();
  }

  get idle(): boolean {
    return this.#unconfirmed.size === 0 && this.#unsent.size === 0;
  }

  /**
   * True when a new producer is safer than this one. A producer has no ping, so a long idle socket may be
   * half-open; and after some errors, a deleted topic for one, a producer fails for ever.
   */
  get stale(): boolean {
    return this.idle && this.#connections.context.clock.elapsed() >= this.#freshUntilMs;
  }

  publish(
    messages: readonly PulsarOutgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    return new Promise((resolve) => {
      if (messages.length === 0) return resolve([]);
      const cancel = (): void => this.#cancel(call);
      const call: Call = {
        firstId: this.#nextId,
        outcomes: new Array(messages.length),
        open: messages.length,
        done(): void {
          signal?.removeEventListener("abort", cancel);
          resolve(call.outcomes);
        },
      };
      signal?.addEventListener("abort", cancel);
      for (const message of messages) {
        const id = this.#nextId++;
        try {
          this.#unsent.set(id, { call, encoded: this.#connections.adapter.encode(message, id) });
        } catch (error) {
          const outcome = error instanceof RangeError
            ? tooLargeOutcome(this.#doing, error.message, error)
            : failedOutcome(this.#doing, error);
          conclude(call, id, outcome);
        }
      }
      if (signal?.aborted) cancel();
      else this.#flush();
    });
  }

  close(signal: AbortSignal | undefined): Promise<void> {
    this.#closing.abort();
    this.#failUnsent(closedError(this.#doing, "the transport is closed"));
    this.#abandonUnconfirmed(new Error("the transport is closed"));
    return this.#connection.close(signal);
  }

  #flush(): void {
    if (this.#unsent.size === 0) return;
    const producer = this.#connection.current;
    if (producer === undefined) return void this.#dial();
    if (this.#unconfirmed.size === 0) this.#silentChecks = 0;
    for (const [id, pending] of this.#unsent) {
      if (this.#unconfirmed.size >= MAX_UNCONFIRMED) return;
      if (this.#unconfirmedBytes >= MAX_UNCONFIRMED_BYTES) return;
      this.#unsent.delete(id);
      this.#unconfirmed.set(id, pending);
      this.#unconfirmedBytes += pending.encoded.length;
      producer.send(pending.encoded);
    }
  }

  /** Dials while messages wait. The supervised connection alone does not repeat a first dial. */
  async #dial(): Promise<void> {
    if (this.#dialling) return;
    this.#dialling = true;
    const { clock, random } = this.#connections.context;
    for (let failures = 0; this.#unsent.size > 0; failures++) {
      const over = new AbortController();
      void this.#explainWhileSlow(over.signal);
      const error = await this.#connection.open().then(
        () => undefined,
        (error: ConnectionError) => error,
      );
      over.abort();
      if (error === undefined) break;
      if (error.fatal) this.#failUnsent(error);
      else {
        this.#dialError ??= error;
        if (!await this.#explain(this.#closing.signal, error)) this.#dialError = error;
      }
      if (this.#unsent.size > 0) {
        await clock.sleep(reconnectDelayMs(failures, random()), this.#closing.signal);
      }
    }
    this.#dialError = undefined;
    this.#dialling = false;
    if (this.#connection.current !== undefined) this.#listener.opened();
    this.#flush();
  }

  /** A client keeps a dial open while the backlog quota is exceeded, and does not say so. */
  async #explainWhileSlow(over: AbortSignal): Promise<void> {
    while (!over.aborted) {
      await this.#connections.context.clock.sleep(SLOW_DIAL_MS, over);
      if (!over.aborted && this.#unsent.size > 0) await this.#explain(over);
    }
  }

  /**
   * Looks for the reason why the topic takes no producer, because a handshake shows only a status. The waiting
   * messages fail with it, at once or at their deadline. Returns true when there is one.
   */
  async #explain(signal: AbortSignal, error?: ConnectionError): Promise<boolean> {
    const status = statusOf(error) ?? 0;
    const refusal = error?.cause instanceof TopicRefusal
      ? error.cause
      : error === undefined || status >= CONFLICT
      ? await this.#admin.refusal(this.#topic, status === CONFLICT, signal).catch(() => undefined)
      : undefined;
    if (refusal === undefined || signal.aborted) return false;
    this.#dialError = connectionError(this.#doing, refusal);
    if (!refusal.holds) this.#failUnsent(this.#dialError);
    return true;
  }

  #answered(id: number, error: string | undefined): void {
    const pending = this.#unconfirmed.get(id);
    if (pending === undefined) return;
    this.#unconfirmed.delete(id);
    this.#unconfirmedBytes -= pending.encoded.length;
    this.#silentChecks = 0;
    conclude(
      pending.call,
      id,
      error === undefined ? CONFIRMED : publishFailure(this.#doing, error),
    );
    if (!this.idle) return this.#flush();
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    this.#freshUntilMs = error === undefined ? clock.elapsed() + 2 * keepAliveMs : 0;
  }

  /** Drops a connection that does not answer, and closes a stale one before the broker does. */
  async #watch(): Promise<void> {
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    const { signal } = this.#closing;
    for (;;) {
      await clock.sleep(keepAliveMs / CHECKS_PER_KEEP_ALIVE, signal);
      if (signal.aborted) return;
      if (this.stale && this.#connection.current !== undefined) return this.#listener.expired();
      if (this.#unconfirmed.size > 0 && ++this.#silentChecks > 2 * CHECKS_PER_KEEP_ALIVE) {
        this.#connection.drop(new Error(`the broker was silent for ${2 * keepAliveMs} ms`));
      }
    }
  }

  #cancel(call: Call): void {
    const late = new Error("no answer in time");
    const uncertain = uncertainOutcome(this.#doing, late);
    const failed: PublishOutcome = this.#dialError === undefined
      ? failedOutcome(this.#doing, late)
      : { status: "failed", error: this.#dialError };
    for (let id = call.firstId; id < call.firstId + call.outcomes.length; id++) {
      conclude(call, id, this.#unsent.delete(id) ? failed : uncertain);
    }
  }

  #abandonUnconfirmed(cause: Error): void {
    const outcome = uncertainOutcome(this.#doing, cause);
    for (const [id, { call }] of this.#unconfirmed) conclude(call, id, outcome);
    this.#unconfirmed.clear();
    this.#unconfirmedBytes = 0;
  }

  #failUnsent(error: Error): void {
    for (const [id, { call }] of this.#unsent) conclude(call, id, { status: "failed", error });
    this.#unsent.clear();
  }
}

/** Sets the outcome of a message, unless it has one. */
function conclude(call: Call, id: number, outcome: PublishOutcome): void {
  const index = id - call.firstId;
  if (call.outcomes[index] !== undefined) return;
  call.outcomes[index] = outcome;
  if (--call.open === 0) call.done();
}

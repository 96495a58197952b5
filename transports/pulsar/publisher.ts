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
  type PublishOutcome,
  reconnectDelayMs,
  uncertainOutcome,
} from "@bq/core/transport";
import type { Encoded, Producer } from "./client.ts";
import type { Connection, Connections } from "./connection.ts";
import { publishFailure } from "./errors.ts";
import type { PulsarOutgoing } from "./message.ts";
import { Topic } from "./topics.ts";

/** The window of one topic: unconfirmed messages, and their bytes. */
const MAX_UNCONFIRMED = 500;
const MAX_UNCONFIRMED_BYTES = 8 * 1_048_576;
/** Above this number of producers, a new one closes an idle one. Each has its own socket. */
const MAX_IDLE_PRODUCERS = 32;
/** Checks for silence within one `keepAliveMs`. */
const CHECKS_PER_KEEP_ALIVE = 2;

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** Publishes to any queue. */
export class Publisher {
  readonly #connections: Connections;
  readonly #topics: Map<string, TopicPublisher> = new Map();
  readonly #closing: Set<Promise<void>> = new Set();

  constructor(connections: Connections) {
    this.#connections = connections;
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
    await Promise.all(this.#closing);
  }

  #add(queue: string): TopicPublisher {
    for (const [name, { idle }] of this.#topics) {
      if (idle && this.#topics.size >= MAX_IDLE_PRODUCERS) this.#remove(name);
    }
    const topic = new TopicPublisher(queue, this.#connections, () => this.#remove(queue));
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

/** Publishes to one topic. A lost connection makes the sent messages uncertain; the others wait. */
class TopicPublisher {
  readonly #doing: string;
  readonly #connections: Connections;
  readonly #connection: Connection<Producer>;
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

  /** @param expired Called when the producer is stale and should be closed. */
  constructor(queue: string, connections: Connections, expired: () => void) {
    const topic = Topic.of(queue, connections.options);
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
    void this.#watch(expired);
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
          conclude(call, id, failedOutcome(this.#doing, error));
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
      this.#dialError = await this.#connection.open().then(() => undefined, (error) => error);
      if (this.#dialError === undefined) break;
      if (this.#dialError.fatal) this.#failUnsent(this.#dialError);
      else await clock.sleep(reconnectDelayMs(failures, random()), this.#closing.signal);
    }
    this.#dialling = false;
    this.#flush();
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
  async #watch(expired: () => void): Promise<void> {
    const { context: { clock }, options: { keepAliveMs } } = this.#connections;
    const { signal } = this.#closing;
    for (;;) {
      await clock.sleep(keepAliveMs / CHECKS_PER_KEEP_ALIVE, signal);
      if (signal.aborted) return;
      if (this.stale && this.#connection.current !== undefined) return expired();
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

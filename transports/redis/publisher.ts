/**
 * The Redis publisher writes to one queue, and gives each message its outcome.
 *
 * @module
 */

import {
  BabelQueueError,
  type Clock,
  type ConnectionError,
  failedOutcome,
  firstOf,
  messageOf,
  type Outgoing,
  outgoingHeaders,
  type PublishOutcome,
  tooLargeOutcome,
  type TransportContext,
  uncertainOutcome,
} from "@bq/core/transport";
import type { Command } from "./client.ts";
import { connectionError, isAnswer, isTooLarge, publishesLater } from "./errors.ts";
import { type PublishGroup, publishGroups, type QueueLayout } from "./layouts/layout.ts";

/** Interval between the tries of a publish that wrote nothing, in milliseconds. */
const RETRY_INTERVAL_MS = 50;

const CONFIRMED: PublishOutcome = Object.freeze({ status: "confirmed" });

/** The way to the server: TCP or HTTP. */
export interface PublishConnection {
  /** True when a command can be sent. */
  readonly up: boolean;
  send(command: Command): Promise<unknown>;
  /** Returns the reason why no command can be sent. */
  unsent(): ConnectionError;
  /** Resolves when `up` may have changed, or when the signal aborts. */
  ready(signal: AbortSignal): Promise<void>;
}

/** The parts that a publisher needs. */
export interface PublisherSetup {
  readonly queue: string;
  readonly layout: QueueLayout;
  readonly connection: PublishConnection;
  readonly clock: Clock;
  /** Aborted when the transport closes. */
  readonly closing: AbortSignal;
}

/** Messages of one `publish` call that fit into one command. */
interface PendingPublish {
  readonly messages: readonly Outgoing[];
  readonly signal: AbortSignal | undefined;
  /** True while the server may have the messages. */
  sent: boolean;
  /** The reason why the last try wrote nothing. */
  refusal: unknown;
  /** Sets the outcome. Only the first call counts. */
  end(outcome: PublishOutcome): void;
}

/**
 * Joins the publishes of one tick into one command. Each keeps its own outcome and its own deadline.
 * Bench: "publish, 50 in flight" is three to four times as fast as with one command for each.
 */
export class Publisher {
  readonly #setup: PublisherSetup;
  readonly #doing: string;
  readonly #pending: Set<PendingPublish> = new Set();
  #queued: PendingPublish[] = [];

  constructor(setup: PublisherSetup) {
    this.#setup = setup;
    this.#doing = `publish to '${setup.queue}'`;
    setup.closing.addEventListener("abort", () => {
      for (const pending of this.#pending) this.#abort(pending);
    }, { once: true });
  }

  /** Publishes in order: each group waits for the confirmation of the one before. Never rejects. */
  async publish(
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    const outcomes: PublishOutcome[] = new Array(messages.length);
    let failure: PublishOutcome | undefined;
    for (const group of publishGroups(messages.keys(), (index) => [messages[index]!])) {
      // After a failure the later groups fail too, because they would overtake the missing messages.
      const outcome = failure ?? await this.#start(group.messages, signal);
      if (outcome.status !== "confirmed") failure ??= failed(outcome.error);
      for (const index of group.items) outcomes[index] = outcome;
    }
    return outcomes;
  }

  #start(messages: readonly Outgoing[], signal: AbortSignal | undefined): Promise<PublishOutcome> {
    return new Promise((resolve) => {
      const abort = (): void => this.#abort(pending);
      const end = (outcome: PublishOutcome): void => {
        this.#pending.delete(pending);
        signal?.removeEventListener("abort", abort);
        resolve(outcome);
      };
      const pending: PendingPublish = { messages, signal, sent: false, refusal: undefined, end };
      if (signal?.aborted || this.#setup.closing.aborted) return abort();
      this.#pending.add(pending);
      signal?.addEventListener("abort", abort, { once: true });
      this.#enqueue(pending);
    });
  }

  #enqueue(pending: PendingPublish): void {
    if (this.#queued.push(pending) === 1) queueMicrotask(() => this.#flush());
  }

  #flush(): void {
    // An aborted publish has its outcome already, and must not be sent.
    const queued = this.#queued.filter((pending) => this.#pending.has(pending));
    this.#queued = [];
    if (this.#setup.connection.up) {
      for (const group of publishGroups(queued, ({ messages }) => messages)) void this.#send(group);
    } else for (const pending of queued) void this.#awaitConnection(pending);
  }

  async #send({ items, messages }: PublishGroup<PendingPublish>): Promise<void> {
    const { connection, layout, clock, closing } = this.#setup;
    let outcome = CONFIRMED;
    for (const pending of items) pending.sent = true;
    try {
      await connection.send(layout.publish(messages, clock.now()));
    } catch (error) {
      if (publishesLater(error)) {
        for (const pending of items) Object.assign(pending, { sent: false, refusal: error });
        await clock.sleep(RETRY_INTERVAL_MS, closing);
        return items.forEach((pending) => this.#enqueue(pending));
      }
      outcome = outcomeOf(this.#doing, error);
    }
    for (const pending of items) pending.end(outcome);
  }

  async #awaitConnection(pending: PendingPublish): Promise<void> {
    const { connection, closing } = this.#setup;
    const error = connection.unsent();
    if (error.fatal) return pending.end(failed(error));
    const { signal, end } = firstOf([closing, pending.signal]);
    await connection.ready(signal).finally(end);
    this.#enqueue(pending);
  }

  /** Ends a publish whose time is over, or whose transport closes. */
  #abort({ sent, refusal, end }: PendingPublish): void {
    const { connection, closing } = this.#setup;
    const doing = this.#doing;
    const reason = closing.aborted
      ? new BabelQueueError("closed", "the transport is closed")
      : new Error(sent ? "no answer came in time" : "its time is over");
    if (sent) return end(uncertainOutcome(doing, reason));
    const cause = connection.up ? refusal : connection.unsent();
    end(cause === undefined ? failedOutcome(doing, reason) : failed(connectionError(doing, cause)));
  }
}

/** Returns the outcome of a command that rejected. Without a reply the server may have run it. */
function outcomeOf(doing: string, error: unknown): PublishOutcome {
  if (!isAnswer(error)) return uncertainOutcome(doing, error);
  if (isTooLarge(error)) return tooLargeOutcome(doing, messageOf(error), error);
  const problem = connectionError(doing, error);
  return problem.fatal ? failed(problem) : failedOutcome(doing, error);
}

function failed(error: Error): PublishOutcome {
  return { status: "failed", error };
}

/** Warns that the zset layout drops headers. Returns true when a message has some. Contract: R5. */
export function warnOfHeaders(
  queue: string,
  messages: readonly Outgoing[],
  context: TransportContext,
): boolean {
  const some = messages.some((message) => Object.keys(outgoingHeaders(message) ?? {}).length > 0);
  if (!some) return false;
  context.emit({
    type: "warning",
    code: "headersDropped",
    message: `headers of a message to '${queue}' were dropped, as all will be: the zset layout ` +
      "has no place for them",
  });
  return true;
}

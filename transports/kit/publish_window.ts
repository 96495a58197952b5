/**
 * The publish window: it keeps the order of the calls, joins those of one tick into batches, and gives
 * each message one outcome, at the latest at its deadline.
 *
 * @module
 */

import { Batcher, type BatchLimits } from "./batcher.ts";
import { checkRoom } from "./room_checks.ts";
import { failedOutcome, isFullError, isTooLargeError, uncertainOutcome } from "./rules.ts";
import type { PublishOutcome } from "./transport.ts";

const OVERTAKES = "an earlier message of the same call was not confirmed";

/** A message in the window. The driver keeps `sent` and `error` current, because a deadline may end it at any time. */
export interface PendingPublish<Message> {
  /** The message in the driver's form. */
  readonly message: Message;
  /** True when it has its outcome. It must not be sent then. */
  readonly ended: boolean;
  /** True while the broker may have it. Set it before the send, and reset it after a refusal. */
  sent: boolean;
  /** The error of the last try. */
  error?: unknown;
  /** Set it in `send` when the driver ends the message later. It then stays open, and the next batch may leave. */
  deferred?: boolean;
  /**
   * Sets the outcome. Only the first call counts.
   *
   * @param alone True when the message can never be sent, so that the messages behind it do not fail.
   */
  end(outcome: PublishOutcome, alone?: boolean): void;
}

/** Options of a {@linkcode PublishWindow}. */
export interface PublishWindowOptions<Message> {
  /** Ends every publish: the transport closes. */
  readonly closed: AbortSignal;
  /** The limits of the batches to each queue. */
  readonly limits: BatchLimits;
  /**
   * Returns the destination (lane) of a message, for a broker on which the messages of a queue go
   * to several places. Each lane has its own batches, and `send` gets its name.
   *
   * @default {"the queue"}
   */
  laneOf?(message: Message): string;
  /** Returns the size of a message, for the limits in bytes. */
  bytesOf?(message: Message): number;
  /**
   * Returns the ordering unit of a message; undefined when it has none. After a message that was
   * not confirmed, the unsent messages behind it in the same call and unit fail, because they would
   * overtake it.
   */
  unitOf?(message: Message): string | undefined;
  /**
   * Sends a batch and ends its messages. Those that it leaves open end by `outcomeOf`.
   *
   * @param ended Resolves when every message of the batch has its outcome, for a client that answers with events.
   */
  send(
    queue: string,
    batch: readonly PendingPublish<Message>[],
    ended: Promise<void>,
  ): Promise<void>;
  /**
   * Returns the reason why nothing can be sent to a queue at the moment. It is used in the error of
   * a timeout.
   */
  obstacleOf?(queue: string): unknown;
  /**
   * Returns the outcome of a message that was not confirmed.
   *
   * @default {"uncertain when it was sent, else failed"}
   */
  outcomeOf?(doing: string, cause: unknown, sent: boolean): PublishOutcome;
}

/** One call of `publish`. */
interface Call<Message> {
  readonly queue: string;
  readonly pending: Pending<Message>[];
  /** Its messages by ordering unit, made at the first failure. */
  units?: Map<string | undefined, Pending<Message>[]>;
}

interface Pending<Message> extends PendingPublish<Message> {
  readonly call: Call<Message>;
  /** Its place in the call. */
  readonly index: number;
  /** Tells its batch that it has ended. */
  onEnd?: () => void;
  ended: boolean;
}

/** The publishes of one transport. Each queue has its own batches, so a slow queue delays no other. */
export class PublishWindow<Message> {
  readonly #options: PublishWindowOptions<Message>;
  readonly #batchers: Map<string, Batcher<Pending<Message>>> = new Map();
  readonly #calls: Set<Call<Message>> = new Set();
  #drained: PromiseWithResolvers<void> | undefined;

  /** Makes a window without messages. */
  constructor(options: PublishWindowOptions<Message>) {
    this.#options = options;
    options.closed.addEventListener("abort", () => {
      for (const call of this.#calls) this.#cancel(call);
    }, { once: true });
  }

  /**
   * Publishes in order. It never rejects.
   *
   * @param messages An error in the place of a message is its outcome, and concerns no other
   *   message.
   * @param signal The deadline. When it aborts, sent messages are uncertain, and the others fail
   *   and are never sent.
   * @returns One outcome for each message, in the same order.
   */
  publish(
    queue: string,
    messages: readonly (Message | Error)[],
    signal?: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    if (messages.length === 0) return Promise.resolve([]);
    const { promise, resolve } = Promise.withResolvers<PublishOutcome[]>();
    const outcomes = new Array<PublishOutcome>(messages.length);
    const call: Call<Message> = { queue, pending: [] };
    const cancel = (): void => this.#cancel(call);
    let open = messages.length;
    const conclude = (index: number, outcome: PublishOutcome): void => {
      outcomes[index] = outcome;
      if (--open > 0) return;
      this.#calls.delete(call);
      signal?.removeEventListener("abort", cancel);
      resolve(outcomes);
      if (this.#calls.size === 0) this.#drained?.resolve();
    };
    this.#calls.add(call);
    signal?.addEventListener("abort", cancel, { once: true });
    messages.forEach((message, index) => {
      if (message instanceof Error) return conclude(index, { status: "failed", error: message });
      const lane = this.#options.laneOf?.(message) ?? queue;
      const end = (outcome: PublishOutcome, alone = false): void => {
        if (pending.ended) return;
        pending.ended = true;
        this.#batchers.get(lane)?.withdraw(pending);
        pending.onEnd?.();
        conclude(index, outcome);
        if (outcome.status !== "confirmed" && !alone) this.#failBehind(pending, outcome);
      };
      const pending: Pending<Message> = { message, call, index, sent: false, ended: false, end };
      call.pending.push(pending);
      this.#batcherOf(lane).add(pending);
    });
    if (signal?.aborted || this.#options.closed.aborted) cancel();
    else if (signal) checkRoom(signal, promise, () => this.#isHeldBack(call) && cancel());
    return promise;
  }

  /** True when nothing of a call is sent, because its queue is full. */
  #isHeldBack({ queue, pending }: Call<Message>): boolean {
    return pending.every(({ sent }) => !sent) && isFullError(this.#options.obstacleOf?.(queue));
  }

  /** Waits until every message has its outcome. */
  async drained(): Promise<void> {
    if (this.#calls.size > 0) await (this.#drained ??= Promise.withResolvers()).promise;
    this.#drained = undefined;
  }

  #batcherOf(queue: string): Batcher<Pending<Message>> {
    let batcher = this.#batchers.get(queue);
    if (batcher === undefined) {
      batcher = new Batcher({
        ...this.#options.limits,
        bytesOf: ({ message }) => this.#options.bytesOf?.(message) ?? 0,
        send: (batch) => this.#send(queue, batch),
        // A client that answers to ever new queues must not gather batchers without end.
        onIdle: () => this.#batchers.delete(queue),
      });
      this.#batchers.set(queue, batcher);
    }
    return batcher;
  }

  async #send(queue: string, batch: readonly Pending<Message>[]): Promise<void> {
    const { promise: ended, resolve } = Promise.withResolvers<void>();
    let open = batch.length;
    const onEnd = (): void => void (--open === 0 && resolve());
    for (const pending of batch) pending.onEnd = onEnd;
    let thrown: unknown;
    try {
      await this.#options.send(queue, batch, ended);
    } catch (error) {
      thrown = error;
    }
    for (const pending of batch) {
      if (pending.ended || pending.deferred) continue;
      this.#fail(pending, thrown ?? pending.error ?? new Error("no answer"));
    }
  }

  /** Ends a call at its deadline, or when the transport closes. */
  #cancel(call: Call<Message>): void {
    const { closed, obstacleOf } = this.#options;
    const closing = closed.aborted ? new Error("the transport is closed") : undefined;
    const unanswered = closing ?? new Error("no answer in time");
    const unsent = obstacleOf?.(call.queue) ?? closing ?? new Error("its time is over");
    // Each message has a cause of its own here, so none fails as the follower of another.
    call.units = new Map();
    for (const pending of call.pending) {
      if (pending.ended) continue;
      this.#fail(pending, pending.error ?? (pending.sent ? unanswered : unsent));
    }
  }

  #fail(pending: Pending<Message>, cause: unknown): void {
    const { outcomeOf = outcomeBySent } = this.#options;
    pending.end(outcomeOf(`publish to '${pending.call.queue}'`, cause, pending.sent));
  }

  /** Fails the unsent messages that would overtake one that was not confirmed. */
  #failBehind(
    { call, message, index }: Pending<Message>,
    { status, error }: Exclude<PublishOutcome, { status: "confirmed" }>,
  ): void {
    const { unitOf } = this.#options;
    const unit = unitOf?.(message);
    // A message that is too large can never follow, so nothing overtakes it.
    if (unit === undefined || isTooLargeError(error)) return;
    call.units ??= Map.groupBy(call.pending, (pending) => unitOf!(pending.message));
    const members = call.units.get(unit) ?? [];
    const behind = members.splice(members.findLastIndex((member) => member.index <= index) + 1);
    for (const later of behind) {
      if (later.ended || later.sent) continue;
      if (later.error !== undefined) this.#fail(later, later.error);
      else if (status === "failed") later.end({ status, error });
      else later.end(failedOutcome(`publish to '${call.queue}'`, error, OVERTAKES));
    }
  }
}

function outcomeBySent(doing: string, cause: unknown, sent: boolean): PublishOutcome {
  return sent ? uncertainOutcome(doing, cause) : failedOutcome(doing, cause);
}

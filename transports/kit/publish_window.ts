/**
 * The _publish window_ holds a transport's messages from the call of `publish` until each has an
 * outcome: confirmed, failed or uncertain. The broker's driver does the actual sending.
 *
 * 1. Each message joins a _lane_, which by default is its queue. A lane keeps the order of the
 *    calls, and sends the messages of one tick together, in batches.
 * 2. The driver sends a batch, and _ends_ each message by setting its outcome.
 * 3. If a message is not confirmed, later unsent messages of the same call and _ordering unit_
 *    (such as a key) fail too, so that they do not overtake it.
 * 4. At the call's deadline, or when the transport closes, the window ends the remaining messages.
 *
 * @module
 */

import { Batcher, type BatchLimits } from "./batcher.ts";
import { pollIfCopy } from "./full_queue_checks.ts";
import { markRefusal } from "./refusal_kinds.ts";
import { failedOutcome, isFullError, isTooLargeError, uncertainOutcome } from "./rules.ts";
import type { PublishOutcome } from "./transport.ts";

const OVERTAKING_REASON = "an earlier message of the same call was not confirmed";

/**
 * A message that is waiting for its outcome. The driver must keep `sent` and `error` up to date,
 * because a deadline may end the message at any time, and its outcome then depends on them.
 */
export interface PendingPublish<Message> {
  /** The message in the driver's form. */
  readonly message: Message;
  /** True once the message has its outcome. It must not be sent after that. */
  readonly ended: boolean;
  /** True while the broker may have the message. Set it before sending; clear it on a refusal. */
  sent: boolean;
  /** The error from the latest attempt to send the message. */
  error?: unknown;
  /**
   * Set this in `send` if the driver will end the message after `send` has returned. The message
   * then stays pending, and does not hold up the next batch.
   */
  deferred?: boolean;
  /**
   * Sets the outcome. Only the first call counts.
   *
   * @param alone True if only this message fails, because it can never be sent. Otherwise, later
   *   unsent messages of the same call and ordering unit fail with it.
   */
  end(outcome: PublishOutcome, alone?: boolean): void;
}

/** Options of a {@linkcode PublishWindow}. */
export interface PublishWindowOptions<Message> {
  /** Aborted when the transport closes, which ends every pending publish. */
  readonly closed: AbortSignal;
  /** The limits on the batches for each queue. */
  readonly limits: BatchLimits;
  /**
   * Returns a message's lane, for a broker on which one queue's messages go to several
   * destinations. Each lane has its own batches, and `send` receives the lane's name as `queue`.
   *
   * @default {"the queue"}
   */
  laneOf?(message: Message): string;
  /** Returns a message's size in bytes, for the byte limits. */
  bytesOf?(message: Message): number;
  /**
   * Returns a message's ordering unit, or undefined if it has none. If a message is not confirmed,
   * later unsent messages of the same call and unit fail, because they would overtake it.
   */
  unitOf?(message: Message): string | undefined;
  /**
   * Sends a batch, and calls `end` on its messages. Any message that is neither ended nor
   * `deferred` afterwards gets its outcome from `outcomeOf`.
   *
   * @param ended Resolves when every message of the batch has its outcome. Await it if the broker's
   *   client reports results through events.
   */
  send(
    queue: string,
    batch: readonly PendingPublish<Message>[],
    ended: Promise<void>,
  ): Promise<void>;
  /**
   * Returns the reason, if any, why nothing can be sent to a queue right now. It becomes the cause
   * of the error when an unsent message times out.
   */
  obstacleOf?(queue: string): unknown;
  /**
   * Returns the outcome of a message that was not confirmed. `doing` describes the action for error
   * messages, such as `publish to 'orders'`.
   *
   * @default {"uncertain when it was sent, else failed"}
   */
  outcomeOf?(doing: string, cause: unknown, sent: boolean): PublishOutcome;
}

interface PublishCall<Message> {
  readonly queue: string;
  /** The call's messages in order, including those that have ended. */
  readonly messages: Pending<Message>[];
  /**
   * The call's messages by ordering unit, built at the first failure. `#failLaterMessages` removes
   * the messages that it has visited.
   */
  units?: Map<string | undefined, Pending<Message>[]>;
}

/** A {@linkcode PendingPublish}, plus the fields that only the window uses. */
interface Pending<Message> extends PendingPublish<Message> {
  readonly call: PublishCall<Message>;
  /** The message's position in its call. */
  readonly index: number;
  /** Notifies the message's batch that the message has ended. Set when the batch is sent. */
  onEnd?: () => void;
  ended: boolean;
}

/**
 * Batches the publishes of one transport, and gives each message exactly one outcome. Each queue
 * has its own batches, so a slow queue does not delay the others.
 */
export class PublishWindow<Message> {
  readonly #options: PublishWindowOptions<Message>;
  readonly #batchers: Map<string, Batcher<Pending<Message>>> = new Map();
  readonly #pendingCalls: Set<PublishCall<Message>> = new Set();
  #drainWaiter: PromiseWithResolvers<void> | undefined;

  /** Creates an empty window. */
  constructor(options: PublishWindowOptions<Message>) {
    this.#options = options;
    options.closed.addEventListener("abort", () => {
      for (const call of this.#pendingCalls) this.#cancel(call);
    }, { once: true });
  }

  /**
   * Publishes messages in order. It never rejects.
   *
   * @param messages An `Error` in place of a message becomes that message's failed outcome, and
   *   does not affect the others.
   * @param signal The deadline. When it aborts, messages that were sent become uncertain, and the
   *   others fail and are never sent.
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
    const call: PublishCall<Message> = { queue, messages: [] };
    const cancelCall = (): void => this.#cancel(call);
    let missingOutcomes = messages.length;
    const recordOutcome = (index: number, outcome: PublishOutcome): void => {
      outcomes[index] = outcome;
      missingOutcomes--;
      if (missingOutcomes > 0) return;
      this.#pendingCalls.delete(call);
      signal?.removeEventListener("abort", cancelCall);
      resolve(outcomes);
      if (this.#pendingCalls.size === 0) this.#drainWaiter?.resolve();
    };
    this.#pendingCalls.add(call);
    signal?.addEventListener("abort", cancelCall, { once: true });
    messages.forEach((message, index) => {
      if (message instanceof Error) {
        return recordOutcome(index, { status: "failed", error: message });
      }
      const lane = this.#options.laneOf?.(message) ?? queue;
      const end = (outcome: PublishOutcome, alone = false): void => {
        if (pending.ended) return;
        pending.ended = true;
        this.#batchers.get(lane)?.withdraw(pending);
        pending.onEnd?.();
        recordOutcome(index, outcome);
        if (outcome.status !== "confirmed" && !alone) this.#failLaterMessages(pending, outcome);
      };
      const pending: Pending<Message> = { message, call, index, sent: false, ended: false, end };
      call.messages.push(pending);
      this.#ensureBatcher(lane).add(pending);
    });
    if (signal?.aborted || this.#options.closed.aborted) cancelCall();
    else if (signal) {
      // If this call is a worker republishing a message to its own queue, cancel it when the queue
      // is full, because the original occupies the room that it waits for. See `full_queue_checks.ts`.
      pollIfCopy(signal, promise, () => this.#isBlockedByFullQueue(call) && cancelCall());
    }
    return promise;
  }

  /** Returns true if none of a call's messages has been sent, and its queue is full. */
  #isBlockedByFullQueue({ queue, messages: pending }: PublishCall<Message>): boolean {
    return pending.every(({ sent }) => !sent) && isFullError(this.#options.obstacleOf?.(queue));
  }

  /** Waits until every message has its outcome. */
  async drained(): Promise<void> {
    if (this.#pendingCalls.size > 0) {
      this.#drainWaiter ??= Promise.withResolvers();
      await this.#drainWaiter.promise;
    }
    this.#drainWaiter = undefined;
  }

  #ensureBatcher(lane: string): Batcher<Pending<Message>> {
    let batcher = this.#batchers.get(lane);
    if (batcher === undefined) {
      batcher = new Batcher({
        ...this.#options.limits,
        bytesOf: ({ message }) => this.#options.bytesOf?.(message) ?? 0,
        send: (batch) => this.#sendBatch(lane, batch),
        // Otherwise a client that keeps replying to new queues would accumulate batchers forever.
        onIdle: () => this.#batchers.delete(lane),
      });
      this.#batchers.set(lane, batcher);
    }
    return batcher;
  }

  async #sendBatch(lane: string, batch: readonly Pending<Message>[]): Promise<void> {
    const { promise: allEnded, resolve } = Promise.withResolvers<void>();
    let unendedCount = batch.length;
    const onEnd = (): void => {
      unendedCount--;
      if (unendedCount === 0) resolve();
    };
    for (const pending of batch) pending.onEnd = onEnd;
    let sendError: unknown;
    try {
      await this.#options.send(lane, batch, allEnded);
    } catch (error) {
      sendError = error;
    }
    for (const pending of batch) {
      if (pending.ended || pending.deferred) continue;
      this.#endUnconfirmed(pending, sendError ?? pending.error ?? new Error("no answer"));
    }
  }

  /** Ends all of a call's messages that have no outcome yet. */
  #cancel(call: PublishCall<Message>): void {
    const { closed, obstacleOf } = this.#options;
    const closedCause = closed.aborted ? new Error("the transport is closed") : undefined;
    const causeIfSent = closedCause ?? new Error("no answer in time");
    const causeIfUnsent = obstacleOf?.(call.queue) ?? closedCause ?? unsentTimeoutError();
    // Ending a message normally fails the later ones with the same error. Here each message gets
    // its own cause, so leave `#failLaterMessages` an empty map with nothing to visit.
    call.units = new Map();
    for (const pending of call.messages) {
      if (pending.ended) continue;
      this.#endUnconfirmed(pending, pending.error ?? (pending.sent ? causeIfSent : causeIfUnsent));
    }
  }

  #endUnconfirmed(pending: Pending<Message>, cause: unknown): void {
    const { outcomeOf = defaultOutcome } = this.#options;
    pending.end(outcomeOf(`publish to '${pending.call.queue}'`, cause, pending.sent));
  }

  /** Fails the unsent messages that would overtake a message that was not confirmed. */
  #failLaterMessages(
    { call, message, index }: Pending<Message>,
    { status, error }: Exclude<PublishOutcome, { status: "confirmed" }>,
  ): void {
    const { unitOf } = this.#options;
    const unit = unitOf?.(message);
    // A message that is too large can never be published, so there is nothing to overtake.
    if (unit === undefined || isTooLargeError(error)) return;
    call.units ??= Map.groupBy(call.messages, (pending) => unitOf!(pending.message));
    const members = call.units.get(unit) ?? [];
    // Ending a message re-enters this method. Splice the later ones out, so each is visited once.
    const followers = members.splice(members.findLastIndex((member) => member.index <= index) + 1);
    for (const follower of followers) {
      if (follower.ended || follower.sent) continue;
      // Prefer the message's own error. An uncertain outcome is not inherited by an unsent message.
      if (follower.error !== undefined) this.#endUnconfirmed(follower, follower.error);
      else if (status === "failed") follower.end({ status, error });
      else follower.end(failedOutcome(`publish to '${call.queue}'`, error, OVERTAKING_REASON));
    }
  }
}

/**
 * Returns the cause for a message that timed out while it waited, for example behind a throttled
 * one. The broker never saw it, so an outbox relay must not give up on it.
 */
function unsentTimeoutError(): Error {
  return markRefusal(new Error("its time is over"), "later");
}

function defaultOutcome(action: string, cause: unknown, wasSent: boolean): PublishOutcome {
  return wasSent ? uncertainOutcome(action, cause) : failedOutcome(action, cause);
}

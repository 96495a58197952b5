/**
 * Receives from a Service Bus queue or subscription that has no sessions, over AMQP _links_.
 *
 * The service sends a link one message for each unit of _credit_, and a link gets credit only for
 * the messages that the worker asks for. A _drain_ cancels the unused credit. Each message arrives
 * locked (Contract: A10), and is settled with a _disposition_: complete, abandon or dead-letter. A
 * _release_ requeues it instead, if possible without raising its delivery count.
 *
 * Much of this file works around the Azure SDK and rhea, the AMQP library inside the SDK.
 *
 * @module
 */

import { nextTick } from "node:process";
import { ConnectionError, firstOf, sleep } from "@bq/core/transport";
import { type ReceivedMessage, type Receiver, receiverOptions } from "../client.ts";
import { ANSWER_TIMEOUT_MS, childAbortController } from "../connection.ts";
import { explain, kindOf } from "../errors.ts";
import {
  attachWithoutCredit,
  closeReceiver,
  type CreditLink,
  releaseMessage,
} from "../internals.ts";
import {
  type Disposition,
  type FeedSetup,
  type MessageFeed,
  sendDisposition,
} from "./message_feed.ts";

/**
 * A link's _distance_ is the number of messages that have arrived since its oldest unsettled one.
 * The SDK stalls a link at a distance of 2,048. A new link takes over at this lower limit, so that
 * one slow handler or lost lock cannot block other messages.
 */
const MAX_DISTANCE = 1_024;
const MAX_CREDIT = 512;
/**
 * A release waits this long for a pending drain, and as long again for its own confirmation. Both
 * waits, and the abandon that may follow, must fit into the one second that a forced stop allows.
 */
const RELEASE_TIMEOUT_MS = 400;

/** Receives on one link at a time. A replaced link stays open until its messages are settled. */
export class LinkFeed implements MessageFeed {
  readonly minWaitMs: number = 200;
  readonly ready: Promise<void>;
  readonly #setup: FeedSetup;
  #link: ReceiverLink;
  /** Set while the link is being replaced. Meanwhile, a request only updates `#wantedCount`. */
  #replacing: Promise<void> | undefined;
  /** The number of messages that were requested and have not arrived. */
  #wantedCount = 0;

  constructor(setup: FeedSetup) {
    this.#setup = {
      ...setup,
      arrived: (locked) => {
        this.#wantedCount--;
        setup.arrived(locked);
      },
    };
    this.#link = new ReceiverLink(this.#setup);
    this.ready = this.#link.attached;
  }

  request(count: number): void {
    this.#wantedCount = Math.min(count, MAX_CREDIT);
    if (this.#replacing !== undefined) return;
    if (this.#link.distance < MAX_DISTANCE) return this.#link.credit(this.#wantedCount);
    this.#replacing = this.#replaceLink().catch((error) => this.#setup.feedAbort.abort(error));
  }

  async drain(): Promise<void> {
    await this.#replacing;
    this.#wantedCount = 0;
    await this.#link.drain();
  }

  async #replaceLink(): Promise<void> {
    await this.#link.drain();
    this.#setup.feedAbort.signal.throwIfAborted();
    this.#link.retire();
    this.#link = new ReceiverLink(this.#setup);
    await this.#link.attached;
    this.#replacing = undefined;
    this.#link.credit(this.#wantedCount);
  }
}

/** One AMQP link, with its credit and its unsettled messages. */
class ReceiverLink {
  readonly attached: Promise<void>;
  readonly #setup: FeedSetup;
  readonly #receiver: Receiver;
  /** Closes the link. Aborted when the feed stops, or when a retired link is no longer needed. */
  readonly #lifetime: AbortController;
  /** The positions of the unsettled messages in the order of arrival, oldest first. */
  readonly #unsettled: Set<number> = new Set();
  /** rhea's link. Undefined until it has attached. */
  #link: CreditLink | undefined;
  #arrivalCount = 0;
  /** The credit last set by `credit`, or 0 if none was set since the last drain began. */
  #creditSinceDrain = 0;
  /** The position of the oldest message that will never be settled here; `Infinity` if none. */
  #oldestForgotten = Infinity;
  #isRetired = false;
  #pendingDrain: PromiseWithResolvers<void> | undefined;
  /**
   * The last tick that `#waitForTick` scheduled. `turn` resolves in that tick, and `completes` is
   * true if the tick is for "complete" dispositions, which may share it.
   */
  #lastTick = { completes: true, turn: Promise.resolve() };

  constructor(setup: FeedSetup) {
    this.#setup = setup;
    this.#receiver = setup.connection.client.createReceiver(setup.queue, receiverOptions());
    this.#lifetime = childAbortController(setup.feedAbort.signal);
    const { signal } = this.#lifetime;
    const attach = Promise.withResolvers<void>();
    this.attached = firstOf(attach.promise, signal);
    attachWithoutCredit(this.#receiver, signal, {
      attached: (link) => {
        this.#link = link;
        link.on("receiver_drained", () => this.#onDrainResponse(link));
        setup.accessGranted();
        attach.resolve();
      },
      message: (message) => this.#onMessage(message),
      failed: (cause) => {
        if (signal.aborted) return;
        // Only a refused attach can be fatal. If the link had attached, report a temporary error,
        // because a new link may succeed with a new key.
        const detachMessage = `Cannot receive from '${setup.queue}': ${explain(cause)}`;
        setup.feedAbort.abort(this.#link ? new ConnectionError(detachMessage, { cause }) : cause);
      },
    });
    signal.addEventListener("abort", () => {
      this.#finishDrain();
      void closeReceiver(this.#receiver, signal.reason);
    });
  }

  /** The number of messages that have arrived, counting from the oldest unsettled one. */
  get distance(): number {
    const [oldest = this.#arrivalCount] = this.#unsettled;
    return this.#arrivalCount - Math.min(oldest, this.#oldestForgotten);
  }

  /** Raises the credit to `count`. */
  credit(count: number): void {
    const link = this.#link;
    if (link === undefined) return;
    // After a drain has timed out, the link still shows its old credit, and the late response will
    // clear it. So record the count even if no credit is added, for `#onDrainResponse` to restore.
    if (count <= link.credit) return void (this.#creditSinceDrain ||= count);
    this.#creditSinceDrain = count;
    link.addCredit(count - link.credit);
  }

  /** Cancels the unused credit. If the service does not respond in time, the link stays in use. */
  async drain(): Promise<void> {
    if (!this.#link?.credit || this.#lifetime.signal.aborted) return;
    this.#creditSinceDrain = 0;
    if (this.#pendingDrain === undefined) this.#link.drainCredit();
    this.#pendingDrain ??= Promise.withResolvers();
    const { clock, connection } = this.#setup;
    if (await sleep(clock, ANSWER_TIMEOUT_MS, this.#pendingDrain.promise)) return;
    this.#finishDrain();
    // This reconnects, unless that would lose the locks of unsettled messages.
    connection.suspect(new Error(`no answer within ${ANSWER_TIMEOUT_MS} ms`));
  }

  /** Closes the link as soon as it has no unsettled message. */
  retire(): void {
    this.#isRetired = true;
    if (this.#unsettled.size === 0) this.#lifetime.abort();
  }

  /**
   * A drain can finish before its response arrives, because a message has used the last credit. New
   * credit may be granted in between. On the late response, rhea resets its own count to 0 although
   * the service keeps that new credit, so the credit is added again.
   */
  #onDrainResponse(link: CreditLink): void {
    this.#finishDrain();
    if (this.#creditSinceDrain > 0) link.addCredit(this.#creditSinceDrain);
  }

  #finishDrain(): void {
    if (this.#link !== undefined) this.#link.drain = false;
    this.#pendingDrain?.resolve();
    this.#pendingDrain = undefined;
  }

  #onMessage(message: ReceivedMessage): void {
    if (this.#lifetime.signal.aborted) return;
    const position = this.#arrivalCount++;
    const untrack = (isSettled: boolean): void => {
      this.#unsettled.delete(position);
      if (!isSettled) this.#oldestForgotten = Math.min(this.#oldestForgotten, position);
      if (this.#isRetired) this.retire();
    };
    this.#unsettled.add(position);
    this.#setup.arrived({
      message,
      lockedUntil: message.lockedUntilUtc,
      renew: () => this.#receiver.renewMessageLock(message),
      settle: async (disposition) => {
        let isSettled = false;
        try {
          await this.#settle(message, disposition);
          isSettled = true;
        } finally {
          untrack(isSettled);
        }
      },
      release: async () => {
        const isReleased = await this.#release(message);
        untrack(isReleased);
        if (!isReleased) await this.#abandonAfterRelease(message);
      },
      forget: () => untrack(false),
    });
    if (this.#link?.credit === 0) this.#finishDrain();
  }

  /** Settles on the link or, once that has closed, by lock token on the SDK's management link. */
  async #settle(message: ReceivedMessage, disposition: Disposition): Promise<void> {
    const { signal } = this.#lifetime;
    const send = (route: "link" | "token"): Promise<void> =>
      sendDisposition(this.#setup, this.#receiver, message, disposition, route);
    await this.#waitForTick(disposition);
    if (signal.aborted) return await send("token");
    try {
      await send("link");
    } catch (error) {
      if (!signal.aborted) throw error;
      // The link closed before the response, so try by lock token. If that fails, report the first
      // error: the first try may have worked, so "lock lost" would prove nothing.
      await send("token").catch(() => Promise.reject(error));
    }
  }

  /** Returns true if the service confirms the release in time. Never rejects. */
  async #release(message: ReceivedMessage): Promise<boolean> {
    // Until a pending drain finishes, its credit could bring the released message straight back.
    if (this.#pendingDrain) {
      await sleep(this.#setup.clock, RELEASE_TIMEOUT_MS, this.#pendingDrain.promise);
    }
    await this.#waitForTick("release");
    if (this.#lifetime.signal.aborted) return false;
    const confirmed = releaseMessage(this.#receiver, message).then(() => true, () => false);
    const isAnswered = await sleep(this.#setup.clock, RELEASE_TIMEOUT_MS, confirmed);
    return isAnswered && await confirmed;
  }

  async #abandonAfterRelease(message: ReceivedMessage): Promise<void> {
    try {
      await sendDisposition(this.#setup, this.#receiver, message, "abandon", "token");
    } catch (error) {
      // The lock is already gone if the release worked and only its confirmation was missing.
      if (kindOf(error) !== "lockLost") throw error;
    }
  }

  /**
   * Resolves in the tick in which a disposition may be sent. rhea 3.0 merges the first two
   * dispositions of a tick even if they differ, so an abandon after a complete would delete its
   * message. Therefore consecutive completes share a tick, and anything else gets its own.
   */
  #waitForTick(disposition: Disposition | "release"): Promise<void> {
    const isComplete = disposition === "complete";
    if (!isComplete || !this.#lastTick.completes) {
      const turn = this.#lastTick.turn.then(() =>
        new Promise<void>((resolve) => nextTick(resolve))
      );
      this.#lastTick = { completes: isComplete, turn };
    }
    return this.#lastTick.turn;
  }
}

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
import { ConnectionError, raceAbort, sleep } from "@bq/core/transport";
import { type ReceivedMessage, type Receiver, receiverOptions } from "../client.ts";
import { ANSWER_TIMEOUT_MS, childAbortController } from "../connection.ts";
import { classifyError, describeError } from "../errors.ts";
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
/** Caps a link's credit, and so how far its distance can overshoot `MAX_DISTANCE`. */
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
  #activeLink: ReceiverLink;
  /** Set while the link is being replaced. Meanwhile, a request only updates `#wantedCount`. */
  #replacement: Promise<void> | undefined;
  /** The number of messages that were requested and have not arrived. */
  #wantedCount = 0;

  constructor(setup: FeedSetup) {
    this.#setup = {
      ...setup,
      onMessage: (locked) => {
        this.#wantedCount--;
        setup.onMessage(locked);
      },
    };
    this.#activeLink = new ReceiverLink(this.#setup);
    this.ready = this.#activeLink.attached;
  }

  request(count: number): void {
    this.#wantedCount = Math.min(count, MAX_CREDIT);
    if (this.#replacement !== undefined) return;
    if (this.#activeLink.distance < MAX_DISTANCE) {
      return this.#activeLink.raiseCreditTo(this.#wantedCount);
    }
    this.#replacement = this.#replaceLink().catch((error) => this.#setup.feedAbort.abort(error));
  }

  async drain(): Promise<void> {
    await this.#replacement;
    this.#wantedCount = 0;
    await this.#activeLink.drain();
  }

  async #replaceLink(): Promise<void> {
    await this.#activeLink.drain();
    this.#setup.feedAbort.signal.throwIfAborted();
    this.#activeLink.retire();
    this.#activeLink = new ReceiverLink(this.#setup);
    await this.#activeLink.attached;
    this.#replacement = undefined;
    this.#activeLink.raiseCreditTo(this.#wantedCount);
  }
}

/** One AMQP link, with its credit and its unsettled messages. */
class ReceiverLink {
  readonly attached: Promise<void>;
  readonly #setup: FeedSetup;
  readonly #receiver: Receiver;
  /** Closes the link. Aborted when the feed stops, or when a retired link is no longer needed. */
  readonly #linkAbort: AbortController;
  /** A message's _position_ is its index in the order of arrival. The oldest comes first. */
  readonly #unsettledPositions: Set<number> = new Set();
  /** Undefined until the link has attached. */
  #rheaLink: CreditLink | undefined;
  #arrivalCount = 0;
  /** The count last set by `raiseCreditTo()`, or 0 if none was set since the last drain began. */
  #creditSinceDrain = 0;
  /** The position of the oldest message that will never be settled here; `Infinity` if none. */
  #oldestForgotten = Infinity;
  #isRetired = false;
  #pendingDrain: PromiseWithResolvers<void> | undefined;
  /**
   * The last `process.nextTick` that `#waitForTick` scheduled. `turn` resolves in that tick.
   * `completes` is true if the tick is for "complete" dispositions, which may share it.
   */
  #lastTick = { completes: true, turn: Promise.resolve() };

  constructor(setup: FeedSetup) {
    this.#setup = setup;
    this.#receiver = setup.connection.client.createReceiver(setup.queue, receiverOptions());
    this.#linkAbort = childAbortController(setup.feedAbort.signal);
    const { signal } = this.#linkAbort;
    const attachResult = Promise.withResolvers<void>();
    this.attached = raceAbort(attachResult.promise, signal);
    attachWithoutCredit(this.#receiver, signal, {
      attached: (link) => {
        this.#rheaLink = link;
        link.on("receiver_drained", () => this.#onDrainResponse(link));
        setup.onAccessGranted();
        attachResult.resolve();
      },
      message: (message) => this.#onMessage(message),
      failed: (cause) => {
        if (signal.aborted) return;
        // Only a refused attach can be fatal. If the link had attached, report a temporary error,
        // because a new link may succeed with a new key.
        const message = `Cannot receive from '${setup.queue}': ${describeError(cause)}`;
        setup.feedAbort.abort(this.#rheaLink ? new ConnectionError(message, { cause }) : cause);
      },
    });
    signal.addEventListener("abort", () => {
      this.#finishDrain();
      void closeReceiver(this.#receiver, signal.reason);
    });
  }

  /** The number of arrivals since the oldest unsettled message, including that message. */
  get distance(): number {
    const [oldest = this.#arrivalCount] = this.#unsettledPositions;
    return this.#arrivalCount - Math.min(oldest, this.#oldestForgotten);
  }

  /** Raises the link's credit to `count`. Never lowers it. */
  raiseCreditTo(count: number): void {
    const link = this.#rheaLink;
    if (link === undefined) return;
    // After a drain has timed out, the link still shows its old credit, and the late response will
    // clear it. So record the count even if no credit is added, for `#onDrainResponse` to restore.
    if (count <= link.credit) {
      this.#creditSinceDrain ||= count;
      return;
    }
    this.#creditSinceDrain = count;
    link.addCredit(count - link.credit);
  }

  /** Cancels the unused credit. If the service does not respond in time, the link stays in use. */
  async drain(): Promise<void> {
    if (!this.#rheaLink?.credit || this.#linkAbort.signal.aborted) return;
    this.#creditSinceDrain = 0;
    if (this.#pendingDrain === undefined) this.#rheaLink.drainCredit();
    this.#pendingDrain ??= Promise.withResolvers();
    const { clock, connection } = this.#setup;
    // `sleep` returns true if the promise settles before the time is up.
    if (await sleep(clock, ANSWER_TIMEOUT_MS, this.#pendingDrain.promise)) return;
    this.#finishDrain();
    // The connection may be dead. `reportTimeout` reconnects, unless that would lose message locks.
    connection.reportTimeout(new Error(`no response within ${ANSWER_TIMEOUT_MS} ms`));
  }

  /** Closes the link as soon as it has no unsettled message. */
  retire(): void {
    this.#isRetired = true;
    if (this.#unsettledPositions.size === 0) this.#linkAbort.abort();
  }

  /**
   * Restores the credit after a late drain response. A drain can finish before its response, when a
   * message uses the last credit, and new credit may be granted in between. The late response makes
   * rhea reset its own count to 0 although the service keeps that credit, so it is added again.
   */
  #onDrainResponse(link: CreditLink): void {
    this.#finishDrain();
    if (this.#creditSinceDrain > 0) link.addCredit(this.#creditSinceDrain);
  }

  #finishDrain(): void {
    if (this.#rheaLink !== undefined) this.#rheaLink.drain = false;
    this.#pendingDrain?.resolve();
    this.#pendingDrain = undefined;
  }

  #onMessage(message: ReceivedMessage): void {
    if (this.#linkAbort.signal.aborted) return;
    const position = this.#arrivalCount++;
    const untrack = (isSettled: boolean): void => {
      this.#unsettledPositions.delete(position);
      if (!isSettled) this.#oldestForgotten = Math.min(this.#oldestForgotten, position);
      // If this was a retired link's last unsettled message, `retire` now closes the link.
      if (this.#isRetired) this.retire();
    };
    this.#unsettledPositions.add(position);
    this.#setup.onMessage({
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
        if (!isReleased) await this.#abandonAfterUnconfirmedRelease(message);
      },
      forget: () => untrack(false),
    });
    if (this.#rheaLink?.credit === 0) this.#finishDrain();
  }

  /** Settles on the link or, once that has closed, by lock token on the SDK's management link. */
  async #settle(message: ReceivedMessage, disposition: Disposition): Promise<void> {
    const { signal } = this.#linkAbort;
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
    if (this.#linkAbort.signal.aborted) return false;
    const confirmation = releaseMessage(this.#receiver, message).then(() => true, () => false);
    const isAnswered = await sleep(this.#setup.clock, RELEASE_TIMEOUT_MS, confirmation);
    return isAnswered && await confirmation;
  }

  async #abandonAfterUnconfirmedRelease(message: ReceivedMessage): Promise<void> {
    try {
      await sendDisposition(this.#setup, this.#receiver, message, "abandon", "token");
    } catch (error) {
      // The lock is already gone if the release worked and only its confirmation was missing.
      if (classifyError(error) !== "lockLost") throw error;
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

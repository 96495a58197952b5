/**
 * Receives from an entity without sessions. A link has credit only for what the worker asks for. Contract: A10.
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
 * The SDK stops a link 2,048 messages after its oldest unsettled one. A new link takes over at this
 * distance, so that one slow handler or one lost lock does not stop the others.
 */
const MAX_DISTANCE = 1_024;
const MAX_CREDIT = 512;
/**
 * A release waits this long for an open drain, and again for its own answer. Both waits, and the
 * abandon that may follow, must fit into the one second of a forced stop.
 */
const RELEASE_TIMEOUT_MS = 400;

/** The current link of a subscription, and older links until their messages are settled. */
export class LinkFeed implements MessageFeed {
  readonly minWaitMs: number = 200;
  readonly ready: Promise<void>;
  readonly #setup: FeedSetup;
  #link: ReceiverLink;
  #replacing: Promise<void> | undefined;
  /** Messages that were requested and have not arrived. */
  #wanted = 0;

  constructor(setup: FeedSetup) {
    this.#setup = {
      ...setup,
      arrived: (locked) => {
        this.#wanted--;
        setup.arrived(locked);
      },
    };
    this.#link = new ReceiverLink(this.#setup);
    this.ready = this.#link.attached;
  }

  request(count: number): void {
    this.#wanted = Math.min(count, MAX_CREDIT);
    if (this.#replacing !== undefined) return;
    if (this.#link.distance < MAX_DISTANCE) return this.#link.credit(this.#wanted);
    this.#replacing = this.#replace().catch((error) => this.#setup.feedAbort.abort(error));
  }

  async drain(): Promise<void> {
    await this.#replacing;
    this.#wanted = 0;
    await this.#link.drain();
  }

  async #replace(): Promise<void> {
    await this.#link.drain();
    this.#setup.feedAbort.signal.throwIfAborted();
    this.#link.retire();
    this.#link = new ReceiverLink(this.#setup);
    await this.#link.attached;
    this.#replacing = undefined;
    this.#link.credit(this.#wanted);
  }
}

/** One AMQP link. */
class ReceiverLink {
  readonly attached: Promise<void>;
  readonly #setup: FeedSetup;
  readonly #receiver: Receiver;
  readonly #ending: AbortController;
  /** Arrival numbers of the unsettled messages, oldest first. */
  readonly #unsettled: Set<number> = new Set();
  #link: CreditLink | undefined;
  #arrivals = 0;
  /** The last credit that was given since the last drain. */
  #given = 0;
  /** Arrival number of the oldest message that stays unsettled forever. */
  #forgotten = Infinity;
  #retired = false;
  #draining: PromiseWithResolvers<void> | undefined;
  /** The last dispositions in the order of sending; see {@linkcode ReceiverLink.#turn}. */
  #last = { completes: true, turn: Promise.resolve() };

  constructor(setup: FeedSetup) {
    this.#setup = setup;
    this.#receiver = setup.connection.client.createReceiver(setup.queue, receiverOptions());
    this.#ending = childAbortController(setup.feedAbort.signal);
    const { signal } = this.#ending;
    const attach = Promise.withResolvers<void>();
    this.attached = firstOf(attach.promise, signal);
    attachWithoutCredit(this.#receiver, signal, {
      attached: (link) => {
        this.#link = link;
        link.on("receiver_drained", () => this.#drainAnswered(link));
        setup.accessGranted();
        attach.resolve();
      },
      message: (message) => this.#arrived(message),
      failed: (cause) => {
        if (signal.aborted) return;
        // Only a refused attach is fatal. After a detach, a new link can succeed with a new key.
        const detached = `Cannot receive from '${setup.queue}': ${explain(cause)}`;
        setup.feedAbort.abort(this.#link ? new ConnectionError(detached, { cause }) : cause);
      },
    });
    signal.addEventListener("abort", () => {
      this.#drained();
      void closeReceiver(this.#receiver, signal.reason);
    });
  }

  /** Number of messages since the oldest unsettled one. */
  get distance(): number {
    const [oldest = this.#arrivals] = this.#unsettled;
    return this.#arrivals - Math.min(oldest, this.#forgotten);
  }

  /** Raises the credit to `count`. */
  credit(count: number): void {
    const link = this.#link;
    if (link === undefined) return;
    // After an overdue drain the link still shows its credit, which the late answer removes.
    if (count <= link.credit) return void (this.#given ||= count);
    this.#given = count;
    link.addCredit(count - link.credit);
  }

  /** Takes the credit back. When the answer is overdue, the link stays in use. */
  async drain(): Promise<void> {
    if (!this.#link?.credit || this.#ending.signal.aborted) return;
    this.#given = 0;
    if (this.#draining === undefined) this.#link.drainCredit();
    this.#draining ??= Promise.withResolvers();
    const { clock, connection } = this.#setup;
    if (await sleep(clock, ANSWER_TIMEOUT_MS, this.#draining.promise)) return;
    this.#drained();
    connection.suspect(new Error(`no answer within ${ANSWER_TIMEOUT_MS} ms`));
  }

  /** Closes the link as soon as it has no unsettled message. */
  retire(): void {
    this.#retired = true;
    if (this.#unsettled.size === 0) this.#ending.abort();
  }

  /**
   * A message that takes the last credit ends a drain before its answer. At that late answer rhea sets
   * the credit to 0, although the service keeps the credit that was given meanwhile.
   */
  #drainAnswered(link: CreditLink): void {
    this.#drained();
    if (this.#given > 0) link.addCredit(this.#given);
  }

  #drained(): void {
    if (this.#link !== undefined) this.#link.drain = false;
    this.#draining?.resolve();
    this.#draining = undefined;
  }

  #arrived(message: ReceivedMessage): void {
    if (this.#ending.signal.aborted) return;
    const number = this.#arrivals++;
    const end = (settled: boolean): void => {
      this.#unsettled.delete(number);
      if (!settled) this.#forgotten = Math.min(this.#forgotten, number);
      if (this.#retired) this.retire();
    };
    this.#unsettled.add(number);
    this.#setup.arrived({
      message,
      lockedUntil: message.lockedUntilUtc,
      renew: () => this.#receiver.renewMessageLock(message),
      settle: async (disposition) => {
        let settled = false;
        try {
          await this.#settle(message, disposition);
          settled = true;
        } finally {
          end(settled);
        }
      },
      release: async () => {
        const isReleased = await this.#release(message);
        end(isReleased);
        if (!isReleased) await this.#abandonAfterRelease(message);
      },
      forget: () => end(false),
    });
    if (this.#link?.credit === 0) this.#drained();
  }

  /** Settles on the link, or by the lock token once the link has ended. */
  async #settle(message: ReceivedMessage, disposition: Disposition): Promise<void> {
    const { signal } = this.#ending;
    const send = (by: "link" | "token"): Promise<void> =>
      sendDisposition(this.#setup, this.#receiver, message, disposition, by);
    await this.#turn(disposition);
    if (signal.aborted) return await send("token");
    try {
      await send("link");
    } catch (error) {
      if (!signal.aborted) throw error;
      // The link ended before its answer. The first try may have worked, so a lost lock proves nothing.
      await send("token").catch(() => Promise.reject(error));
    }
  }

  /** Returns true when the service confirms the release in time. It never rejects. */
  async #release(message: ReceivedMessage): Promise<boolean> {
    // Until a drain is answered, its credit could bring the released message back to this link.
    if (this.#draining) await sleep(this.#setup.clock, RELEASE_TIMEOUT_MS, this.#draining.promise);
    await this.#turn("release");
    if (this.#ending.signal.aborted) return false;
    const confirmed = releaseMessage(this.#receiver, message).then(() => true, () => false);
    const isAnswered = await sleep(this.#setup.clock, RELEASE_TIMEOUT_MS, confirmed);
    return isAnswered && await confirmed;
  }

  async #abandonAfterRelease(message: ReceivedMessage): Promise<void> {
    try {
      await sendDisposition(this.#setup, this.#receiver, message, "abandon", "token");
    } catch (error) {
      // A release that worked without an answer has ended the lock.
      if (kindOf(error) !== "lockLost") throw error;
    }
  }

  /**
   * Resolves when a disposition may be sent. rhea 3.0 merges the first two dispositions of a tick even
   * when they differ: an abandon after a complete would delete its message. So only completes share a tick.
   */
  #turn(disposition: Disposition | "release"): Promise<void> {
    const completes = disposition === "complete";
    if (!completes || !this.#last.completes) {
      const turn = this.#last.turn.then(() => new Promise<void>((resolve) => nextTick(resolve)));
      this.#last = { completes, turn };
    }
    return this.#last.turn;
  }
}

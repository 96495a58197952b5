/**
 * Reads the messages of one locked Service Bus session, one at a time, for `sessions.ts`.
 *
 * Each read gives the session's AMQP link one _credit_, which lets the service send one message. If
 * none arrives, a _drain_ cancels the credit. The SDK's own receive is not used, because it closes
 * the link, and so releases the session, if a drain takes more than 200 ms.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { ReceivedMessage, SessionReceiver } from "../client.ts";
import { ANSWER_TIMEOUT_MS } from "../connection.ts";
import { type CreditLink, listenToSession } from "../internals.ts";

/** Reads from one session. Only one call of `next` may be pending at a time. */
export class SessionReader {
  readonly #receiver: SessionReceiver;
  readonly #link: CreditLink;
  readonly #clock: Clock;
  /** Resolves the pending read, if there is one. No argument means that there is no message. */
  #resolveRead: ((message?: ReceivedMessage) => void) | undefined;
  #isEnded = false;

  constructor(receiver: SessionReceiver, clock: Clock) {
    this.#receiver = receiver;
    this.#clock = clock;
    this.#link = listenToSession(receiver, (message) => this.#resolveRead?.(message));
    this.#link.on("receiver_drained", () => {
      // While `drain` is set, the response is for the current read: the session has no message.
      if (this.#link.drain) this.#resolveRead?.();
      // Otherwise the response is late, as when the previous read got its message while draining.
      // rhea, the SDK's AMQP library, has just reset its credit count, so add this read's again.
      else if (this.#resolveRead !== undefined) this.#link.addCredit(1);
    });
  }

  /** True after `end`, or once the session's link has closed. */
  get ended(): boolean {
    return this.#isEnded || this.#receiver.isClosed;
  }

  /**
   * Returns the next message, or undefined if the session has none. After `waitMs` it drains the
   * link and waits for the response, so that a message already in flight is still returned.
   */
  async next(waitMs: number): Promise<ReceivedMessage | undefined> {
    if (this.ended) return undefined;
    const { promise: nextMessage, resolve } = Promise.withResolvers<ReceivedMessage | undefined>();
    this.#resolveRead = resolve;
    this.#link.addCredit(1);
    // `sleep` returns false if the time runs out before the promise resolves.
    if (!await sleep(this.#clock, waitMs, nextMessage) && !this.ended) {
      this.#link.drainCredit();
      await sleep(this.#clock, ANSWER_TIMEOUT_MS, nextMessage);
      this.#link.drain = false;
    }
    this.#resolveRead = undefined;
    // Without a message or a drain response, the read is still pending. Resolve it as empty.
    resolve(undefined);
    return await nextMessage;
  }

  /** Stops reading. A pending `next` returns undefined. */
  end(): void {
    this.#isEnded = true;
    this.#resolveRead?.();
  }
}

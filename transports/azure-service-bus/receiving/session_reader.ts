/**
 * Reads the messages of one locked session, one at a time. The SDK's own receive closes the link, and so
 * releases the session, when the answer to a drain takes more than 200 ms.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { ReceivedMessage, SessionReceiver } from "../client.ts";
import { ANSWER_TIMEOUT_MS } from "../connection.ts";
import { type CreditLink, sessionLink } from "../internals.ts";

/** Gives the link of a session one credit for each message. */
export class SessionReader {
  readonly #receiver: SessionReceiver;
  readonly #link: CreditLink;
  readonly #clock: Clock;
  #answer: ((message?: ReceivedMessage) => void) | undefined;
  #ended = false;

  constructor(receiver: SessionReceiver, clock: Clock) {
    this.#receiver = receiver;
    this.#clock = clock;
    this.#link = sessionLink(receiver, (message) => this.#answer?.(message));
    this.#link.on("receiver_drained", () => {
      if (this.#link.drain) this.#answer?.();
      // This answers the drain that the last message crossed. rhea has just forgotten the new credit.
      else if (this.#answer !== undefined) this.#link.addCredit(1);
    });
  }

  /** True when the session is released or its link is closed. */
  get ended(): boolean {
    return this.#ended || this.#receiver.isClosed;
  }

  /**
   * Returns the next message, or undefined when the session has none. After `waitMs` it drains the link,
   * and a message that is on its way still counts, however long the round trip is.
   */
  async next(waitMs: number): Promise<ReceivedMessage | undefined> {
    if (this.ended) return undefined;
    const { promise, resolve } = Promise.withResolvers<ReceivedMessage | undefined>();
    this.#answer = resolve;
    this.#link.addCredit(1);
    if (!await sleep(this.#clock, waitMs, promise) && !this.ended) {
      this.#link.drainCredit();
      await sleep(this.#clock, ANSWER_TIMEOUT_MS, promise);
      this.#link.drain = false;
    }
    this.#answer = undefined;
    resolve(undefined);
    return await promise;
  }

  /** Ends a wait for a message. */
  end(): void {
    this.#ended = true;
    this.#answer?.();
  }
}

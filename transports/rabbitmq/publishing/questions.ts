/**
 * Counts a queue's messages with a timeout. RabbitMQ takes a minute to report that a classic
 * queue's node is down, and other publishes would wait behind that request.
 *
 * @module
 */

import { type Clock, withTimeout } from "@bq/core/transport";
import { queueDownError } from "../errors.ts";

/** A queue that does not reply within this time counts as down. */
const REPLY_TIMEOUT_MS = 5_000;

/** Keeps at most one request pending per queue. Callers share the request and its timeout. */
export class TimedCounter {
  readonly #requestCount: (queue: string) => Promise<number>;
  readonly #clock: Clock;
  readonly #pendingByQueue: Map<string, Promise<number>> = new Map();

  constructor(requestCount: (queue: string) => Promise<number>, clock: Clock) {
    this.#requestCount = requestCount;
    this.#clock = clock;
  }

  /** Counts ready messages. After a timeout, calls reject immediately until the broker replies. */
  count(queue: string): Promise<number> {
    let result = this.#pendingByQueue.get(queue);
    if (result === undefined) {
      const reply = this.#requestCount(queue).finally(() => this.#pendingByQueue.delete(queue));
      const onTimeout = (): Error =>
        queueDownError(`it did not respond within ${REPLY_TIMEOUT_MS} ms`);
      result = withTimeout(REPLY_TIMEOUT_MS, this.#clock, undefined, () => reply, onTimeout);
      this.#pendingByQueue.set(queue, result);
    }
    return result;
  }
}

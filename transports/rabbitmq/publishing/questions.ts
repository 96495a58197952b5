/**
 * Counts a queue's messages with a timeout. RabbitMQ takes a minute to report that a classic
 * queue's node is down, and other publishes would wait behind that request.
 *
 * @module
 */

import { type Clock, withTimeout } from "@bq/core/transport";
import { queueDownError } from "../errors.ts";

/** A queue that does not reply within this time counts as down. */
const ANSWER_TIMEOUT_MS = 5_000;

/** Keeps at most one request pending per queue. Callers share the request and its timeout. */
export class Questions {
  readonly #count: (queue: string) => Promise<number>;
  readonly #clock: Clock;
  readonly #pending: Map<string, Promise<number>> = new Map();

  /** @param count Requests the number of ready messages from the broker. */
  constructor(count: (queue: string) => Promise<number>, clock: Clock) {
    this.#count = count;
    this.#clock = clock;
  }

  /** Counts ready messages. After a timeout, calls reject immediately until the broker replies. */
  count(queue: string): Promise<number> {
    let result = this.#pending.get(queue);
    if (result === undefined) {
      const answer = this.#count(queue).finally(() => this.#pending.delete(queue));
      const onTimeout = (): Error =>
        queueDownError(`it gave no answer within ${ANSWER_TIMEOUT_MS} ms`);
      result = withTimeout(ANSWER_TIMEOUT_MS, this.#clock, undefined, () => answer, onTimeout);
      this.#pending.set(queue, result);
    }
    return result;
  }
}

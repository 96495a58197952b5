/**
 * Asks about a RabbitMQ queue with a time limit. The broker takes a minute to say that the node of a classic queue is
 * down, and other messages wait behind the question.
 *
 * @module
 */

import { type Clock, withTimeout } from "@bq/core/transport";
import { queueDownError } from "../errors.ts";

/** Time after which a queue without an answer counts as down, in milliseconds. */
const ANSWER_TIMEOUT_MS = 5_000;

/** One open question for each queue. Callers share it, and its time limit. */
export class Questions {
  readonly #count: (queue: string) => Promise<number>;
  readonly #clock: Clock;
  readonly #open: Map<string, Promise<number>> = new Map();

  /** @param count Asks the broker for the number of ready messages. */
  constructor(count: (queue: string) => Promise<number>, clock: Clock) {
    this.#count = count;
    this.#clock = clock;
  }

  /** Counts a queue. After the time limit it rejects at once, until the broker has answered. */
  count(queue: string): Promise<number> {
    let limited = this.#open.get(queue);
    if (limited === undefined) {
      const answer = this.#count(queue).finally(() => this.#open.delete(queue));
      const late = (): Error => queueDownError(`it gave no answer within ${ANSWER_TIMEOUT_MS} ms`);
      limited = withTimeout(ANSWER_TIMEOUT_MS, this.#clock, undefined, () => answer, late);
      this.#open.set(queue, limited);
    }
    return limited;
  }
}

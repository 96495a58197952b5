/**
 * Puts a message that has only waited back as a copy, before the RedrivePolicy of SQS would move it.
 *
 * @module
 */

import {
  type Delivery,
  markOfCopy,
  messageOf,
  Once,
  type PromiseException,
  SUSPECT_MARK,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { MAX_ATTRIBUTES, type SqsOutgoing } from "../message.ts";
import { MAX_DELAY_MS } from "../policy.ts";
import type { Publisher } from "../publisher.ts";

/** Writes the copies of one transport. A copy has a new receive count and loses its place, so a FIFO queue gets none. */
export class Copies {
  readonly #connection: BrokerConnection;
  readonly #publisher: Publisher;
  readonly #warned: Once = new Once();

  constructor(connection: BrokerConnection, publisher: Publisher) {
    this.#connection = connection;
    this.#publisher = publisher;
  }

  /**
   * Writes a copy of a message that is near its limit, or is a copy itself. It never rejects. Contract: S26.
   *
   * @param deferMs The wait of a message that was deferred; SQS takes at most 15 minutes.
   * @returns True when the copy is confirmed, so that the original must be deleted.
   */
  async replace(
    from: Delivery,
    origin: Omit<SqsOutgoing, "outgoing">,
    signal: AbortSignal,
    deferMs?: number,
    maxAttempts?: number,
  ): Promise<boolean> {
    const mark = markOfCopy(from, deferMs !== undefined, maxAttempts);
    if (mark === undefined) return false;
    const names = Object.keys(origin.native?.MessageAttributes ?? {});
    const hasRoom = names.length < MAX_ATTRIBUTES || names.includes(SUSPECT_MARK);
    if (!hasRoom) {
      this.#warnOnce(
        "promiseLimited",
        `a message of '${from.queue}' has ${MAX_ATTRIBUTES} attributes, so its copy cannot count ` +
          "crashes: if it crashes its worker and is deferred, it is redelivered without a limit; " +
          "send fewer headers",
        from.queue,
        "sqsAttributes",
      );
    }
    const outgoing = {
      body: from.body,
      // A verbatim message takes its headers from the delivery alone.
      from: hasRoom ? { ...from, headers: { ...from.headers, [SUSPECT_MARK]: `${mark}` } } : from,
      verbatim: true,
      delayMs: Math.min(deferMs ?? 0, MAX_DELAY_MS),
    } as const;
    try {
      const [outcome] = await this.#publisher.publish(
        from.queue,
        [{ ...origin, outgoing }],
        signal,
      );
      if (outcome!.status === "confirmed") return true;
      throw outcome!.error;
    } catch (error) {
      this.#warnOnce(
        "returnRefused",
        `a message of '${from.queue}' is near its maxReceiveCount without having failed, and ` +
          `cannot be copied, so SQS may move it to the dead-letter queue: ${messageOf(error)}`,
        from.queue,
      );
      return false;
    }
  }

  /** Warns when a message of a FIFO queue, which takes no copy, goes back for its last receive. */
  warnOfLastReceive({ queue, deliveriesLeft }: Delivery): void {
    if (deliveriesLeft !== 1) return;
    this.#warnOnce(
      "promiseLimited",
      `a message of '${queue}' is requeued with one receive left, because a FIFO queue cannot ` +
        "take a copy; if it is then received with a message that crashes the worker, SQS moves " +
        "both to the dead-letter queue",
      queue,
      "sqsFifoReceives",
    );
  }

  #warnOnce(
    code: "promiseLimited" | "returnRefused",
    message: string,
    queue: string,
    exception?: PromiseException,
  ): void {
    if (!this.#warned.first(`${code} ${queue}`)) return;
    this.#connection.context.emit({
      type: "warning",
      code,
      message,
      ...(exception && { exception }),
    });
  }
}

/**
 * Keeps messages that have not failed out of the dead-letter queue. SQS counts every receive, even
 * if the message is only requeued, and moves the message once the count exceeds the queue's
 * `maxReceiveCount`. So near that limit, `SqsSource` and the Lambda handler publish a _copy_, whose
 * count starts from scratch, and then have the original deleted.
 *
 * Resetting the count could hide a message that keeps crashing its worker. So the copy carries a
 * crash count, its _mark_, in the attribute `SUSPECT_MARK`.
 *
 * If another tool redrives a copy without removing that attribute, the message can remain a
 * suspect, which the worker runs separately.
 *
 * Without a companion, a message that is deferred often can run early: its first copy waits at most
 * `retry.maxLocalDelayMs`, and later copies wait at most 15 minutes. If sending a copy outlasts the
 * visibility timeout, the message can run twice.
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
  withTimeout,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { MAX_ATTRIBUTES, type SqsOutgoing } from "../message.ts";
import { MAX_DELAY_MS } from "../policy.ts";
import type { Publisher } from "../publisher.ts";

/** Publishes copies. A copy loses the original's position, so callers skip FIFO queues. */
export class Copies {
  readonly #connection: BrokerConnection;
  readonly #publisher: Publisher;
  readonly #warnings: Once = new Once();

  constructor(connection: BrokerConnection, publisher: Publisher) {
    this.#connection = connection;
    this.#publisher = publisher;
  }

  /**
   * Publishes a copy of a message, if `markOfCopy` decides that it needs one: the message is near
   * its `maxReceiveCount`, or is itself a copy. It gives up when the delivery's lease ends, and
   * never rejects. Contract: S26.
   *
   * @param deferMs The requested delay, if the message was deferred. SQS allows at most 15 minutes.
   * @param maxAttempts Up to this many receives may be retries, so they do not imply a crash.
   * @returns True if the copy is confirmed. The caller must then delete the original.
   */
  async publishCopy(
    delivery: Delivery,
    origin: Omit<SqsOutgoing, "outgoing">,
    signal: AbortSignal,
    deferMs?: number,
    maxAttempts?: number,
  ): Promise<boolean> {
    const crashCount = markOfCopy(delivery, deferMs !== undefined, maxAttempts);
    if (crashCount === undefined) return false;
    // Once the lease has ended, the original cannot be deleted, so a copy would be a duplicate.
    const { clock } = this.#connection.context;
    const leaseLeftMs = (delivery.leaseUntilMs ?? Infinity) - clock.now();
    if (leaseLeftMs <= 0) return false;
    const attributeNames = Object.keys(origin.native?.MessageAttributes ?? {});
    const hasRoomForMark = attributeNames.length < MAX_ATTRIBUTES ||
      attributeNames.includes(SUSPECT_MARK);
    if (!hasRoomForMark) {
      this.#warnOnce(
        "promiseLimited",
        `a message in '${delivery.queue}' is being replaced with a fresh copy to reset its ` +
          "receive count. The copy cannot record how often the message has crashed a worker, " +
          `because the message already has the maximum of ${MAX_ATTRIBUTES} attributes. A ` +
          "message that crashes its worker and is also deferred is then redelivered forever. " +
          "Send fewer headers to leave room for the crash count",
        delivery.queue,
        "sqsAttributes",
      );
    }
    const outgoing = {
      body: delivery.body,
      // A `verbatim` (unchanged) message takes its headers only from `from`, so add the mark there.
      from: hasRoomForMark
        ? { ...delivery, headers: { ...delivery.headers, [SUSPECT_MARK]: `${crashCount}` } }
        : delivery,
      verbatim: true,
      delayMs: Math.min(deferMs ?? 0, MAX_DELAY_MS),
    } as const;
    try {
      const [outcome] = await withTimeout(
        leaseLeftMs,
        clock,
        signal,
        (deadline) => this.#publisher.publish(delivery.queue, [{ ...origin, outgoing }], deadline),
      );
      if (outcome!.status === "confirmed") return true;
      throw outcome!.error;
    } catch (error) {
      this.#warnOnce(
        "returnRefused",
        `a message in '${delivery.queue}' has not failed but is close to maxReceiveCount, ` +
          "and every requeue costs a receive. The worker could not replace the message with " +
          "a fresh copy to reset its receive count, so SQS may move the message to the " +
          `dead-letter queue. Cause: ${messageOf(error)}`,
        delivery.queue,
      );
      return false;
    }
  }

  /** Warns if a FIFO message, which cannot be copied, is requeued with only one receive left. */
  warnOfLastReceive({ queue, deliveriesLeft }: Delivery): void {
    if (deliveriesLeft !== 1) return;
    this.#warnOnce(
      "promiseLimited",
      `a message in '${queue}' is being requeued with only one receive left. On a FIFO queue, ` +
        "the worker cannot reset the receive count with a fresh copy. If this message is next " +
        "received together with a message that crashes the worker, SQS moves both to the " +
        "dead-letter queue. Raise the queue's maxReceiveCount",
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
    if (!this.#warnings.first(`${code} ${queue}`)) return;
    this.#connection.context.emit({
      type: "warning",
      code,
      message,
      ...(exception && { exception }),
    });
  }
}

/**
 * Keeps _waiting_ messages of a Lambda event out of the dead-letter queue. These go back to the
 * queue without having failed, as under a rate limit, but SQS still counts each receive. So near
 * the queue's `maxReceiveCount`, such a message is replaced with a copy that has a new count. A
 * FIFO queue only gets a warning, because a copy would break the order.
 *
 * @module
 */

import { toHex, type TransportContext } from "@bq/core/transport";
import { readAttributes } from "../publishing/queues.ts";
import { parseMaxReceiveCount } from "../receiving/queue_settings.ts";
import { isFifo } from "../publishing/fifo.ts";
import { toDelivery } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { TransportParts } from "../subscription.ts";
import { parseQueueArn, type SqsRecord, toNativeMessage } from "./event.ts";

const MAX_RECEIVE_COUNT_CACHE_MS = 300_000;

/**
 * A message of a Lambda event that is requeued without having failed, and the delay before its next
 * delivery.
 *
 * @internal Exported for the packages of this library.
 */
export interface WaitingRecord {
  /** The message, as it appears in the event. */
  readonly record: SqsRecord;
  /** The delay of the copy, in milliseconds. */
  readonly delayMs: number;
}

/** Implements the transport's `copyWaiting`. */
export class WaitingRecords {
  readonly #options: ResolvedOptions;
  /** Each queue's `maxReceiveCount`, if it has one, and the `Clock.elapsed` time it was read. */
  readonly #receiveLimitByArn: Map<string, { count: number | undefined; atMs: number }> = new Map();

  constructor(options: ResolvedOptions) {
    this.#options = options;
  }

  /** Copies those messages of one queue that need it. Returns true for each confirmed copy. */
  async copy(
    { connection, copies }: TransportParts,
    messages: readonly WaitingRecord[],
    signal: AbortSignal = connection.closing,
  ): Promise<boolean[]> {
    const arn = messages[0]?.record.eventSourceARN;
    if (arn === undefined) return [];
    const { queue, account } = parseQueueArn(arn);
    const fifo = isFifo(queue, this.#options);
    const nowMs = connection.context.clock.elapsed();
    const cached = this.#receiveLimitByArn.get(arn);
    if (cached === undefined || nowMs - cached.atMs > MAX_RECEIVE_COUNT_CACHE_MS) {
      const [policy] = await readAttributes(
        connection,
        "inspect",
        queue,
        ["RedrivePolicy"],
        account,
      );
      const count = parseMaxReceiveCount(policy);
      this.#receiveLimitByArn.set(arn, { count, atMs: nowMs });
      // Warn only on the first read, and not each time that the cache is refreshed.
      if (fifo && count !== undefined && cached === undefined) {
        const message =
          `messages from '${queue}' have not failed but have to wait (for example, for a rate ` +
          "limit). To requeue them, the function leaves them on the queue. " +
          `After ${count} receives, SQS moves such messages to the dead-letter queue. On a ` +
          "FIFO queue, keep maxReceiveCount high to leave room for these extra receives";
        connection.context.emit({
          type: "warning",
          code: "promiseLimited",
          exception: "sqsFifoReceives",
          message,
        });
      }
    }
    const { count } = this.#receiveLimitByArn.get(arn)!;
    return await Promise.all(messages.map(async ({ record, delayMs }) => {
      const native = toNativeMessage(record);
      // `Infinity` is the end of the lease (visibility timeout), which is not tracked on Lambda.
      const delivery = toDelivery(queue, native, Infinity, count);
      // Lambda detects loops by counting invocations in the trace header. By default, a copy would
      // get this invocation's header, whose count is one higher. So it keeps the original's header.
      const traceHeader = record.attributes?.AWSTraceHeader || newTraceHeader(connection.context);
      const origin = { native, account, traceHeader };
      return !fifo && await copies.publishCopy(delivery, origin, signal, delayMs);
    }));
  }
}

/** Returns an X-Ray header for a new trace: the Unix time in seconds and 96 random bits, in hex. */
function newTraceHeader(context: TransportContext): string {
  const secondsHex = Math.floor(context.clock.now() / 1_000).toString(16).padStart(8, "0");
  const randomHex = toHex(context.bytes(12));
  return `Root=1-${secondsHex}-${randomHex}`;
}

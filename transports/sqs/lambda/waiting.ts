/**
 * Keeps the messages that a function has not run out of the dead-letter queue.
 *
 * @module
 */

import { toHex, type TransportContext } from "@bq/core/transport";
import { maxReceiveCountOf, readAttributes } from "../receiving/queue_settings.ts";
import { isFifo } from "../publishing/fifo.ts";
import { toDelivery } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { TransportParts } from "../subscription.ts";
import { nativeOf, queueOf, type SqsRecord } from "./event.ts";

/** The time for which the limit of a queue is remembered, in milliseconds. */
const REMEMBERED_MS = 300_000;

/**
 * A message of a Lambda event that is requeued without having failed, and the delay before its next
 * delivery.
 *
 * @internal Exported for the packages of this library.
 */
export interface WaitingRecord {
  /** The message. */
  readonly record: SqsRecord;
  /** The wait, in milliseconds. */
  readonly delayMs: number;
}

/** Copies the waiting messages of Lambda events that are near their limit. */
export class WaitingRecords {
  readonly #options: ResolvedOptions;
  /** The `maxReceiveCount` of each ARN, and the time of its reading by `Clock.elapsed`. */
  readonly #limits: Map<string, { count: number | undefined; atMs: number }> = new Map();

  constructor(options: ResolvedOptions) {
    this.#options = options;
  }

  /** Answers true for each message of one queue whose copy is confirmed. */
  async copy(
    { connection, copies }: TransportParts,
    messages: readonly WaitingRecord[],
    signal: AbortSignal = connection.closing,
  ): Promise<boolean[]> {
    const arn = messages[0]?.record.eventSourceARN;
    if (arn === undefined) return [];
    const { queue, account } = queueOf(arn);
    const fifo = isFifo(queue, this.#options);
    const nowMs = connection.context.clock.elapsed();
    const known = this.#limits.get(arn);
    if (known === undefined || nowMs - known.atMs > REMEMBERED_MS) {
      const [policy] = await readAttributes(
        connection,
        "inspect",
        queue,
        ["RedrivePolicy"],
        account,
      );
      const count = maxReceiveCountOf(policy);
      this.#limits.set(arn, { count, atMs: nowMs });
      if (fifo && count !== undefined && known === undefined) {
        const message =
          `messages of '${queue}' are reported to Lambda as failures although no handler ran, ` +
          `and SQS moves them to the dead-letter queue after ${count} receives; keep the ` +
          "maxReceiveCount of a FIFO queue high";
        connection.context.emit({
          type: "warning",
          code: "promiseLimited",
          exception: "sqsFifoReceives",
          message,
        });
      }
    }
    const { count } = this.#limits.get(arn)!;
    return await Promise.all(messages.map(async ({ record, delayMs }) => {
      const native = nativeOf(record);
      const delivery = toDelivery(queue, native, Infinity, count);
      // Lambda's loop detection counts invocations in the trace header. A copy is not a new call, so it gets
      // the header of its original, and not the header of this invocation, whose count is one higher.
      const traceHeader = record.attributes?.AWSTraceHeader || newTraceHeader(connection.context);
      const origin = { native, account, traceHeader };
      return !fifo && await copies.replace(delivery, origin, signal, delayMs);
    }));
  }
}

/** Returns the X-Ray header of a new trace: the time in seconds and 96 random bits, both in hexadecimal. */
function newTraceHeader(context: TransportContext): string {
  const time = Math.floor(context.clock.now() / 1_000).toString(16).padStart(8, "0");
  const id = toHex(context.bytes(12));
  return `Root=1-${time}-${id}`;
}

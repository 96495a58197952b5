/**
 * Validates and encodes the _parts_ of a job, the jobs that it waits for, and builds what each one
 * stores: its record, and a _timer_, a stored message that workers send to the broker when it is
 * due. Publishers and workers create parts in the same way.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { activeContext } from "../../internal/util/trace_context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { queueOf } from "../../runtime/api/message.ts";
import type { PublishOptions } from "../../runtime/api/publish_options.ts";
import { rethrowWithIndex } from "../../runtime/publish/publish_errors.ts";
import {
  buildTimer,
  buildWaitingRecord,
  computeDueTime,
  type Message,
  type PreparedMessage,
} from "./new_job.ts";
import { resultLimitOfParts } from "./output_fields.ts";
import type { Records, Write } from "./record_store.ts";
import type { JobPart } from "./types.ts";

/** Parts are encoded this many at a time, so that an oversized list is refused early. */
const PREPARE_BATCH_SIZE = 100;

export interface PartOrigin extends Pick<PublishOptions, "signal" | "timeoutMs" | "traceId"> {
  readonly urn: string;
  readonly queue: string;
}

/** A prepared message, and the OpenTelemetry context of its publish. */
type CapturedMessage = PreparedMessage & { readonly trace: ReturnType<typeof activeContext> };

export class PartBuilder {
  readonly #client: ClientInternals;
  readonly #records: Records;

  constructor(client: ClientInternals, records: Records) {
    this.#client = client;
    this.#records = records;
  }

  /** Runs the steps of a publish, but captures the encoded message instead of sending it. */
  async prepare(
    message: Message,
    data: unknown,
    options: PublishOptions,
  ): Promise<CapturedMessage> {
    let prepared: CapturedMessage | undefined;
    const capture = (encoded: PreparedMessage): Promise<void> => {
      prepared = { ...encoded, trace: activeContext() };
      return Promise.resolve();
    };
    capture.allowsLoneSurrogate = true;
    await this.#client.publishInto(capture, message, data, options);
    if (prepared !== undefined) return prepared;
    throw new BabelQueueError(
      "publish_failed",
      "Cannot publish a job: a plugin skipped the publish",
    );
  }

  /**
   * Prepares all parts before any write, so that nothing is stored if a part is invalid.
   *
   * @param onPrepared Sees each part in order, and may throw to stop the work.
   */
  async prepareParts(
    parts: readonly JobPart[],
    ids: readonly string[],
    origin: PartOrigin,
    onPrepared?: (part: PreparedMessage) => void,
  ): Promise<PreparedMessage[]> {
    const { urn: _urn, queue: _queue, ...inherited } = origin;
    const prepareOne = (index: number): Promise<PreparedMessage> => {
      const { message, data, ...own } = parts[index]!;
      const traceId = own.traceId ?? inherited.traceId;
      const queue = own.queue ?? queueOf(message) ?? this.#inheritedQueue(message, origin);
      const options = {
        ...inherited,
        ...own,
        queue,
        traceId,
        messageId: ids[index],
      } as PublishOptions;
      return this.prepare(message as Message, data, options).catch(
        rethrowWithIndex(index, "after"),
      );
    };
    const prepared: PreparedMessage[] = [];
    while (prepared.length < parts.length) {
      const length = Math.min(PREPARE_BATCH_SIZE, parts.length - prepared.length);
      const batch = Array.from({ length }, (_, offset) => prepareOne(prepared.length + offset));
      for (const result of await Promise.allSettled(batch)) {
        if (result.status === "rejected") throw result.reason;
        onPrepared?.(result.value);
        prepared.push(result.value);
      }
    }
    return prepared;
  }

  /** Builds a part's record and timer. The parent reads the result, so the record lasts as long. */
  buildWrite(
    part: PreparedMessage,
    parent: { readonly id: string; readonly expiresAtMs: number; readonly partCount: number },
  ): Required<Write> {
    const records = this.#records;
    const timer = buildTimer(records, part, computeDueTime(records, part));
    const record = buildWaitingRecord(records, part, timer.dueAtMs, {
      timerId: timer.id,
      parentId: parent.id,
      maxResultBytes: resultLimitOfParts(parent.partCount),
    });
    const expiresAtMs = Math.max(record.expiresAtMs, parent.expiresAtMs);
    return { record: { ...record, expiresAtMs }, timers: [timer] };
  }

  /**
   * Returns the queue of a part that names none. That is its parent's, unless this client's handlers
   * show that the part would be dead-lettered there: they cover only the parent on that queue, or
   * the part only on the default queue.
   */
  #inheritedQueue(message: JobPart["message"], parent: PartOrigin): string {
    const client = this.#client;
    const urn = typeof message === "string" ? message : message?.urn;
    if (client.handles(urn, parent.queue)) return parent.queue;
    const runsElsewhere = client.handles(parent.urn, parent.queue) ||
      client.handles(urn, client.queue);
    return runsElsewhere ? client.queue : parent.queue;
  }
}

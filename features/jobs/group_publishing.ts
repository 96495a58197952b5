/**
 * Publishes a _parent_, which is a job that waits for other jobs, and those jobs, its _parts_. Both
 * are always sent by _timers_: stored messages that workers send to the broker when they are due.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { queueOf } from "../../runtime/api/message.ts";
import type { PublishOptions } from "../../runtime/api/publish_options.ts";
import { reportThrown, rethrowWithIndex } from "../../runtime/publish/publish_errors.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { eraseReplacedParts } from "./erasing.ts";
import {
  DEFAULT_DEADLINE_MS,
  initialDeadline,
  isMissingParts,
  newGroup,
  partIdsOf,
} from "./groups.ts";
import {
  buildTimer,
  buildWaitingRecord,
  computeDueTime,
  inheritedFields,
  type Message,
  type PreparedMessage,
  shouldStart,
  toPublishError,
  withMessageVersion,
} from "./new_job.ts";
import { type Group, isFinal, type JobRecord } from "./record_format.ts";
import type { Records, VersionedRecord } from "./record_store.ts";
import type { JobPart, JobPublishOptions } from "./types.ts";

export class GroupPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;
  #hasWarnedOfDefaultQueue = false;

  constructor(client: ClientInternals, records: Records) {
    this.#client = client;
    this.#records = records;
  }

  /**
   * Stores a parent, and then its parts. This is not atomic, but a repeat with the same id adds the
   * missing parts.
   *
   * @param cancelIncompleteJob Called if a part was not stored and the id is generated, because no
   *   repeat can complete such a job.
   */
  async publishGroup(
    message: Message,
    data: unknown,
    jobOptions: JobPublishOptions,
    cancelIncompleteJob: (id: string) => Promise<unknown>,
  ): Promise<string> {
    const { after = [], deadlineMs, restart, ...options } = jobOptions;
    const records = this.#records;
    const prepared = withMessageVersion(
      records,
      await this.#prepare(message, data, options),
      restart,
    );
    const { id } = prepared;
    const reportAndThrow = (error: unknown): never => {
      reportThrown(this.#client, prepared.queue, error);
      throw error;
    };
    const throwWriteError = (error: Error): never => reportAndThrow(toPublishError(error, records));
    let mustAwaitReplicas = records.link.calls.waitsForReplicas;
    // The loop repeats if another writer changes the parent's record first, and once for replicas.
    while (true) {
      const existingJob: VersionedRecord = options.messageId === undefined
        ? {}
        : await records.read(id).catch(reportAndThrow);
      const startsNewJob = shouldStart(prepared, existingJob.record, restart);
      if (!startsNewJob && mustAwaitReplicas) {
        // A master that is cut off may be the only server with this record.
        await records.awaitReplicas(id, existingJob.version!).catch(throwWriteError);
        mustAwaitReplicas = false;
        continue;
      }
      if (!startsNewJob && isFinal(existingJob.record?.state)) return id;
      const group = startsNewJob ? newGroup(after.length) : existingJob.record!.group;
      if (group?.total !== after.length) {
        // The id belongs to an unfinished job with a different number of parts. With "finished",
        // the publish is dropped as a duplicate, unless that job's own publish was incomplete.
        const isDuplicate = restart === "finished" &&
          !await isMissingParts(records, existingJob.record!, options.signal).catch(reportAndThrow);
        if (isDuplicate) return id;
        const existingPartCount = group?.total ?? 0;
        const remedy = restart === "finished"
          ? ", some of which are not stored. To store the missing parts, publish the job " +
            `again with its original ${existingPartCount} parts`
          : "";
        const reason = existingPartCount === 0
          ? "that id belongs to an unfinished job without parts"
          : `an unfinished job with that id is already waiting for ${existingPartCount} ` +
            `parts${remedy}`;
        throw new BabelQueueError(
          "invalid_option",
          `Cannot publish job '${id}' with ${after.length} parts: ${reason}`,
        );
      }
      const parts = await this.#prepareParts(after, partIdsOf(group), options);
      this.#warnOfDefaultQueue(after, parts, options.queue);
      const parentWrite = startsNewJob
        ? this.#buildParentWrite(prepared, group, parts, deadlineMs, existingJob)
        : undefined;
      const { expiresAtMs } = parentWrite?.record ?? existingJob.record!;
      const partWrites = parts.map((part) => {
        const timer = buildTimer(records, part, computeDueTime(records, part));
        const record = buildWaitingRecord(records, part, timer.dueAtMs, {
          timerId: timer.id,
          parentId: id,
        });
        // The parent reads its parts' results, so their records must last as long as its own.
        const extendedRecord = {
          ...record,
          expiresAtMs: Math.max(record.expiresAtMs, expiresAtMs),
        };
        return { id: part.id, record: extendedRecord, timers: [timer] };
      });
      options.signal?.throwIfAborted();
      if (parentWrite) {
        const written = await records.replace(id, existingJob, parentWrite).catch(throwWriteError);
        if (written === undefined) continue;
      }
      // One key lets the writes be batched. Each expects no record (`{}`), so a part that an
      // earlier publish has stored stays as it is.
      const batchKey = {};
      const results = await Promise.allSettled(
        partWrites.map((write) => records.replace(write.id, {}, write, batchKey)),
      );
      // The job is stored, so a failure here must not fail the publish.
      if (parentWrite) await eraseReplacedParts(records, existingJob.record).catch(() => {});
      const failure = results.find((result) => result.status === "rejected");
      if (failure === undefined) return id;
      if (options.messageId === undefined) await cancelIncompleteJob(id).catch(() => {});
      return throwWriteError(failure.reason);
    }
  }

  /**
   * Builds a parent's record and timer. The timer is due at the deadline for the parts, and
   * `groups.ts` brings it forward when the last part ends.
   */
  #buildParentWrite(
    prepared: PreparedMessage,
    emptyGroup: Omit<Group, "notBeforeMs">,
    parts: readonly PreparedMessage[],
    deadlineMs: number | undefined,
    existingJob: VersionedRecord,
  ): { record: JobRecord; timers: StoredTimer[] } {
    const records = this.#records;
    const notBeforeMs = computeDueTime(records, prepared);
    const nowMs = records.now();
    const partDueTimes = parts.map((part) => computeDueTime(records, part));
    const dueAtMs = Math.max(notBeforeMs, initialDeadline(partDueTimes, deadlineMs, nowMs));
    const timer = buildTimer(records, prepared, dueAtMs, existingJob);
    const group = { ...emptyGroup, notBeforeMs, deadlineMs: deadlineMs ?? DEFAULT_DEADLINE_MS };
    const record = buildWaitingRecord(records, prepared, timer.dueAtMs, {
      timerId: timer.id,
      group,
      ...inheritedFields(existingJob, prepared),
    });
    return { record, timers: [timer] };
  }

  /**
   * Warns once if a parent names a queue and a part does not. Parts do not inherit the queue, and
   * the default queue may have no worker.
   */
  #warnOfDefaultQueue(
    parts: readonly JobPart[],
    preparedParts: readonly PreparedMessage[],
    parentQueue: string | undefined,
  ): void {
    const { queue: defaultQueue } = this.#client;
    if (
      this.#hasWarnedOfDefaultQueue || parentQueue === undefined || parentQueue === defaultQueue
    ) return;
    this.#hasWarnedOfDefaultQueue = parts.some((part, index) =>
      (part.queue ?? queueOf(part.message)) === undefined &&
      preparedParts[index]!.queue === defaultQueue
    );
    if (!this.#hasWarnedOfDefaultQueue) return;
    const message =
      `a job is being published to '${parentQueue}', but its parts go to the default queue ` +
      `'${defaultQueue}', because parts do not inherit the job's queue. To choose their queue, ` +
      "set 'queue' on each part";
    this.#client.emit({ level: "warn", type: "warning", code: "partsOnDefaultQueue", message });
  }

  /** Prepares all parts before any write, so that nothing is stored if a part is invalid. */
  async #prepareParts(
    parts: readonly JobPart[],
    ids: readonly string[],
    { signal, timeoutMs, traceId }: PublishOptions,
  ): Promise<PreparedMessage[]> {
    const inherited = { signal, timeoutMs, traceId };
    const results = await Promise.allSettled(
      parts.map(({ message, data, ...partOptions }, index) => {
        const options = { ...inherited, ...partOptions, messageId: ids[index] } as PublishOptions;
        return this.#prepare(message as Message, data, options).catch(
          rethrowWithIndex(index, "after"),
        );
      }),
    );
    return results.map((result) => {
      if (result.status === "rejected") throw result.reason;
      return result.value;
    });
  }

  /** Runs the steps of a publish, but captures the encoded message instead of sending it. */
  async #prepare(
    message: Message,
    data: unknown,
    options: PublishOptions,
  ): Promise<PreparedMessage> {
    let prepared: PreparedMessage | undefined;
    const capture = (encoded: PreparedMessage): Promise<void> => {
      prepared = encoded;
      return Promise.resolve();
    };
    await this.#client.publishInto(capture, message, data, options);
    if (prepared !== undefined) return prepared;
    throw new BabelQueueError(
      "publish_failed",
      "Cannot publish a job: a plugin skipped the publish",
    );
  }
}

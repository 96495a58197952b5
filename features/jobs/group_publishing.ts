/**
 * Publishes a _parent_, which is a job that waits for other jobs, and those jobs, its _parts_. Both
 * are written as _timers_: stored messages that workers send to the broker when they are due. On the
 * broker's own server, the write sends the due ones itself; see `sending_writes.ts`.
 *
 * @module
 */

import { PARTS_MEMBER } from "../../core/contract.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { projectionOf } from "../../core/projection.ts";
import { orUndefined } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { within } from "../../internal/util/trace_context.ts";
import type { ClientInternals } from "../../runtime/api/internals.ts";
import { markSupportOf } from "../../runtime/api/marks.ts";
import { queueOf } from "../../runtime/api/message.ts";
import { decodeData } from "../../runtime/publish/body_change.ts";
import { reportThrown } from "../../runtime/publish/publish_errors.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { decodeTimer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/with_meta.ts";
import { eraseReplacedParts } from "./erasing.ts";
import { type Groups, initialDeadline, isMissingParts, newGroup, partIdsOf } from "./groups.ts";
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
import type { PartBuilder, PartOrigin } from "./new_parts.ts";
import type { Group } from "./part_fields.ts";
import { isFinal, type JobRecord } from "./record_format.ts";
import { stringifyValue } from "./record_json.ts";
import type { Records, VersionedRecord, Write } from "./record_store.ts";
import type { JobPublishOptions, JobState } from "./types.ts";

export class GroupPublisher {
  readonly #client: ClientInternals;
  readonly #records: Records;
  readonly #parts: PartBuilder;
  readonly #groups: Groups;

  constructor(client: ClientInternals, records: Records, parts: PartBuilder, groups: Groups) {
    this.#client = client;
    this.#records = records;
    this.#parts = parts;
    this.#groups = groups;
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
    const captured = await this.#parts.prepare(message, data, options);
    const prepared = withMessageVersion(records, captured, restart);
    const { id } = prepared;
    const reportAndThrow = (error: unknown): never => {
      reportThrown(this.#client, prepared.queue, error);
      throw error;
    };
    const throwWriteError = (error: Error): never => reportAndThrow(toPublishError(error, records));
    const encryptedParent = await this.#hasEncryptedValues(prepared, data)
      ? { urn: prepared.urn, queue: prepared.queue }
      : undefined;
    let mustAwaitReplicas = records.link.calls.waitsForReplicas;
    // The loop repeats if another writer changes the parent's record first, and once for replicas.
    while (true) {
      const existingJob: VersionedRecord = options.messageId === undefined
        ? {}
        : await records.read(id).catch(reportAndThrow);
      const startsNewJob = shouldStart(prepared, existingJob.record, records.now(), restart);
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
      // A plugin may rewrite the queue. It sees each part too, so give it the same name to start from.
      const { signal, timeoutMs, queue = queueOf(message) ?? this.#client.queue } = options;
      const traceId = await this.#traceIdOf(prepared, startsNewJob ? undefined : existingJob.record)
        .catch(reportAndThrow);
      const origin = { signal, timeoutMs, urn: prepared.urn, queue, traceId } as PartOrigin;
      // Outside the parent's span, the `otel` plugin might begin a new trace for each part.
      const parts = await within(
        captured.trace,
        () => this.#parts.prepareParts(after, partIdsOf(group), origin),
      );
      const parentWrite = startsNewJob
        ? this.#buildParentWrite(prepared, group, parts, deadlineMs, existingJob)
        : undefined;
      const { expiresAtMs } = parentWrite?.record ?? existingJob.record!;
      // Parts that a repeat adds are younger than their parent's deadline, so they need its time.
      const renewedAtMs = parentWrite ? undefined : lastRenewalOf(existingJob.record!);
      const partWrites = parts.map((part) => {
        const { record, timers } = this.#parts.buildWrite(part, {
          id,
          expiresAtMs,
          partCount: parts.length,
        });
        return { record: { ...record, renewedAtMs, encryptedParent }, timers };
      });
      options.signal?.throwIfAborted();
      if (parentWrite) {
        const written = await records.replace(id, existingJob, parentWrite).catch(throwWriteError);
        if (written === undefined) continue;
      }
      const [result] = await Promise.allSettled([this.#storeParts(id, parts, partWrites)]);
      // The job is stored, so a failure here must not fail the publish.
      if (parentWrite) await eraseReplacedParts(records, existingJob.record).catch(() => {});
      if (result.status === "fulfilled") return id;
      if (options.messageId === undefined) await cancelIncompleteJob(id).catch(() => {});
      return throwWriteError(result.reason);
    }
  }

  /**
   * Returns true if a `gdpr` plugin has encrypted a value of the parent's message.
   *
   * This asks for the schema outside any wrapper of the plugin, which may skip the plugin or give
   * its provider a context. So an unchanged payload needs no schema, and a changed one counts as
   * encrypted if the provider fails.
   */
  async #hasEncryptedValues({ urn, body }: PreparedMessage, data: unknown): Promise<boolean> {
    for (const encryption of markSupportOf(this.#client.plugins(), urn).encryptions) {
      if (!encryption.encrypts || !encryption.mayKnow(urn)) continue;
      const sentData = decodeData(body);
      if (stringifyValue(sentData) === orUndefined(() => stringifyValue(data))) return false;
      const isMarked = await encryption.listMarked(urn, sentData)
        .then((markedValues) => Boolean(markedValues?.length), () => true);
      if (isMarked) return true;
    }
    return false;
  }

  /** Stores the parts that no earlier try has stored. It settles only when every write has. */
  async #storeParts(
    parentId: string,
    parts: readonly PreparedMessage[],
    writes: readonly Write[],
  ): Promise<void> {
    const records = this.#records;
    // One key lets the calls be batched.
    const batchKey = {};
    let hasFoundRecord = false;
    const results = await Promise.allSettled(writes.map(async (write, index) => {
      const { id } = parts[index]!;
      // The write expects no record (`{}`).
      if (await records.replace(id, {}, write, batchKey) !== undefined) return;
      hasFoundRecord = true;
      await records.change(id, (found) => adoptPart(found, write), undefined, batchKey);
    }));
    const failure = results.find((result) => result.status === "rejected");
    if (failure !== undefined) throw failure.reason;
    // No worker counts a part that had ended before this or an earlier try adopted it. A failed
    // part is left out, because a retry clears its bit while it is still `failed`.
    if (hasFoundRecord) await this.#groups.recount(parentId, hasEndedForGood);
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
    const body = withMeta(prepared.body, PARTS_MEMBER, emptyGroup.seed);
    const timer = buildTimer(records, { ...prepared, body }, dueAtMs, existingJob);
    const group = { ...emptyGroup, notBeforeMs, deadlineMs };
    const record = buildWaitingRecord(records, prepared, timer.dueAtMs, {
      timerId: timer.id,
      group,
      ...inheritedFields(existingJob, prepared),
    });
    return { record, timers: [timer] };
  }

  /** Returns the trace id of a parent's message. A repeated publish takes it from the stored one. */
  async #traceIdOf(prepared: PreparedMessage, stored?: JobRecord): Promise<string> {
    const entry = stored?.timerId && await this.#records.readTimer(stored.timerId);
    const body = entry ? decodeTimer(entry.data).message.body : prepared.body;
    return projectionOf(body, !entry)?.traceId ?? uuid();
  }
}

/**
 * Returns the write for a part that already has a record, or undefined if a publisher stored that.
 * Otherwise a failover has lost the part, and a worker that had its message has made a record that
 * names no parent. See `lost_messages.ts`.
 */
function adoptPart(found: JobRecord | undefined, write: Write): Write | undefined {
  if (found === undefined) return write;
  if (found.parentId !== undefined) return undefined;
  const needsMessage = found.state === "failed" || (!isFinal(found.state) && !found.group);
  if (needsMessage) return write;
  // The part has ended for good, or has split and stored its message. It lacks only its parent.
  const { parentId, maxResultBytes, encryptedParent } = write.record;
  const expiresAtMs = Math.max(found.expiresAtMs, write.record.expiresAtMs);
  return { record: { ...found, parentId, maxResultBytes, encryptedParent, expiresAtMs } };
}

function hasEndedForGood(state: JobState | undefined): boolean {
  return state === "done" || state === "cancelled";
}

/** Returns when a parent was last renewed, or else about when it was published. */
function lastRenewalOf({ renewedAtMs, group, updatedAtMs }: JobRecord): number {
  return renewedAtMs ?? Math.min(group!.notBeforeMs, updatedAtMs);
}

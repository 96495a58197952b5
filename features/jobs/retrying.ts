/**
 * Stores an operator's retry of a failed job, which takes the job from `failed` back to `waiting`.
 *
 * One compare-and-swap writes the job's status _record_ together with a _timer_: a stored message
 * that workers send to the broker when it is due. Usually the operator's tool sends the message
 * itself and removes the timer, so workers step in only if the tool fails.
 *
 * A _parent_ is a job that waits for other jobs, its _parts_. The field `group` of its record
 * tracks which parts have ended. That adds three cases:
 *
 * - A retried part is first marked as unfinished in its parent.
 * - A retried parent with unfinished parts normally waits. Its timer is due at a new deadline, and
 *   the last part to end brings it forward.
 * - If a worker created the parts, they belong to one message (see `split_messages.ts`). A retry
 *   from any other message discards the group, so that the job creates its parts again.
 *
 * A retried job gets a full set of attempts. For redriven jobs, see `redriving.ts`.
 * If a retry is interrupted, a dead letter that the broker itself created, as on Service Bus, can
 * remain. The operator must drop that dead letter when the job is done.
 *
 * @module
 */

import { decodeUtf8Lossy } from "../../core/text.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { MAX_POSTPONED_MS, type Timer } from "../companion/timers/timer.ts";
import { eraseReplacedParts } from "./erasing.ts";
import { type Groups, isPartOf, repeatedDeadline } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_RETENTION_MS } from "./record_format.ts";
import type { Records, Write } from "./record_store.ts";
import { isOwnedBy, seedOf } from "./split_messages.ts";

/**
 * The time that the operator's tool has to send a retry's message. It is well below
 * `MAX_POSTPONED_MS`, after which workers send the message themselves.
 */
export const SEND_WITHIN_MS = 20_000;

export interface JobRetry extends Required<Pick<JobRecord, "queue" | "urn" | "retried">> {
  readonly id: string;
  /** The failed record as the operator saw it; undefined for an id without a record. */
  readonly seenFailure: JobRecord | undefined;
  readonly message: Timer["message"];
}

/**
 * Returns true if a record still shows the failure that the operator has seen. Comparing versions
 * would be too strict, because a failed parent's record is rewritten whenever a part changes.
 */
export function isSameFailure(record: JobRecord | undefined, seen: JobRecord | undefined): boolean {
  if (record === undefined || seen === undefined) return record === seen;
  return record.state === "failed" && record.updatedAtMs === seen.updatedAtMs &&
    record.timerId === seen.timerId;
}

/**
 * Returns true for a part that no job needs any more, because its parent, or any job above that,
 * was cancelled, was restarted or has expired.
 */
export async function isOrphan(
  id: string,
  record: JobRecord,
  read: (id: string) => JobRecord | undefined | Promise<JobRecord | undefined>,
): Promise<boolean> {
  while (record.parentId !== undefined && !record.outlivesParent) {
    const parent = await read(record.parentId);
    if (!isPartOf(id, parent)) return true;
    [id, record] = [record.parentId, parent!];
  }
  return false;
}

/**
 * Stores the retry of a job, unless the job has changed since the operator saw it.
 *
 * @param batchKey Any object. Retries that pass the same one may be batched in calls of the store.
 * @returns The timer, whose message the caller must send before removing it; "awaitsParts" if the
 *   retry is stored with nothing to send yet; or "changed" if it is not stored.
 */
export async function retryJob(
  records: Records,
  groups: Groups,
  retry: JobRetry,
  batchKey: object,
): Promise<StoredTimer | "awaitsParts" | "changed"> {
  const { id, seenFailure: seen } = retry;
  // An interrupted retry may have left a failed part marked as unfinished. Correct that, or this
  // parent would wait for it until the deadline.
  if (seen?.group) await groups.recount(id);
  let isMarkedUnfinished = false;
  while (true) {
    const storedJob = await records.read(id, batchKey);
    const { record } = storedJob;
    if (!isSameFailure(record, seen)) {
      // Another operator has retried this part first. If that run ended before this loop marked the
      // part as unfinished, the mark is wrong, so report the end to the parent again.
      if (isMarkedUnfinished && isFinal(record?.state)) await groups.recordPartChange(id, record!);
      return "changed";
    }
    if (record?.parentId !== undefined) {
      const read = async (id: string): Promise<JobRecord | undefined> =>
        (await records.read(id, batchKey)).record;
      if (await isOrphan(id, record, read)) return "changed";
      // Update the parent first. If the process dies between the two writes, the part is still
      // `failed`, and the operator can retry it again.
      await groups.recordPartChange(id, { ...record, state: "waiting" });
      isMarkedUnfinished = true;
    }
    const keepsParts = isOwnedBy(record, { seed: seedOf(retry.message.body) });
    const failedRecord = keepsParts ? record : { ...record!, group: undefined };
    const write = buildRetryWrite(records, failedRecord, retry);
    const written = await records.replace(id, storedJob, write, batchKey);
    if (written === undefined) continue;
    // The retry is stored, so a failure here must not fail it.
    if (!keepsParts) await eraseReplacedParts(records, record).catch(() => {});
    return write.sendsNow ? write.timers![0]! : "awaitsParts";
  }
}

/** Builds the `waiting` record that replaces a failed one, and the timer with its message. */
function buildRetryWrite(
  records: Records,
  failedRecord: JobRecord | undefined,
  { queue, urn, retried, message }: JobRetry,
): Write & { readonly sendsNow: boolean } {
  const { error: _error, cause: _cause, group, ...keptFields } = failedRecord ??
    {} as Partial<JobRecord>;
  const nowMs = records.now();
  const hasUnfinishedParts = group !== undefined && group.ended < group.total;
  const deadlineAtMs = hasUnfinishedParts ? repeatedDeadline(failedRecord!, nowMs) : nowMs;
  // When the last part ends, it brings the parent's timer forward and adds a field to `meta` in the
  // body. If the body does not allow that, send the parent now. The worker that receives the parent
  // then delays it until the parts have ended, or until `group.deadlineAtMs`.
  const sendsNow = !hasUnfinishedParts || !canAppendToMeta(message.body);
  // `isNew` puts the deadline into the body, by which a worker recognizes an early send.
  const timer = records.link.writer.timerOf(queue, message, sendsNow ? nowMs : deadlineAtMs, {
    isNew: !sendsNow,
  });
  // A part's expiry must not shrink, because its parent will read the record. Any other record must
  // expire exactly `UNFINISHED_RETENTION_MS` after it is due, since listings derive the due time from that.
  const minExpiresAtMs = keptFields.parentId === undefined ? 0 : keptFields.expiresAtMs!;
  const record: JobRecord = {
    ...keptFields,
    state: "waiting",
    attempt: 0,
    queue,
    urn,
    retried,
    // A record with a `messageVersion` ignores messages of other versions. The retried message may
    // come from an earlier publish of this id, and must still be able to end the job.
    messageVersion: undefined,
    timerId: timer.id,
    group: group &&
      {
        ...group,
        notBeforeMs: nowMs,
        deadlineAtMs: sendsNow && hasUnfinishedParts ? deadlineAtMs : undefined,
      },
    // This write may shorten the expiry, so the next activity must not take it for renewed.
    renewedAtMs: keptFields.renewedAtMs && Math.min(keptFields.renewedAtMs, nowMs),
    updatedAtMs: nowMs,
    expiresAtMs: Math.max(minExpiresAtMs, Math.ceil(deadlineAtMs) + UNFINISHED_RETENTION_MS),
  };
  // If the tool sends the message, postpone the timer so that no worker sends it meanwhile.
  return {
    record,
    timers: [sendsNow ? { ...timer, dueAtMs: nowMs + MAX_POSTPONED_MS } : timer],
    sendsNow,
  };
}

/**
 * Returns true if the JSON ends with the fields `meta` and `"attempts":0`, as this library writes
 * it. Fields are spliced into `meta` as text, and an SDK in another language may use another order.
 */
function canAppendToMeta(body: Uint8Array): boolean {
  const text = decodeUtf8Lossy(body);
  return text.endsWith('},"attempts":0}') && Object.keys(JSON.parse(text)).at(-2) === "meta";
}

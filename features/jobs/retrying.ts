/**
 * Makes a failed job wait again. As in a restart, one swap stores its record and its message.
 *
 * @module
 */

import { decodeWindow } from "../../core/text.ts";
import type { StoredTimer } from "../companion/store/store.ts";
import { MAX_POSTPONED_MS, type Timer } from "../companion/timers/timer.ts";
import { DEFAULT_DEADLINE_MS, type Groups, isPartOf } from "./groups.ts";
import { isFinal, type JobRecord, UNFINISHED_MS } from "./record.ts";
import type { Records, Write } from "./records.ts";

/** The caller has so many milliseconds to send a timer, which is well before workers take it over. */
export const SEND_WITHIN_MS = 20_000;

/** One job and the message that runs it again. */
export interface JobRetry extends Required<Pick<JobRecord, "queue" | "urn" | "retried">> {
  readonly id: string;
  /** The failure that the operator has seen; undefined for an id without a record. */
  readonly seen: JobRecord | undefined;
  readonly message: Timer["message"];
}

/** The version of a record cannot tell this, because the parts of a failed parent change it too. */
export function isSameFailure(record: JobRecord | undefined, seen: JobRecord | undefined): boolean {
  if (record === undefined || seen === undefined) return record === seen;
  return record.state === "failed" && record.updatedAtMs === seen.updatedAtMs &&
    record.timerId === seen.timerId;
}

/**
 * Stores the retry of a job, unless the job has changed since it was seen.
 *
 * @param caller The same object for the jobs of one batch, which may then share their calls.
 * @returns The timer that the caller must send and remove, or why there is none.
 */
export async function retryJob(
  records: Records,
  groups: Groups,
  retry: JobRetry,
  caller: object,
): Promise<StoredTimer | "awaitsParts" | "changed"> {
  const { id, seen } = retry;
  if (seen?.group) await groups.recount(id);
  let isReopened = false;
  while (true) {
    const found = await records.read(id, caller);
    const { record } = found;
    if (!isSameFailure(record, seen)) {
      // Another operator was faster, and that run may have ended before its bit was cleared here.
      if (isReopened && isFinal(record?.state)) await groups.partChanged(id, record!);
      return "changed";
    }
    if (record?.parentId !== undefined) {
      if (!isPartOf(id, (await records.read(record.parentId, caller)).record)) return "changed";
      // The parent first: after a kill in between, a repeat still finds a failed part.
      await groups.partChanged(id, { ...record, state: "waiting" });
      isReopened = true;
    }
    const write = writeOf(records, record, retry);
    if (await records.replace(id, found, write, caller) === undefined) continue;
    return write.isDue ? write.timers![0]! : "awaitsParts";
  }
}

function writeOf(
  records: Records,
  failed: JobRecord | undefined,
  { queue, urn, retried, message }: JobRetry,
): Write & { readonly isDue: boolean } {
  const { error: _error, cause: _cause, group, ...kept } = failed ?? {} as Partial<JobRecord>;
  const nowMs = records.now();
  const hasOpenParts = group !== undefined && group.ended < group.total;
  const deadlineAtMs = nowMs + (hasOpenParts ? group.deadlineMs ?? DEFAULT_DEADLINE_MS : 0);
  const isDue = !hasOpenParts || !endsAsOurs(message.body);
  const timer = records.link.writer.timerOf(queue, message, isDue ? nowMs : deadlineAtMs, {});
  // A part must outlive the run of its parent. For any other job, tools read the due time from the expiry.
  const leastExpiryMs = kept.parentId === undefined ? 0 : kept.expiresAtMs!;
  const record: JobRecord = {
    ...kept,
    state: "waiting",
    attempt: 0,
    queue,
    urn,
    retried,
    // The dead letter may be that of an earlier start, and must be able to end the job.
    messageVersion: undefined,
    timerId: timer.id,
    group: group &&
      {
        ...group,
        notBeforeMs: nowMs,
        deadlineAtMs: isDue && hasOpenParts ? deadlineAtMs : undefined,
      },
    updatedAtMs: nowMs,
    expiresAtMs: Math.max(leastExpiryMs, Math.ceil(deadlineAtMs) + UNFINISHED_MS),
  };
  // A due timer is stored as if it were claimed, so that no worker sends it as well.
  return {
    record,
    timers: [isDue ? { ...timer, dueAtMs: nowMs + MAX_POSTPONED_MS } : timer],
    isDue,
  };
}

/**
 * The last part edits the end of its parent's timer, which must be `meta` and `attempts`. If another SDK has
 * reordered the fields, the parent is sent at once, and waits for its parts as after a redrive.
 */
function endsAsOurs(body: Uint8Array): boolean {
  const text = decodeWindow(body);
  return text.endsWith('},"attempts":0}') && Object.keys(JSON.parse(text)).at(-2) === "meta";
}

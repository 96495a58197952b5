/**
 * Tells apart the messages that share the id of a _split_ job: one whose worker has created its
 * _parts_, the jobs that it waits for.
 *
 * A split stores a copy of the job's message, and that copy carries the _seed_ of the parts in its
 * `meta`. From then on, only the copy may change the job's record. The original can still arrive
 * again, and so can a new message with the same id, or another consumer's delivery of one.
 *
 * @module
 */

import { PARTS_MEMBER } from "../../core/contract.ts";
import { decodeUtf8Lossy } from "../../core/text.ts";
import { orUndefined } from "../../core/thrown.ts";
import { isFinal, type JobRecord } from "./record_format.ts";
import { belongsToOtherStart } from "./restart_fields.ts";

/**
 * What a message is to a job's record:
 *
 * - `owner`: it has the seed, or it is the message of a job that is not split.
 * - `duplicate`: it is the original, which the split has replaced. It is acknowledged.
 * - `successor`: it is a new job with the same id. It starts once the split job has ended.
 * - `stranger`: it belongs to another consumer, URN or earlier job. It never changes the record.
 */
export type Role = "owner" | "duplicate" | "successor" | "stranger";

/** The members may be getters that decode the body. They are read only for a split job. */
export interface MessageOfJob {
  readonly urn?: string | undefined;
  readonly seed: string | undefined;
  /** The consumer group or subscription that received the message, or else the queue. */
  readonly consumer: string;
  readonly createdAtMs: number | undefined;
  readonly messageVersion: string;
}

export function roleOf(message: MessageOfJob, record: JobRecord | undefined): Role {
  if (isOwnedBy(record, message)) return "owner";
  const splitFrom = record!.group?.splitFrom;
  if (message.seed !== undefined || splitFrom === undefined) return "stranger";
  const { consumer, createdAtMs } = splitFrom;
  if (message.consumer !== consumer || belongsToOtherStart(record, message)) return "stranger";
  // Only its parent publishes a part, so a part's id is never used again.
  if (record!.parentId !== undefined) return "duplicate";
  if ((message.createdAtMs ?? null) !== createdAtMs) return "successor";
  // Two messages without a creation time may differ. After the end, running it again loses nothing.
  return createdAtMs === null && isFinal(record!.state) ? "successor" : "duplicate";
}

/**
 * Returns false if the job is split, and the message is not the copy that the split stored. Nor
 * does a parent's message own a record without parts, which is that of a later job with its id.
 * An unfinished job belongs to one URN. Queues are not compared, because messages get moved.
 */
export function isOwnedBy(
  record: JobRecord | undefined,
  message: { readonly urn?: string | undefined; readonly seed?: string | undefined },
): boolean {
  if (record === undefined) return true;
  if (record.group?.splitFrom !== undefined) return record.group.seed === message.seed;
  if (!isFinal(record.state) && hasOtherUrn(record, message)) return false;
  return record.group !== undefined || message.seed === undefined;
}

/** Returns true if both URNs are known, and differ. */
export function hasOtherUrn(
  record: JobRecord | undefined,
  { urn }: Pick<MessageOfJob, "urn">,
): boolean {
  return Boolean(urn && record?.urn && record.urn !== urn);
}

/** Returns true if the record is that of another message with the same id. */
export function isForeignTo(
  record: JobRecord | undefined,
  message: Pick<MessageOfJob, "urn" | "seed" | "messageVersion">,
): boolean {
  return belongsToOtherStart(record, message) || !isOwnedBy(record, message);
}

/** Returns the seed in a message's `meta`. Every parent's message has one, split or not. */
export function seedIn(meta: unknown): string | undefined {
  const seed: unknown = (meta as Record<string, unknown> | null | undefined)?.[PARTS_MEMBER];
  return typeof seed === "string" ? seed : undefined;
}

/** Returns the seed in an encoded message. A body that cannot contain one is not parsed. */
export function seedOf(body: Uint8Array): string | undefined {
  const text = decodeUtf8Lossy(body);
  return text.includes(PARTS_MEMBER) ? seedIn(orUndefined(() => JSON.parse(text).meta)) : undefined;
}

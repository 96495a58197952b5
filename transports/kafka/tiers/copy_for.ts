/**
 * Keeps a retry within the consumer group that failed. A retry is a copy of the record that returns
 * to the queue's topic, where every group reads it. So the copy's `bq-copy-for` header names the
 * group that it is for, and this library's workers in other groups skip it. Contract: K23a.
 *
 * @module
 */

import type { IncomingRecord, OutgoingRecord } from "../client.ts";
import { firstHeader, HEADER, withoutHeaders } from "../message.ts";

/** The consumer group that a copy is for, and the topic on which that applies. */
export interface Addressee {
  readonly topic: string;
  readonly groupId: string;
}

export function copyForHeaderOf({ topic, groupId }: Addressee): string {
  return `${topic}/${groupId}`;
}

/** Returns the copy with a `bq-copy-for` header for `addressee`, replacing any earlier one. */
export function addressed(copy: OutgoingRecord, addressee: Addressee): OutgoingRecord {
  const header = [HEADER.copyFor, copyForHeaderOf(addressee)] as const;
  return { ...copy, headers: [...withoutHeaders(copy.headers, HEADER.copyFor), header] };
}

/**
 * Returns true if the record is a copy for another group on this topic. A header that names another
 * topic is ignored, because that record was moved here, for example by a dead-letter worker.
 */
export function isForAnother({ headers }: IncomingRecord, { topic, groupId }: Addressee): boolean {
  const copyFor = firstHeader(headers, HEADER.copyFor);
  return copyFor != null && copyFor.startsWith(`${topic}/`) && copyFor !== `${topic}/${groupId}`;
}

/** Returns the group to which a record for `topic` is addressed, or undefined if it is for all. */
export function addressedGroupOf({ topic, headers }: OutgoingRecord): string | undefined {
  const copyFor = firstHeader(headers, HEADER.copyFor);
  return copyFor?.startsWith(`${topic}/`) ? copyFor.slice(topic.length + 1) : undefined;
}

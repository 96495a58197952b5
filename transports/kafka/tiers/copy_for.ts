/**
 * Keeps a retry within its group. A retry copy returns to the work topic, where every group reads it, so it
 * names the group that it is for. Contract: K23a.
 *
 * @module
 */

import type { IncomingRecord, OutgoingRecord } from "../client.ts";
import { firstHeader, HEADER, without } from "../message.ts";

/** A group on a topic. */
export interface Addressee {
  readonly topic: string;
  readonly groupId: string;
}

/** Returns the value of the header that names a group. */
export function copyForHeaderOf({ topic, groupId }: Addressee): string {
  return `${topic}/${groupId}`;
}

/** Marks a retry copy. */
export function addressed(copy: OutgoingRecord, to: Addressee): OutgoingRecord {
  const mark = [HEADER.copyFor, copyForHeaderOf(to)] as const;
  return { ...copy, headers: [...without(copy.headers, HEADER.copyFor), mark] };
}

/**
 * Returns true for a copy that another group on this topic has made. A mark of another topic means nothing:
 * the record was moved here, for instance by a worker on its dead-letter topic.
 */
export function isForAnother({ headers }: IncomingRecord, { topic, groupId }: Addressee): boolean {
  const mark = firstHeader(headers, HEADER.copyFor);
  return mark != null && mark.startsWith(`${topic}/`) && mark !== `${topic}/${groupId}`;
}

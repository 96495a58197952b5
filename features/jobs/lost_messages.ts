/**
 * Recognizes the record of a job whose message a failover may have lost.
 *
 * On the broker's own server, a worker can receive a job's message before the replica has that
 * message and its record; see `sending_writes.ts`. If the master dies then, the publish fails, but
 * the worker runs the job, and writes a record on the new master. The broker can neither retry nor
 * redeliver that message, so a repeated publish must not take the record for a stored job.
 *
 * A worker cannot tell such a message from one that `bq.publish` or another SDK has sent without a
 * record. So it flags the record if it has reconnected since it received the message. A wrong flag
 * matters only if the id is published while the job is unfinished, and the job then runs twice.
 *
 * @module
 */

import type { MessageContext } from "../../runtime/api/context.ts";
import type { Link } from "../companion/link.ts";
import { isFinal, type JobRecord } from "./record_format.ts";

/** Returns the field `mayLackMessage` of a record with which a worker starts a message's job. */
export function lostMessageFlag(
  { sender, host: { clock } }: Link,
  ctx: MessageContext,
): true | undefined {
  const reconnectedAtMs = sender?.lastReconnectAtMs();
  if (reconnectedAtMs === undefined) return undefined;
  const heldMs = clock.elapsed() - ctx["~run"].arrivedAtMs;
  const receivedAtMs = clock.now() - heldMs;
  return receivedAtMs <= reconnectedAtMs ? true : undefined;
}

/** Returns true if an unfinished job may have no message. A job that has split has a stored copy. */
export function mayLackMessage(record: JobRecord | undefined): boolean {
  return record?.mayLackMessage === true && !isFinal(record.state) && record.group === undefined;
}

/**
 * Marks jobs as failed when an operator drops their messages or timers. A job's status is a
 * _record_ in the companion (the store alongside the broker), which would otherwise stay `waiting`.
 *
 * The job's parent then stops waiting for it, and the job's id can be reused. Dropping a dead
 * letter, redriving and editing never end a job.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { versionOf } from "../../companion/timers/versions.ts";
import { failJobOfMessage } from "../../jobs/ending.ts";
import { Groups } from "../../jobs/groups.ts";
import { DROPPED_ERROR } from "../../jobs/record_format.ts";
import { Records } from "../../jobs/record_store.ts";
import { seedOf } from "../../jobs/split_messages.ts";
import { tryOptionalQuery } from "../model/location.ts";
import type { ParsedMessage } from "../model/message.ts";
import { hasCompanion } from "../reading/timers.ts";

/** The job-related part of a drop plan. It is empty if the store has no job records. */
export interface DroppedJobs {
  readonly notes?: readonly string[];
  readonly warnings?: readonly string[];
  /** Fails the jobs of dropped messages. Errors are returned, so that the drop still counts. */
  failJobs?(messages: readonly ParsedMessage[]): Promise<Error[]>;
}

/**
 * Prepares to fail the jobs of a drop, if the store has any job records. Call it after scanning the
 * queue: a record is stored before its message is published, so the check covers those scanned.
 */
export async function planJobFailures(
  bq: BabelQueue,
  signal: AbortSignal | undefined,
): Promise<DroppedJobs> {
  if (!hasCompanion(bq)) return {};
  const link = await linkOf(bq);
  const { calls, names } = link;
  // Credentials created only for drops may not be allowed to list records. Catch the error inside
  // the call, so that it does not count as an outage. `tryOptionalQuery` returns undefined on other failures.
  const firstRecords = await tryOptionalQuery(bq, signal, () =>
    calls.call(
      "read jobs",
      (store, signal) => store.list(names.jobs, { max: 1 }, signal).catch(() => undefined),
    ));
  if (firstRecords === undefined) {
    return {
      warnings: [
        "The job records in the companion could not be read. If any of these messages are jobs, " +
        "the drop will not mark them as failed, so they will still appear to be waiting.",
      ],
    };
  }
  if (firstRecords.length === 0) return {};
  const records = new Records(link);
  const groups = new Groups(records);
  return {
    notes: ["If a dropped message is itself a job, that job will be marked as failed."],
    async failJobs(messages): Promise<Error[]> {
      // Calls that pass the same `batchKey` object may share their reads.
      const [error, batchKey] = [new Error(DROPPED_ERROR), {}];
      const results = await Promise.allSettled(
        messages.map(({ id, queue, urn, stored: { body } }) => {
          const [messageVersion, seed] = [versionOf(body), seedOf(body)];
          const droppedMessage = { id, queue, urn, messageVersion, seed, error };
          return failJobOfMessage(records, groups, droppedMessage, undefined, batchKey);
        }),
      );
      const firstRejection = results.find((result) => result.status === "rejected");
      if (firstRejection === undefined) return [];
      const { reason: cause } = firstRejection;
      const rejectedIds = messages.filter((_, index) => results[index]!.status === "rejected")
        .map(({ id }) => `'${id}'`).join(", ");
      const text = `Cannot mark the dropped messages' jobs as failed: ${messageOf(cause)}. Use ` +
        `'bq jobs cancel' on any of these jobs that are still waiting: ${rejectedIds}`;
      const code = codeOf(cause) === "closed" ? "closed" : "connection";
      return [new BabelQueueError(code, text, { cause })];
    },
  };
}

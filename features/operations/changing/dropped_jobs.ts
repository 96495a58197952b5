/**
 * Ends the jobs whose messages or timers an operator drops.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { codeOf, messageOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { versionOf } from "../../companion/timers/versions.ts";
import { endJobOf } from "../../jobs/ending.ts";
import { Groups } from "../../jobs/groups.ts";
import { Records } from "../../jobs/records.ts";
import { aside } from "../model/location.ts";
import type { Examined } from "../model/message.ts";
import { hasCompanion } from "../reading/timers.ts";

/** What jobs add to the plan of a drop. It is empty where the store has no records. */
export interface DroppedJobs {
  readonly notes?: readonly string[];
  readonly warnings?: readonly string[];
  /** Ends the jobs of messages that are gone. It returns its error, because the drop counts all the same. */
  end?(messages: readonly Examined[]): Promise<Error[]>;
}

/** Asks the store once whether it has records. A record is stored before its message, so call it after the scan. */
export async function droppedJobsOf(
  bq: BabelQueue,
  signal: AbortSignal | undefined,
): Promise<DroppedJobs> {
  if (!hasCompanion(bq)) return {};
  const link = await linkOf(bq);
  const { calls, names } = link;
  if (!calls.swaps || !calls.finds) return {};
  // A login that was made for drops may lack the right, and that is no outage.
  const first = await aside(bq, signal, () =>
    calls.call(
      "read jobs",
      (store, signal) => store.list(names.jobs, { max: 1 }, signal).catch(() => undefined),
    ));
  if (first === undefined) {
    return { warnings: ["If some are jobs, those stay waiting: the companion could not be read."] };
  }
  if (first.length === 0) return {};
  const records = new Records(link);
  const groups = new Groups(records);
  return {
    notes: ["A job that waits for one of them becomes failed."],
    async end(messages): Promise<Error[]> {
      const [error, caller] = [new Error("An operator has dropped its message"), {}];
      const results = await Promise.allSettled(
        messages.map(({ id, queue, urn, stored }) => {
          const ended = { id, queue, urn, messageVersion: versionOf(stored.body), error };
          return endJobOf(records, groups, ended, undefined, caller);
        }),
      );
      const failure = results.find((one) => one.status === "rejected");
      if (failure === undefined) return [];
      const { reason: cause } = failure;
      const ids = messages.filter((_, at) => results[at]!.status === "rejected")
        .map(({ id }) => `'${id}'`).join(", ");
      const text = `Cannot end the jobs of dropped messages: ${messageOf(cause)}. ` +
        `Use 'bq jobs cancel' for those that still wait: ${ids}`;
      const code = codeOf(cause) === "closed" ? "closed" : "connection";
      return [new BabelQueueError(code, text, { cause })];
    },
  };
}

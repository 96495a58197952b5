/**
 * Updates the records of failed jobs around each batch of a redrive or an edit, by the rules of
 * `features/jobs/redriving.ts`. A redrive needs no companion, so if the companion is down or
 * refuses the write, the messages are still sent, and their jobs stay `failed` until they start.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { messageOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { dropTimers } from "../../companion/timer_changes.ts";
import { Records } from "../../jobs/record_store.ts";
import { fallbackTimerOf, markRedriven, type Redrive, undoRedrive } from "../../jobs/redriving.ts";
import type { BeforeMoves, Move, Step } from "../../redrive/batch.ts";
import { findJobsById } from "../model/job_records.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { ParsedMessage } from "../model/message.ts";
import { hasCompanion } from "../reading/timers.ts";
import { toResentMessage } from "./retry_writes.ts";

/** Returns the hook for a pass over the dead-letter queue `source`, if there is a companion. */
export function trackRedrivenJobs(bq: BabelQueue, source: string): BeforeMoves | undefined {
  if (!hasCompanion(bq)) return undefined;
  // After one failure, later batches do not wait for the companion.
  let isStoreUsable = true;
  return async (moves) => {
    if (!isStoreUsable) return undefined;
    const letters = moves.filter((move) => isForOwnGroup(bq, move)).map((move) => ({
      move,
      letter: new ParsedMessage(source, move.delivery, bq.internals.limits),
    }));
    const ids = letters.map(({ letter }) => letter.id);
    const jobs = await tryOptionalQuery(bq, undefined, () => findJobsById(bq, ids));
    isStoreUsable = jobs !== undefined;
    const failedIds = new Set(jobs?.filter(({ state }) => state === "failed").map(({ id }) => id));
    if (failedIds.size === 0) return undefined;

    const records = new Records(await linkOf(bq));
    const batchKey = {};
    const marks = await Promise.all(
      // Deleting the id takes only the first of a job's dead letters.
      letters.filter(({ letter }) => failedIds.delete(letter.id)).map(async ({ move, letter }) => {
        const redrive = toRedrive(records, move, letter);
        const timer = fallbackTimerOf(records, redrive);
        const replaced = await markRedriven(records, redrive, timer, batchKey).catch(() => {
          isStoreUsable = false;
          return undefined;
        });
        return { id: letter.id, delivery: move.delivery, timer, replaced };
      }),
    );
    return async (sent) => {
      // `replaced` is the job's failed record, and is set only if the write is known to be stored.
      const stored = marks.filter(({ replaced }) => replaced !== undefined);
      // A write that failed may still have been stored. Its timer must go if the message was sent,
      // and must otherwise stay, to send the message of the waiting job.
      const needless = marks.filter(({ replaced, delivery }) => replaced || sent.has(delivery));
      try {
        await Promise.all(
          stored.filter(({ delivery }) => !sent.has(delivery))
            .map(({ id, replaced, timer }) => undoRedrive(records, id, replaced!, timer, batchKey)),
        );
        if (needless.length > 0) await dropTimers(records.link, needless.map(({ timer }) => timer));
      } catch (cause) {
        if (stored.length > 0) throw leftoverTimersError(stored.map(({ id }) => id), cause);
      }
    };
  };
}

/** On Kafka and Pulsar, another group's dead letter may have a job's id without being that job. */
function isForOwnGroup({ transport }: BabelQueue, { delivery, to }: Move & Step): boolean {
  const { copyFor } = delivery;
  return !copyFor || copyFor === (transport.forCompanion?.copyFor?.(to) ?? copyFor);
}

function toRedrive(records: Records, move: Move & Step, letter: ParsedMessage): Redrive {
  const { id, urn, bodyDigest, ageStartMs, stored: { copyFor } } = letter;
  return {
    id,
    urn,
    queue: move.to,
    message: toResentMessage(records.link, move.delivery, { ...move, copyFor }),
    retried: { digest: bodyDigest, failedAtMs: ageStartMs ?? 0 },
  };
}

function leftoverTimersError(ids: readonly string[], cause: unknown): BabelQueueError {
  const text = `Cannot finish redriving jobs: ${messageOf(cause)}. Copies of their messages are ` +
    "left in the companion, and a worker will send them, so these jobs may run twice: " +
    ids.map((id) => `'${id}'`).join(", ");
  return new BabelQueueError("connection", text, { cause });
}

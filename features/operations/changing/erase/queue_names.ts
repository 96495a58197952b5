/**
 * Notices when an erasure is given a wrong queue name, so that a mistyped name does not look like a
 * queue without the customer's data.
 *
 * @module
 */

import { nearest } from "../../../../internal/util/nearest.ts";
import { companionAdmin } from "../../../companion/admin.ts";
import { removesInPlace } from "../../../redrive/source.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import { tryOptionalQuery } from "../../model/location.ts";
import { resolveQueues } from "../../reading/queues.ts";
import { Survey } from "../../status/survey.ts";
import type { Erasure } from "./context.ts";
import { FieldChecks } from "./field_checks.ts";
import { queueGap } from "./gaps.ts";
import { MessageSearch, queueOfRow } from "./message_search.ts";

export async function misnamedQueueGaps(erasure: Erasure): Promise<ErasureGap[]> {
  const { bq, queues, records, tracker: { signal } } = erasure;
  if (queues === undefined) return [];
  await bq.connect(signal && { signal });
  const timerQueues = records ? await (await companionAdmin(bq)).queues() : [];
  const survey = new Survey(bq, signal, timerQueues);
  const gaps: ErasureGap[] = [];
  let otherQueues: string[] | undefined;
  for (const queue of new Set(queues)) {
    const { absenceText, isMissing } = await survey.checkQueue(queue);
    if (absenceText === undefined) continue;
    if (isMissing || /[*,]/.test(queue)) {
      const nextStep = `Correct the name, or leave it out.${await survey.hintFor(queue)}`;
      gaps.push(queueGap(queue, "hidden", "the broker has no such queue", nextStep));
    } else if (removesInPlace(bq.transport)) {
      // On Redis an empty queue has no key, so only data under a similar name shows a mistake.
      otherQueues ??= [...timerQueues, ...await listQueues(erasure), ...await outboxQueues(erasure)]
        .filter((name) => !queues.includes(name));
      const similarNames = otherQueues.filter((name) => nearest(queue, [name]) !== undefined);
      const similarName = await findQueueWithData(erasure, similarNames);
      if (similarName === undefined) continue;
      // The similar queue may be another tenant's, where the same id means another customer.
      const text = `it is empty or misnamed, and the filter matches data in '${similarName}'`;
      const nextStep = `If the name is right, nothing is left in it. Erase '${similarName}' only ` +
        "if you meant that queue, because its id may belong to another customer.";
      gaps.push(queueGap(queue, "hidden", text, nextStep));
    }
  }
  return gaps;
}

async function listQueues({ bq, tracker }: Erasure): Promise<string[]> {
  const listed = await tryOptionalQuery(
    bq,
    tracker.signal,
    (signal) => resolveQueues(bq, undefined, signal),
  );
  return listed?.pairs.map(({ queue }) => queue) ?? [];
}

/** A queue whose messages are all still in the outbox is unknown to the broker. */
async function outboxQueues({ outbox, tracker }: Erasure): Promise<Set<string>> {
  const queues = new Set<string>();
  if (!outbox) return queues;
  for await (const page of outbox.allRows?.() ?? []) {
    tracker.signal?.throwIfAborted();
    for (const row of page) queues.add(queueOfRow(row));
  }
  return queues;
}

async function findQueueWithData(erasure: Erasure, queues: string[]): Promise<string | undefined> {
  if (queues.length === 0) return undefined;
  // The messages of a queue that is not erased must not affect the erasure's own field checks.
  const fieldChecks = new FieldChecks(erasure.customer);
  const { sightings } = await new MessageSearch({ ...erasure, fieldChecks }, [...new Set(queues)])
    .run();
  return sightings[0]?.traits.queue;
}

/**
 * Plans the erasure of one customer's data. The plan is one search (`survey.ts`). Its `apply`
 * repeats that search and the removal (`removal.ts`) until nothing is left (`passes.ts`).
 *
 * @module
 */

import { BabelQueueError } from "../../../../core/errors.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  type OptionCheck,
  refuseOption,
  text,
} from "../../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import { linkOf } from "../../../companion/admin.ts";
import { Records } from "../../../jobs/record_store.ts";
import { removesInPlace } from "../../../redrive/source.ts";
import type { EraseOptions, ErasureCount, ErasurePlan } from "../../model/erasure.ts";
import { locationOf } from "../../model/location.ts";
import { outboxStore } from "../../reading/outbox_jobs.ts";
import { queueList } from "../../reading/queues.ts";
import { hasCompanion } from "../../reading/timers.ts";
import { isLog } from "./broker_limits.ts";
import { type Erasure, Tracker } from "./context.ts";
import { Customer } from "./customer.ts";
import { FieldChecks } from "./field_checks.ts";
import { runPasses } from "./passes.ts";
import { misnamedQueueGaps } from "./queue_names.ts";
import { countsOf, survey } from "./survey.ts";

const someQueues: OptionCheck = (name, value) => {
  queueList(name, value);
  if ((value as string[]).length === 0) refuseOption(name, value, "at least one queue name");
};

const storeOrFalse: OptionCheck = (name, value) => {
  if (value !== false) outboxStore(name, value);
};

const APPLY_CHECKS = { signal: abortSignal, onProgress: callable };
const PLAN_CHECKS = { ...APPLY_CHECKS, where: text, queues: someQueues, outbox: storeOrFalse };

/**
 * Plans to remove one customer's messages, dead letters, timers, schedules and outbox rows, and to
 * erase their jobs with all parts. It leaves whatever another customer shares, and names that as a
 * gap, like every place that it cannot see or clean. Finished jobs are left to expire.
 *
 * On a broker that browses by receiving, even the plan republishes the dead-letter queues. It never
 * republishes a work queue.
 *
 * @param bq The client, with the workers' companion.
 * @param options The filter that identifies the customer, the queues and the outbox store.
 * @returns A plan that removes nothing until you call its `apply`.
 * @throws {BabelQueueError} `invalid_option` for a filter that is not exact; `unsupported` if
 *   `queues` is omitted and the broker cannot list queues.
 *
 * @example Erase customer 4711
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { planErase } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: true });
 * for (const customer of [4711, 8]) await bq.publish("urn:babel:mail:send", { customer });
 * const plan = await planErase(bq, { where: "data.customer=4711", outbox: false });
 * const { done, gaps } = await plan.apply();
 * assert.deepEqual({ done, gaps }, { done: 1, gaps: [] });
 * await bq.close();
 * ```
 */
export async function planErase(bq: BabelQueue, options: EraseOptions): Promise<ErasurePlan> {
  const { where, queues, outbox, ...reporting } = checkOptions(options ?? {}, PLAN_CHECKS);
  text("where", where);
  const customer = new Customer(where);
  const records = hasCompanion(bq) ? new Records(await linkOf(bq)) : undefined;
  // The erasure awaits its own sweep, from which one in the background would hide records.
  if (records) records.sweepsAfterWrites = false;
  const erasure: Erasure = {
    bq,
    customer,
    fieldChecks: new FieldChecks(customer),
    queues,
    outbox,
    nameGaps: [],
    records,
    tracker: new Tracker(reporting),
  };
  erasure.nameGaps.push(...await misnamedQueueGaps(erasure));
  const found = await survey(erasure);
  const { gaps, completeAtMs } = found;
  const counts = countsOf(found);
  let isApplied = false;
  return {
    action: "erase",
    count: counts.total,
    counts: counts.list(),
    examined: erasure.tracker.examined,
    gaps,
    completeAtMs,
    location: locationOf(bq),
    notes: notesOf(erasure, counts.list()),
    async apply(options = {}) {
      const tracker = new Tracker(checkOptions(options, APPLY_CHECKS));
      if (isApplied) {
        throw new BabelQueueError("invalid_option", "Cannot apply a plan twice: create a new plan");
      }
      isApplied = true;
      return await runPasses({ ...erasure, tracker }, { gaps, completeAtMs });
    },
  };
}

function notesOf({ bq, customer, queues }: Erasure, counts: readonly ErasureCount[]): string[] {
  const has = (kind: ErasureCount["kind"]): boolean => counts.some((count) => count.kind === kind);
  return [
    ...customer.idLists.map(({ field, ids }) =>
      `The filter lists ${ids.length} ids in ${field}, and each is erased: '${ids.join("', '")}'.`
    ),
    counts.length > 0 && "No copy of the data is kept.",
    has("jobs") && "The jobs are cancelled, and lose their results, progress and errors.",
    has("schedules") && "An instance that declares one of the schedules again recreates it.",
    !removesInPlace(bq.transport) && !isLog(bq) &&
    "The other messages of a dead-letter queue may be republished to its end, in order.",
    queues && "Only the named queues are searched, and those of the customer's jobs and parts.",
  ].filter((note) => typeof note === "string");
}

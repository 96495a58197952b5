/**
 * Names the customer's messages that an erasure has found but cannot remove, as one gap for each
 * place and cause.
 *
 * @module
 */

import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import { AWAIT_RETENTION, DRAIN_QUEUE, isLog } from "./broker_limits.ts";
import { counted, queueGap } from "./gaps.ts";
import type { Sighting, Traits } from "./message_search.ts";

const NOUNS: Readonly<Record<Traits["kind"], string>> = {
  outboxRows: "outbox row",
  schedules: "schedule",
  timers: "timer",
  messages: "message",
  deadLetters: "dead letter",
};

export function leftMessageGaps(bq: BabelQueue, messages: readonly Sighting[]): ErasureGap[] {
  const groups = Map.groupBy(
    messages,
    ({ traits: { kind, owner, status, queue } }) =>
      `${kind} ${owner === "shared" ? owner : status} ${queue}`,
  );
  return [...groups.values()].map((group) => describe(bq, group[0]!.traits, group.length));
}

function describe(bq: BabelQueue, traits: Traits, count: number): ErasureGap {
  const { kind, owner, status, queue } = traits;
  const things = counted(count, NOUNS[kind]);
  if (owner === "shared") {
    const text = `the id is in ${things} together with other customers' ids`;
    const nextStep = "Edit or drop those yourself, or erase again once they are handled.";
    return queueGap(queue, "shared", text, nextStep);
  }
  if (status === "held" && kind === "outboxRows") {
    const text = `a relay holds ${things} of the customer`;
    return queueGap(queue, "held", text, "Erase again once the relay has finished with them.");
  }
  if (status === "held") {
    const nextStep = "Erase again once the handlers have returned. If their worker has died, " +
      "start another first.";
    return queueGap(queue, "held", `a worker holds ${things} of the customer`, nextStep);
  }
  if (status === "delayed") {
    const text = `the broker itself delays ${things} of the customer`;
    const nextStep = "Pause the queue before they are due, and erase again once they are ready.";
    return queueGap(queue, "notRemovable", text, nextStep);
  }
  const text = `${things} of the customer cannot be removed ` +
    (isLog(bq) ? "from the broker's log" : "without republishing the others");
  return queueGap(queue, "notRemovable", text, isLog(bq) ? AWAIT_RETENTION : DRAIN_QUEUE);
}

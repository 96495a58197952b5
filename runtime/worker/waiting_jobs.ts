/**
 * Shows the jobs feature which jobs are next in a worker's backlog. A _job_ is a message whose
 * status, progress and result are stored for its publisher to read.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { WaitingJob, WaitingJobs } from "../api/context.ts";
import { examine } from "../delivery/examine.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Backlog } from "../flow/backlog.ts";

export function waitingJobsIn(backlog: Backlog, env: DeliveryEnvironment): WaitingJobs {
  return {
    concurrency: env.flow.concurrency,
    next: (count) => backlog.nextToStart(count).flatMap((active) => jobOf(active, env)),
  };
}

/** Returns a waiting job, or `[]` for any other message. Its run reuses the decoded body. */
function jobOf(active: ActiveDelivery, env: DeliveryEnvironment): WaitingJob | [] {
  const examined = active.examined ?? orUndefined(() => examine(active.delivery, env));
  // A handler for an unknown URN may still be added, so such a result is not kept.
  if (examined?.next.kind !== "dispatch") return [];
  active.examined = examined;
  if (examined.next.route.around === undefined) return [];
  return { id: examined.message.messageId, delivery: active.delivery };
}

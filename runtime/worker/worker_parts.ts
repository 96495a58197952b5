/**
 * The parts of a `Worker` that its periodic checks, its health report and the companion read.
 *
 * @module
 */

import type { Gate } from "../flow/gate.ts";
import type { Seat } from "../priority/seat.ts";
import type { DeliveryManager } from "./delivery_manager.ts";
import type { IdleSlotWatchEnvironment } from "./idle_slot_watch.ts";
import type { Receivers } from "./receivers.ts";
import type { StallWatchEnvironment } from "./stall_watch.ts";

export interface WorkerParts {
  readonly env: StallWatchEnvironment & IdleSlotWatchEnvironment;
  readonly gate: Gate;
  readonly receivers: Receivers;
  readonly manager: DeliveryManager;
  /** Undefined unless the queue is in the option `priority`. */
  readonly seat: Seat | undefined;
}

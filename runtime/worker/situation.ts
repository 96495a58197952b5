/**
 * A worker's state and parts, as its rules, its periodic checks, its health report and the
 * companion read them.
 *
 * @module
 */

import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Gate } from "../flow/gate.ts";
import type { Seat } from "../priority/seat.ts";
import type { DeliveryManager } from "./delivery_manager.ts";
import type { Receivers } from "./receivers.ts";
import type { StopDeadlines } from "./stop_deadlines.ts";
import type { WorkerState } from "./worker_state.ts";

/** The worker keeps this object current. Times are by `Clock.elapsed`. */
export interface Situation {
  readonly state: WorkerState;
  /** The number of messages received and not requeued. It is compared with `maxMessages`. */
  readonly receivedCount: number;
  readonly startedAtMs: number;
  readonly stop: Pick<StopDeadlines, "plan" | "drainsUntilMs">;
  readonly env: DeliveryEnvironment;
  readonly gate: Gate;
  readonly receivers: Receivers;
  readonly manager: DeliveryManager;
  /** Undefined unless the queue is in the option `priority`. */
  readonly seat: Seat | undefined;
}

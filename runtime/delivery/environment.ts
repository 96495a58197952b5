/**
 * The dependencies that all parts of one worker share.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { Deadlines } from "../../internal/util/deadlines.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import type { Connection } from "../connection/connection.ts";
import type { Choices } from "./choices.ts";
import type { CompanionSlot } from "./companion_link.ts";
import type { WorkerLink } from "./worker_link.ts";
import type { EventHub } from "../api/events.ts";
import type { HandlerRunner } from "./handler.ts";
import type { KeptContext } from "../../internal/util/async_context.ts";
import type { Mode } from "./mode.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { Router } from "../api/router.ts";
import type { WorkerOptions } from "../api/run_options.ts";
import type { ClientIsolation } from "../isolation/client_isolation.ts";
import type { TimeSlice } from "./time_slice.ts";
import type { Tally } from "./waits.ts";

export interface ClientEnvironment {
  readonly transport: Pick<Transport, "policy" | "subscribe">;
  readonly connection: Pick<Connection, "ready" | "backOff" | "connects">;
  /**
   * The name of the client's transport. It is undefined if the messages are pushed, or may be
   * stored in a companion outside the process.
   */
  readonly transportName?: string | undefined;
  /** Returns true if a queue's messages must keep their position, and so cannot be republished. */
  staysInPlace(queue: string): boolean;
  /** Returns the topic or address that feeds a queue, if it has one. */
  sourceOf?(queue: string): string | undefined;
  /** Asks the broker how many messages are waiting on a queue. */
  countWaiting(queue: string): Promise<number>;
  /** Returns true if the broker would allow `concurrency.fair` on a queue. */
  supportsFairOption(queue: string): boolean;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  readonly hub: EventHub;
  readonly router: Router;
  readonly runner: HandlerRunner;
  /** Yields to the event loop when handlers have kept it busy for too long. */
  readonly slice: TimeSlice;
  /** Coordinates how the client's queues isolate messages that may have crashed a worker. */
  readonly isolation: ClientIsolation;
  /** The store alongside the broker that keeps timers, schedules and worker status, if any. */
  readonly companion?: CompanionSlot<WorkerLink> | undefined;
  /** The once-only warnings that have already been emitted. */
  readonly warned: Set<string>;
}

export interface DeliveryEnvironment extends ClientEnvironment, WorkerOptions {
  /** How the worker behaves on this broker. */
  readonly choices: Choices;
  /** How the worker behaves for its caller: `run`, `consume`, or a sender that pushes messages. */
  readonly mode: Mode;
  readonly deadlines: Deadlines;
  /** The number and size of the waiting deliveries, and the busy slots. */
  readonly tally: Tally;
  /** Runs work in the worker's async context, instead of the current message's. */
  readonly inWorkerContext: KeptContext;
  /** Schedules the worker to settle, start and receive messages at the end of this tick. */
  wake(): void;
}

/**
 * Counts the handler slots that the queue's own `concurrency` leaves. A delivery keeps its slot while
 * it waits for a dependency.
 */
export function ownSlots({ flow, tally }: Pick<DeliveryEnvironment, "flow" | "tally">): number {
  return flow.concurrency - tally.busySlots - tally.withSlot.count;
}

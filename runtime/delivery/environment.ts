/**
 * What the parts of one worker share.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { Deadlines } from "../../internal/util/deadlines.ts";
import type { Transport } from "../../transports/kit/transport.ts";
import type { Choices } from "./choices.ts";
import type { CompanionSlot } from "./companion_link.ts";
import type { EventHub } from "../api/events.ts";
import type { HandlerRunner } from "./handler.ts";
import type { KeptContext } from "./kept_context.ts";
import type { Mode } from "./mode.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { Router } from "../api/router.ts";
import type { WorkerOptions } from "../api/run_options.ts";
import type { ClientIsolation } from "../isolation/client_isolation.ts";
import type { TimeSlice } from "./time_slice.ts";
import type { Tally } from "./waits.ts";

/** The parts of its client that a worker uses for a delivery. */
export interface ClientEnvironment {
  readonly transport: Pick<Transport, "policy" | "subscribe">;
  /** Returns true for a queue on which no copy may replace a message. */
  staysInPlace(queue: string): boolean;
  /** Returns the topic or address that feeds a queue, if it has one. */
  sourceOf?(queue: string): string | undefined;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  readonly hub: EventHub;
  readonly router: Router;
  readonly runner: HandlerRunner;
  readonly slice: TimeSlice;
  readonly isolation: ClientIsolation;
  readonly companion?: CompanionSlot | undefined;
  /** Warnings that were emitted and are emitted once only. */
  readonly warned: Set<string>;
}

/** The same with the options, choices and deadlines of one worker. */
export interface DeliveryEnvironment extends ClientEnvironment, WorkerOptions {
  readonly choices: Choices;
  readonly mode: Mode;
  readonly deadlines: Deadlines;
  readonly tally: Tally;
  readonly inWorkerContext: KeptContext;
  /** Lets the worker settle, start and receive at the end of this tick. */
  wake(): void;
}

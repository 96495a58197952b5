/**
 * Builds the state that all processes share in a _history_: one simulated run, in which a seed
 * determines the broker's behaviour, the clients' options, the messages and the faults.
 *
 * @module
 */

import type { BabelQueueOptions } from "../../runtime/api/options.ts";
import { Broker } from "./broker.ts";
import { Chance } from "./chance.ts";
import { Faults } from "./faults.ts";
import type { FlowControl } from "./flow/control.ts";
import { withFlow } from "./flow/plan.ts";
import { Limits } from "./flow/store.ts";
import { Log } from "./log.ts";
import { Messages } from "./message.ts";
import { drawPlan, type Plan } from "./plan.ts";
import { Time } from "./time.ts";

/** Microtask turns per step of a `flow` history, where plugins and batches chain more promises. */
const FLOW_MICROTASK_TURNS = 96;

/**
 * A `flow` history has pauses, circuit breakers, rate limits, keys and batches, and a `plain` one
 * has none of these. A `features` history uses a separate broker model, in `features/`.
 */
export type HistoryKind = "plain" | "flow" | "features";

/** The shared state of a history: the broker and everything around it. */
export interface Simulation {
  /** The seeded random number generator. */
  readonly chance: Chance;
  readonly time: Time;
  readonly log: Log;
  /** The configuration that the seed has chosen. */
  readonly plan: Plan;
  readonly faults: Faults;
  readonly broker: Broker;
  readonly messages: Messages;
  /** The store for shared rate limits. */
  readonly limits: Limits;
}

/** Creates the shared state for a seed. With `isTraced`, the log keeps every step. */
export function createSimulation(seed: number, isTraced: boolean, kind: HistoryKind): Simulation {
  const chance = new Chance(seed);
  const time = new Time(chance, kind === "flow" ? FLOW_MICROTASK_TURNS : undefined);
  const log = new Log(time, isTraced);
  const plan = kind === "flow" ? withFlow(drawPlan(chance), chance) : drawPlan(chance);
  const faults = new Faults(chance, log, kind === "flow");
  return {
    chance,
    time,
    log,
    plan,
    faults,
    broker: new Broker(plan.broker, time, log),
    messages: new Messages(),
    limits: new Limits(),
  };
}

/** A simulated process, as its transport and its handlers see it. */
export interface Host {
  readonly name: string;
  readonly simulated: Simulation;
  readonly options: BabelQueueOptions;
  /** The number of handler slots in each of the process's workers. */
  readonly concurrency: number;
  /** Set only for a worker with flow control, in a `flow` history. */
  readonly flow: FlowControl | undefined;
  /** False once the process has been killed. Its pending calls then never get a response. */
  readonly alive: boolean;
  /** True once the client's `close()` has resolved. */
  readonly closed: boolean;
  /** The process's wall-clock time, in Unix milliseconds. */
  readonly wallMs: number;
  /**
   * Records a fatal error from a broker call made in `step` of virtual time. Its worker must
   * now stop by a deadline. `pushed` identifies a worker that handles pushed (webhook) messages.
   */
  fatal(step: number, pushed: object | undefined): void;
}

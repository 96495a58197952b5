/**
 * The shared state of one history.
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

/** Turns of the promise queue in a step, where plugins and batches make the chains longer. */
const FLOW_TURNS = 96;

/**
 * `flow` histories have pauses, circuit breakers, rate limits, keys and batches, and `plain` ones have none.
 * Those of `features` have a broker of their own, in the folder of that name.
 */
export type HistoryKind = "plain" | "flow" | "features";

/** Everything that one history has in common. */
export interface SimulatedBroker {
  readonly chance: Chance;
  readonly time: Time;
  readonly log: Log;
  readonly plan: Plan;
  readonly faults: Faults;
  readonly broker: Broker;
  readonly messages: Messages;
  readonly limits: Limits;
}

/** Draws the shared state from a seed. */
export function makeFixture(seed: number, traced: boolean, kind: HistoryKind): SimulatedBroker {
  const chance = new Chance(seed);
  const time = new Time(chance, kind === "flow" ? FLOW_TURNS : undefined);
  const log = new Log(time, traced);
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

/** A process, as its transport and its handlers see it. */
export interface Host {
  readonly name: string;
  readonly simulated: SimulatedBroker;
  /** The options of its client. */
  readonly options: BabelQueueOptions;
  /** The handler slots of each of its workers. */
  readonly concurrency: number;
  /** Set where it controls its flow. */
  readonly flow: FlowControl | undefined;
  /** False once it was killed: nothing reaches it any more. */
  readonly alive: boolean;
  /** True if its `close()` has resolved. */
  readonly closed: boolean;
  /** Returns the time of its wall clock, in Unix milliseconds. */
  readonly wallMs: number;
  /** Records that an answer in this step reported a fatal error. */
  fatal(step: number, pushed: object | undefined): void;
}

/**
 * The shared state of one history.
 *
 * @module
 */

import type { BabelQueueOptions } from "../../runtime/options.ts";
import { Broker } from "./broker.ts";
import { Chance } from "./chance.ts";
import { Faults } from "./faults.ts";
import { Log } from "./log.ts";
import { Messages } from "./message.ts";
import { drawPlan, type Plan } from "./plan.ts";
import { Time } from "./time.ts";

/** Everything that one history has in common. */
export interface SimulatedBroker {
  readonly chance: Chance;
  readonly time: Time;
  readonly log: Log;
  readonly plan: Plan;
  readonly faults: Faults;
  readonly broker: Broker;
  readonly messages: Messages;
}

/** Draws the shared state from a seed. */
export function makeFixture(seed: number, traced: boolean): SimulatedBroker {
  const chance = new Chance(seed);
  const time = new Time(chance);
  const log = new Log(time, traced);
  const plan = drawPlan(chance);
  const faults = new Faults(chance, log);
  return {
    chance,
    time,
    log,
    plan,
    faults,
    broker: new Broker(plan.broker, time, log),
    messages: new Messages(),
  };
}

/** A process, as its transport and its handlers see it. */
export interface Host {
  readonly name: string;
  readonly simulated: SimulatedBroker;
  /** The options of its client. */
  readonly options: BabelQueueOptions;
  /** False once it was killed: nothing reaches it any more. */
  readonly alive: boolean;
  /** True if its `close()` has resolved. */
  readonly closed: boolean;
  /** Returns the time of its wall clock, in Unix milliseconds. */
  readonly wallMs: number;
  /** Records that an answer in this step reported a fatal error. */
  fatal(step: number): void;
}

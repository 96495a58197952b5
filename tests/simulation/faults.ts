/**
 * Lists the faults that the simulation can inject, and chooses those of one _history_ (the
 * simulation of one seed). Code that could fail calls `Faults.strikes` to find out if it should.
 *
 * @module
 */

import type { Chance } from "./chance.ts";
import type { Log } from "./log.ts";

/**
 * The faults that any history may have. Most are named after the call that fails, and how:
 *
 * - A transport call `throws` synchronously or `rejects` asynchronously. `fatal` is a fatal error.
 * - `hangs` gets no reply, and `late` gets a delayed one.
 * - A call goes wrong either `before` or `after` it takes effect at the broker.
 * - A handler that is `deaf` ignores its abort signal, and an `odd` one throws a non-`Error`.
 */
export const FAULTS = [
  "open throws",
  "open rejects",
  "open fatal",
  "open hangs",
  "subscribe throws",
  "subscribe rejects",
  "subscribe fatal",
  "subscribe hangs",
  "receive throws",
  "receive rejects",
  "receive fatal",
  "receive hangs",
  "receive late",
  "receive gives more",
  "message doubled",
  "settle throws",
  "settle fails before",
  "settle fails after",
  "settle hangs before",
  "settle hangs after",
  "settle late",
  "settle write fails",
  "settle write unsure",
  "extend throws",
  "extend rejects",
  "extend null",
  "extend hangs",
  "extend late",
  "lock lost",
  "publish throws",
  "publish rejects",
  "publish fails",
  "publish uncertain",
  "publish hangs",
  "publish late",
  "subscription close throws",
  "subscription close hangs",
  "subscription close rejects",
  "transport close throws",
  "transport close hangs",
  "transport close rejects",
  "handler throws",
  "handler throws odd",
  "handler gives up",
  "handler postpones",
  "handler hangs",
  "handler slow",
  "handler deaf",
  "handler blocks",
  "handler publishes",
  "handler stops",
  "handler closes",
  "handler kills",
  "connection drops",
  "process killed",
  "clock jumps",
  "asked to stop",
] as const;

/** Additional faults for histories with flow control, such as pauses and rate limits. */
export const FLOW_FAULTS = [
  "operator pauses",
  "operator resumes",
  "handler pauses",
  "listener pauses",
  "listener resumes",
  "listener stops",
  "handler meets a 429",
  "handler defers",
  "handler lacks a dependency",
  "item fails",
  "plugin throws",
  "plugin lacks a dependency",
  "store throws",
  "store rejects",
  "store hangs",
  "store late",
  "work is pushed",
] as const;

export type Fault = typeof FAULTS[number] | typeof FLOW_FAULTS[number];

/** Makes `drawFaults` enable just one to four faults. These entries are half of its choices. */
const FEW_FAULTS_SENTINELS: readonly number[] = [-1, -1, -1, -1];

/** Each of these faults ends a whole `run` or `consume` call, so they are kept rare. */
const RUN_ENDING_FAULTS: ReadonlySet<Fault> = new Set<Fault>([
  "open fatal",
  "subscribe fatal",
  "receive fatal",
  "handler closes",
  "handler stops",
  "listener stops",
]);

/**
 * The faults that are enabled in one history, each with its probability. Each seed enables its own
 * subset, because a history with a few faults reaches states that a history with all never does.
 */
export class Faults {
  readonly #chance: Chance;
  readonly #probabilities: Map<Fault, number> = new Map();
  readonly #log: Log;
  #isHealed = false;

  constructor(chance: Chance, log: Log, hasFlowControl: boolean) {
    this.#chance = chance;
    this.#log = log;
    const flowFaultShare = hasFlowControl ? chance.pick([0.1, 0.3, 0.5]) : 0;
    for (
      const fault of [
        ...drawFaults(chance),
        ...FLOW_FAULTS.filter(() => chance.hits(flowFaultShare)),
      ]
    ) {
      const probability = chance.pick([0.02, 0.1, 0.3]);
      this.#probabilities.set(fault, RUN_ENDING_FAULTS.has(fault) ? probability / 5 : probability);
    }
  }

  /** The faults that are enabled in this history. */
  get enabled(): readonly Fault[] {
    return [...this.#probabilities.keys()];
  }

  /** Returns true if the fault is enabled. */
  isEnabled(fault: Fault): boolean {
    return this.#probabilities.has(fault);
  }

  /** Records a fault that `script.ts` has injected on its own schedule, without `strikes`. */
  recordInjected(fault: Fault): void {
    this.#log.seen.add(`fault ${fault}`);
  }

  /** Decides at random whether the fault occurs now. If so, logs it and returns true. */
  strikes(fault: Fault): boolean {
    if (this.#isHealed) return false;
    const probability = this.#probabilities.get(fault);
    if (probability === undefined || !this.#chance.hits(probability)) return false;
    this.#log.step("fault", fault);
    this.#log.seen.add(`fault ${fault}`);
    return true;
  }

  /** Turns all faults off for the rest of the history. */
  heal(): void {
    this.#isHealed = true;
  }

  get healed(): boolean {
    return this.#isHealed;
  }
}

/** Chooses the faults to enable: none, a random share of all, or one to four. */
function drawFaults(chance: Chance): readonly Fault[] {
  const enabledShare = chance.pick([0, 0.15, 0.3, 0.6, ...FEW_FAULTS_SENTINELS]);
  if (enabledShare >= 0) return FAULTS.filter(() => chance.hits(enabledShare));
  return Array.from({ length: chance.between(1, 4) }, () => chance.pick(FAULTS));
}

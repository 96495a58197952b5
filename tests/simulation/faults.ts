/**
 * Lists the faults that the simulation can inject, and chooses those of one _history_ (the
 * simulation of one seed). Code that could fail calls `Faults.strikes` to find out if it should.
 *
 * @module
 */

import type { Chance } from "./chance.ts";
import type { Log } from "./log.ts";

/** Everything that can go wrong during an `await`, or between two of them. */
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

/** One thing that can go wrong. */
export type Fault = typeof FAULTS[number] | typeof FLOW_FAULTS[number];

/** Choices for `drawFaults`: -1 means "just a few faults". Four of them make up half the draws. */
const JUST_A_FEW: readonly number[] = [-1, -1, -1, -1];

/** Each of these faults ends a whole `run` or `consume` call, so they are kept rare. */
const STOPPING_FAULTS: ReadonlySet<Fault> = new Set<Fault>([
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
  readonly #rates: Map<Fault, number> = new Map();
  readonly #log: Log;
  #isHealed = false;

  constructor(chance: Chance, log: Log, hasFlowControl: boolean) {
    this.#chance = chance;
    this.#log = log;
    const share = hasFlowControl ? chance.pick([0.1, 0.3, 0.5]) : 0;
    for (
      const fault of [
        ...drawFaults(chance),
        ...FLOW_FAULTS.filter(() => chance.hits(share)),
      ]
    ) {
      const rate = chance.pick([0.02, 0.1, 0.3]);
      this.#rates.set(fault, STOPPING_FAULTS.has(fault) ? rate / 5 : rate);
    }
  }

  /** The enabled faults. */
  get known(): readonly Fault[] {
    return [...this.#rates.keys()];
  }

  /** Returns true if the fault is enabled. */
  knows(fault: Fault): boolean {
    return this.#rates.has(fault);
  }

  /** Records a fault that `script.ts` has injected on its own schedule, without `strikes`. */
  struck(fault: Fault): void {
    this.#log.seen.add(`fault ${fault}`);
  }

  /** Decides at random whether the fault occurs now. If so, logs it and returns true. */
  strikes(fault: Fault): boolean {
    if (this.#isHealed) return false;
    const rate = this.#rates.get(fault);
    if (rate === undefined || !this.#chance.hits(rate)) return false;
    this.#log.step("fault", fault);
    this.#log.seen.add(`fault ${fault}`);
    return true;
  }

  /** Turns all faults off for the rest of the history. */
  heal(): void {
    this.#isHealed = true;
  }

  /** True once `heal` has been called. */
  get healed(): boolean {
    return this.#isHealed;
  }
}

/** Chooses the faults to enable: none, a random share of all, or one to four. */
function drawFaults(chance: Chance): readonly Fault[] {
  const share = chance.pick([0, 0.15, 0.3, 0.6, ...JUST_A_FEW]);
  if (share >= 0) return FAULTS.filter(() => chance.hits(share));
  return Array.from({ length: chance.between(1, 4) }, () => chance.pick(FAULTS));
}

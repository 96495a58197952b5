/**
 * Counts what the event of a trial has cost the healthy messages.
 *
 * @module
 */

import type { Books } from "./audit.ts";
import type { Ledger } from "./ledger.ts";
import { isRateLimit, killsFromOutside } from "./trial.ts";

/** Up to this number or share of the interrupted messages may have no neighbour by chance. */
const ALONE_BY_CHANCE = { count: 10, share: 0.1 };

/** The messages or clients that each check has found. */
export type Costs = Record<
  "ran alone" | "hoarded" | "starved" | "publisher cut off" | "worker cut off",
  readonly unknown[]
>;

/** One run of a handler on one message. */
interface Run {
  readonly n: number;
  readonly worker: number;
  /** The size of the worker's window at its start. */
  readonly window: number;
  isAlone: boolean;
  hasEnded: boolean;
}

export function costsOf(books: Books): Costs {
  const { hoarded, cutOff } = books.ledger;
  return {
    "ran alone": ranAlone(books),
    hoarded,
    starved: books.ledger.of("starved").map(({ forMs }) => `for ${forMs} ms`),
    "publisher cut off": cutOff.filter((client) => client === "publisher"),
    "worker cut off": cutOff.filter((client) => client === "worker"),
  };
}

/** Returns the messages whose handlers were running, for each kill. */
export function runningAtKills(ledger: Ledger): number[][] {
  const open = runsOf(ledger).filter(({ hasEnded }) => !hasEnded);
  return ledger.deaths.map((death) =>
    open.filter(({ worker }) => worker === death.worker).map(({ n }) => n)
  );
}

/**
 * One crash is no evidence against a message, so it must run beside others as before. A run without a neighbour counts
 * when the worker had room for one message only, or when more of the interrupted messages ran so than chance explains.
 */
function ranAlone({ plan: { trial }, ledger }: Books): number[] {
  if (!killsFromOutside(trial) || trial.handlers === 1 || isRateLimit(trial.feature)) return [];
  const crashesOf = (n: number): number =>
    ledger.deaths.filter(({ published }) => n < published).length;
  const alone = runsOf(ledger).filter(({ n, isAlone, hasEnded }) =>
    isAlone && hasEnded && crashesOf(n) <= 1
  );
  const interrupted = new Set(runningAtKills(ledger).flat());
  const again = alone.filter(({ n }) => interrupted.has(n));
  const { count, share } = ALONE_BY_CHANCE;
  const areTooMany = again.length > Math.max(count, share * interrupted.size);
  return alone.filter((run) => run.window === 1 || (areTooMany && again.includes(run)))
    .map(({ n }) => n);
}

function runsOf({ lines }: Ledger): Run[] {
  const runs: Run[] = [];
  for (const [worker, own] of Map.groupBy(lines, ({ worker }) => worker)) {
    let running: Run[] = [];
    let window = Infinity;
    for (const line of own) {
      if (line.is === "window") window = line.size;
      else if (line.is === "begun") {
        const run = { n: line.n, worker, window, isAlone: running.length === 0, hasEnded: false };
        if (running[0]) running[0].isAlone = false;
        running.push(run);
        runs.push(run);
      } else if (line.is === "done" || line.is === "failed" || line.is === "turnedAway") {
        const run = running.find(({ n }) => n === line.n);
        if (run) run.hasEnded = true;
        running = running.filter((other) => other !== run);
      }
    }
  }
  return runs;
}

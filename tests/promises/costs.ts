/**
 * Counts what a trial's event cost the healthy messages, for `audit.ts`. The checks are:
 *
 * - `ran alone`: a worker isolated a message that was in at most one crash.
 * - `hoarded`: a busy worker kept a message while another worker was idle.
 * - `starved`: CPU-bound handlers kept the event loop's timers from firing.
 * - `publisher cut off`, `worker cut off`: the client did not recover from a dropped connection.
 *
 * @module
 */

import type { AuditInput } from "./audit.ts";
import type { Ledger } from "./ledger.ts";
import { isRateLimit, killsFromOutside } from "./trial.ts";

/**
 * This count or share of the interrupted messages, whichever is larger, may run alone by chance.
 */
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
  /** The size of the worker's window when the run started. */
  readonly window: number;
  isAlone: boolean;
  hasEnded: boolean;
}

export function costsOf(input: AuditInput): Costs {
  const { hoarded, cutOff } = input.ledger;
  return {
    "ran alone": ranAlone(input),
    hoarded,
    starved: input.ledger.of("starved").map(({ forMs }) => `for ${forMs} ms`),
    "publisher cut off": cutOff.filter((client) => client === "publisher"),
    "worker cut off": cutOff.filter((client) => client === "worker"),
  };
}

/** Returns the messages whose handlers were running, for each kill. */
export function runningAtKills(ledger: Ledger): number[][] {
  const unfinished = runsOf(ledger).filter(({ hasEnded }) => !hasEnded);
  return ledger.deaths.map((death) =>
    unfinished.filter(({ worker }) => worker === death.worker).map(({ n }) => n)
  );
}

/**
 * Returns the messages that were isolated without cause. One crash is no evidence against a
 * message, so it must still run concurrently with others. A run that overlapped no other counts if
 * the worker's window was 1, or if more interrupted messages ran alone than chance explains.
 */
function ranAlone({ plan: { trial }, ledger }: AuditInput): number[] {
  if (!killsFromOutside(trial) || trial.handlers === 1 || isRateLimit(trial.feature)) return [];
  const crashesOf = (n: number): number =>
    ledger.deaths.filter(({ published }) => n < published).length;
  const alone = runsOf(ledger).filter(({ n, isAlone, hasEnded }) =>
    isAlone && hasEnded && crashesOf(n) <= 1
  );
  const interrupted = new Set(runningAtKills(ledger).flat());
  const rerunAlone = alone.filter(({ n }) => interrupted.has(n));
  const { count, share } = ALONE_BY_CHANCE;
  const areTooMany = rerunAlone.length > Math.max(count, share * interrupted.size);
  return alone.filter((run) => run.window === 1 || (areTooMany && rerunAlone.includes(run)))
    .map(({ n }) => n);
}

function runsOf({ lines }: Ledger): Run[] {
  const runs: Run[] = [];
  for (const [worker, workerLines] of Map.groupBy(lines, ({ worker }) => worker)) {
    let running: Run[] = [];
    let window = Infinity;
    for (const line of workerLines) {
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

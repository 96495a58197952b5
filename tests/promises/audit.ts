/**
 * Checks the ledger of a finished trial against the six promises, and counts what the trial's event
 * cost. The audit makes allowances for copies, timers and key order, and permits these repeats:
 *
 * - After a kill, as many messages as the killed worker held.
 * - On a quorum queue, a copy of any message from the third kill onwards.
 * - On Kafka, any number of repeats if a message kills its worker.
 * - Otherwise, unlimited repeats only after a lost connection or a frozen worker. CPU-bound
 *   handlers do not count as a freeze.
 *
 * @module
 */

import { isDeepStrictEqual } from "node:util";
import { type Costs, costsOf, runningAtKills } from "./costs.ts";
import type { Ledger } from "./ledger.ts";
import { backlogOf, bookingOf, isDelayed, traceIdOf, type WorkerPlan } from "./plan.ts";
import { countsCrashes, type SetUp } from "./setups.ts";
import { COMPANION, killsFromOutside, STORE_KILL, type Trial } from "./trial.ts";

/** What is known at the end of a trial. */
export interface Books {
  readonly plan: Pick<WorkerPlan, "trial" | "culprit">;
  readonly setUp: SetUp;
  readonly ledger: Ledger;
  /** The bodies in the dead-letter queue, ours and the broker's. */
  readonly records: readonly string[];
  /** The number of messages that are still on the queue. */
  readonly left: number;
}

/** A check that has failed, with the messages or clients that it failed for. */
export interface Finding {
  readonly check: string;
  readonly found: readonly unknown[];
}

/** Returns the checks that have failed, in the order of the promises. The costs come last. */
export function audit(books: Books): Finding[] {
  const checks: ((books: Books) => Findings | Costs)[] = [
    nothingLost,
    onlyFailuresDie,
    nothingTwice,
    inOrder,
    stallsAreTold,
    nothingLeaks,
    costsOf,
  ];
  return checks.flatMap((check) => Object.entries(check(books)))
    .filter(([, found]) => found.length > 0)
    .map(([check, found]) => ({ check, found }));
}

const DISCONNECTS: readonly Trial["event"][] = [
  "a restart of the broker",
  "a silent drop",
  STORE_KILL,
];

/** Returns true when a lost connection, or a lease that ended while a worker had no CPU, excuses any repeat. */
export function lostConnection({ plan, ledger }: Pick<Books, "plan" | "ledger">): boolean {
  return DISCONNECTS.includes(plan.trial.event) || ledger.of("frozen").length > 0;
}

type Findings = Record<string, readonly unknown[]>;

function serialsOf(lines: readonly object[]): number[] {
  return lines.map((line) => (line as { n: number }).n);
}

function deadOf({ records }: Books): number[] {
  return records.map((record) => JSON.parse(record).data.n);
}

function nothingLost(books: Books): Findings {
  const kept = new Set([...serialsOf(books.ledger.of("done")), ...deadOf(books)]);
  return { lost: [...books.ledger.confirmed.values()].filter((n) => !kept.has(n)) };
}

function onlyFailuresDie(books: Books): Findings {
  const { plan: { trial, trial: { event, feature }, culprit }, ledger } = books;
  const hasCulprit = (event === "a killer" && countsCrashes(trial)) || event === "a broken message";
  // Until the circuit has opened, an outage uses attempts.
  const mayDie = event === "an outage" && feature === "the breaker"
    ? serialsOf(ledger.of("failed"))
    : hasCulprit
    ? [culprit]
    : killsFromOutside(trial)
    ? lookGuilty(ledger)
    : [];
  const dead = deadOf(books);
  return {
    "healthy dead letters": dead.filter((n) => !mayDie.includes(n)),
    "without a record": hasCulprit && !dead.includes(culprit) ? [culprit] : [],
    "dropped": ledger.events("dropped").map(({ text }) => text),
  };
}

/** A message that was the only one running at two kills cannot be told from one that kills its worker. */
function lookGuilty(ledger: Ledger): number[] {
  const alone = runningAtKills(ledger).filter(({ length }) => length === 1).flat();
  return alone.filter((n, at) => alone.indexOf(n) < at);
}

/** The timers of one release, which arrive twice when their worker dies during it. See docs/reference/delays.md. */
const TIMERS_PER_RELEASE = 50;

/** A kill excuses the repeat of a message that the killed worker had handled, for as many as it held. */
function nothingTwice(books: Books): Findings {
  if (lostConnection(books)) return {};
  const { plan: { trial }, setUp, ledger, left } = books;
  const killed = ledger.deaths.map(({ worker }) => worker);
  // The leases of these trials are short, so a slow broker can end one. The worker must have said so.
  const lostLeases = (killed.length > 0 ? ledger.events("leaseLost") : [])
    .map(({ worker, messageId }) => `${worker} ${ledger.confirmed.get(messageId!)}`);
  const ends = [...ledger.of("done"), ...deadOf(books).map((n) => ({ n, worker: Infinity }))]
    .filter(({ n, worker }) => !lostLeases.includes(`${worker} ${n}`));
  const repeated = [...Map.groupBy(ends, ({ n }) => n).values()].flatMap((all) => all.slice(0, -1));
  const bySurvivors = serialsOf(repeated.filter(({ worker }) => !killed.includes(worker)));
  // A kill between the write of a copy and the acknowledgement of its original leaves both.
  const retried = serialsOf(ledger.of("failed"));
  const hasCopies = (n: number): boolean =>
    retried.includes(n) || isDelayed(n, trial) || trial.feature === "the plugins together" ||
    (setUp.requeuesCopies === true && killed.length > 2);
  // A message chooses its own moment to kill, so the ledger cannot wait for the commit before.
  const isBounded = !(setUp.commitsLater && trial.event === "a killer");
  // Any worker can handle the timers of a release that a kill has cut short, also one that holds few and dies later.
  const isTimer = (n: number): boolean =>
    isDelayed(n, trial) || (trial.feature === COMPANION && retried.includes(n));
  const releasedAgain = bySurvivors.filter(isTimer);
  const unexcused: number[] = [];
  for (const number of isBounded ? killed : []) {
    const own = serialsOf(repeated.filter(({ worker }) => worker === number))
      .sort((a, b) => Number(isTimer(a)) - Number(isTimer(b)));
    for (const n of own.slice(ledger.heldBy(number))) {
      const isExcused = isTimer(n) && releasedAgain.length < killed.length * TIMERS_PER_RELEASE &&
        releasedAgain.filter((other) => other === n).length < killed.length;
      (isExcused ? releasedAgain : unexcused).push(n);
    }
  }
  return {
    "repeated": [...Map.groupBy(bySurvivors, (n) => n)]
      .flatMap(([n, all]) => all.slice(hasCopies(n) ? killed.length : 0)),
    "repeated after a kill": unexcused,
    "would run again": Array.from({ length: left }, () => "?"),
  };
}

/**
 * Where the broker keeps the order of a key, it holds through a kill. Where `perKey` keeps it, the messages that
 * a killed worker held come late, and all others must be in order.
 */
function inOrder(books: Books): Findings {
  const { plan: { trial }, setUp, ledger } = books;
  const hasOneWorker = trial.event !== "clean restarts" && !lostConnection(books);
  const byWorker = trial.feature === "perKey" && setUp.order === "queue" && hasOneWorker;
  if (setUp.order !== "key" && !byWorker) return {};
  const deaths = byWorker ? ledger.deaths : [];
  let held = deaths.reduce((sum, { worker }) => sum + ledger.heldBy(worker), 0);
  const unexcused = lateOnes(books).filter((late) => !isQuorumException(books, late)).filter((
    { n, worker },
  ) => !deaths.some((death) => death.worker < worker && n < death.published) || held-- <= 0);
  return { "out of order": unexcused.map(({ n, after }) => `${n} after ${after}`) };
}

/** A message that was handled after a later one of its key. */
interface Late {
  readonly n: number;
  readonly after: number;
  readonly worker: number;
  readonly atMs: number;
}

/**
 * A quorum queue puts a requeued message behind those of an earlier pause, and one that is published at a pause can
 * pass it. The promises name this exception, and the worker must have warned of it.
 */
function isQuorumException({ plan: { trial }, ledger }: Books, { after, atMs }: Late): boolean {
  if (trial.setUp !== "rabbitmq quorum" || trial.event !== "pauses") return false;
  const secondPauseAtMs = ledger.events("paused")[1]?.atMs ?? Infinity;
  return (atMs >= secondPauseAtMs || after >= backlogOf(trial)) &&
    ledger.events("warning").some(({ code }) => code === "promiseLimited");
}

/** A message that has failed or was delayed arrives later, so it is left out. Of the others, the first success counts. */
function lateOnes({ plan: { trial }, ledger }: Books): Late[] {
  const seen = new Set(serialsOf(ledger.of("failed")));
  const latest = new Map<string, { n: number; worker: number; atMs: number }>();
  const late: Late[] = [];
  for (const line of ledger.of("done").toSorted((a, b) => a.atMs - b.atMs)) {
    const { n, worker, atMs } = line;
    if (seen.has(n) || isDelayed(n, trial)) continue;
    seen.add(n);
    const { tenant } = bookingOf(n, trial);
    const before = latest.get(tenant);
    // The clock cannot tell the order of two processes within a millisecond.
    const isKnown = before?.worker === worker || before?.atMs !== atMs;
    if (before !== undefined && before.n > n && isKnown) {
      late.push({ n, after: before.n, worker, atMs });
    } else latest.set(tenant, line);
  }
  return late;
}

/** That a stall is reported at all is what the trial waits for. */
function stallsAreTold({ ledger }: Books): Findings {
  const stalls = ledger.of("stall");
  return {
    "not in health()": stalls
      .filter(({ reason, sinceMs, health }) => !isDeepStrictEqual(health, { reason, sinceMs }))
      .map(({ reason }) => reason),
    "not in the metric":
      stalls.length > 0 && stalls.every(({ metric }) => !metric?.includes("reason="))
        ? stalls.map(({ reason }) => reason)
        : [],
  };
}

function nothingLeaks({ plan: { trial }, ledger, records }: Books): Findings {
  const mixed = ledger.of("begun").filter(({ n, secret, traceId, spanTraceId }) =>
    secret !== bookingOf(n, trial).secret || traceId !== traceIdOf(n) ||
    (spanTraceId !== undefined && spanTraceId !== traceId.replaceAll("-", ""))
  );
  const texts = [
    ...records,
    ...[...ledger.of("event"), ...ledger.of("span")].map(({ text }) => text),
  ];
  const isEncrypted = trial.feature === "the plugins together";
  return {
    "with the data or the trace of another": serialsOf(mixed),
    "with the error of another": records.filter((record) => {
      const row = /row (\d+)/.exec(record)?.[1];
      return row !== undefined && Number(row) !== JSON.parse(record).data.n;
    }),
    "in clear text": isEncrypted ? texts.filter((text) => text.includes("clear-text-")) : [],
  };
}

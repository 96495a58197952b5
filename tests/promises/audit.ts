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
 * `docs/reference/promises.md` lists the promises. Most findings identify a message by its
 * _serial_, `n`: its number in publish order.
 *
 * @module
 */

import { isDeepStrictEqual } from "node:util";
import { type Costs, costsOf, runningAtKills } from "./costs.ts";
import type { Ledger } from "./ledger.ts";
import { backlogOf, bookingOf, isDelayed, traceIdOf, type WorkerPlan } from "./plan.ts";
import { countsCrashes, type SetUp } from "./setups.ts";
import { COMPANION, killsFromOutside, OUTBOX_FAULTS, STORE_KILL, type Trial } from "./trial.ts";

/** What is known at the end of a trial. */
export interface AuditInput {
  readonly plan: Pick<WorkerPlan, "trial" | "culprit">;
  readonly setUp: SetUp;
  readonly ledger: Ledger;
  /** The bodies of the dead letters, whether a worker or the broker dead-lettered them. */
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
export function audit(input: AuditInput): Finding[] {
  const checks: ((input: AuditInput) => Findings | Costs)[] = [
    nothingLost,
    onlyFailuresAreDeadLettered,
    nothingTwice,
    inOrder,
    stallsAreReported,
    nothingLeaks,
    costsOf,
  ];
  return checks.flatMap((check) => Object.entries(check(input)))
    .filter(([, found]) => found.length > 0)
    .map(([check, found]) => ({ check, found }));
}

/** Returns one line for each finding, with its first few messages. */
export function describeFindings(findings: readonly Finding[]): string[] {
  return findings.map(({ check, found }) =>
    `${found.length} ${check}: ${found.slice(0, 12).join(", ")}`
  );
}

const DISCONNECTS: readonly Trial["event"][] = [
  "a restart of the broker",
  "a silent drop",
  STORE_KILL,
  OUTBOX_FAULTS,
];

/**
 * Returns true if a connection was lost, or a lease may have expired while a worker had no CPU
 * time. Either excuses any repeat.
 */
export function excusesAllRepeats({ plan, ledger }: Pick<AuditInput, "plan" | "ledger">): boolean {
  return DISCONNECTS.includes(plan.trial.event) || ledger.of("frozen").length > 0;
}

type Findings = Record<string, readonly unknown[]>;

function serialsOf(lines: readonly object[]): number[] {
  return lines.map((line) => (line as { n: number }).n);
}

function deadLetterSerials({ records }: AuditInput): number[] {
  return records.map((record) => JSON.parse(record).data.n);
}

/**
 * Promise 1: no message is acknowledged early. Every confirmed message must be handled or
 * dead-lettered.
 */
function nothingLost(input: AuditInput): Findings {
  const kept = new Set([...serialsOf(input.ledger.of("done")), ...deadLetterSerials(input)]);
  return { lost: [...input.ledger.confirmed.values()].filter((n) => !kept.has(n)) };
}

/**
 * Promise 2: the worker gives up only after a failure or repeated crashes. No trial may drop a
 * message.
 */
function onlyFailuresAreDeadLettered(input: AuditInput): Findings {
  const { plan: { trial, trial: { event, feature }, culprit }, ledger } = input;
  const hasCulprit = (event === "a killer" && countsCrashes(trial)) ||
    event === "a broken message" || event === OUTBOX_FAULTS;
  // Until the circuit has opened, an outage uses attempts.
  const allowedDeadLetters = event === "an outage" && feature === "the breaker"
    ? serialsOf(ledger.of("failed"))
    : hasCulprit
    ? [culprit]
    : killsFromOutside(trial)
    ? aloneAtTwoKills(ledger)
    : [];
  const dead = deadLetterSerials(input);
  return {
    "healthy dead letters": dead.filter((n) => !allowedDeadLetters.includes(n)),
    "missing from the dead-letter queue": hasCulprit && !dead.includes(culprit) ? [culprit] : [],
    "dropped": ledger.events("dropped").map(({ text }) => text),
  };
}

/** A message that ran alone during two kills looks the same as one that kills its worker. */
function aloneAtTwoKills(ledger: Ledger): number[] {
  const alone = runningAtKills(ledger).filter(({ length }) => length === 1).flat();
  return alone.filter((n, at) => alone.indexOf(n) < at);
}

/**
 * Maximum number of timers that a worker releases to the broker in one batch, unless due timers
 * have built up a backlog. If the worker dies during the release, they may arrive twice. See
 * `docs/reference/delays.md`.
 */
const TIMERS_PER_RELEASE = 50;

/**
 * Promise 3: pauses and clean shutdowns repeat nothing. A kill excuses repeats of messages that the
 * killed worker had handled, up to the number of messages that it held.
 */
function nothingTwice(input: AuditInput): Findings {
  if (excusesAllRepeats(input)) return {};
  const { plan: { trial }, setUp, ledger, left } = input;
  const killed = ledger.deaths.map(({ worker }) => worker);
  // Trials with kills have short leases, which can expire if the broker is slow. That excuses a
  // repeat only if the worker emitted `leaseLost`.
  const lostLeases = (killed.length > 0 ? ledger.events("leaseLost") : [])
    .map(({ worker, messageId }) => `${worker} ${ledger.confirmed.get(messageId!)}`);
  const completions = [
    ...ledger.of("done"),
    ...deadLetterSerials(input).map((n) => ({ n, worker: Infinity })),
  ]
    .filter(({ n, worker }) => !lostLeases.includes(`${worker} ${n}`));
  // Every completion of a message except the last was followed by a repeat.
  const repeated = [...Map.groupBy(completions, ({ n }) => n).values()].flatMap((all) =>
    all.slice(0, -1)
  );
  const bySurvivors = serialsOf(repeated.filter(({ worker }) => !killed.includes(worker)));
  // If a worker is killed after it publishes a copy but before it acknowledges the original, both
  // messages remain.
  const retried = serialsOf(ledger.of("failed"));
  const hasCopies = (n: number): boolean =>
    retried.includes(n) || isDelayed(n, trial) || trial.feature === "the plugins together" ||
    (setUp.requeuesCopies === true && killed.length > 2);
  // When a message kills its worker, the trial cannot first wait for the background commit.
  const isBounded = !(setUp.commitsLater && trial.event === "a killer");
  // If a kill interrupts a release, any worker may handle those timers. That includes a worker that
  // holds few messages and is killed later.
  const isTimer = (n: number): boolean =>
    isDelayed(n, trial) || (trial.feature === COMPANION && retried.includes(n));
  const releasedAgain = bySurvivors.filter(isTimer);
  const unexcused: number[] = [];
  for (const killedWorker of isBounded ? killed : []) {
    const workerRepeats = serialsOf(repeated.filter(({ worker }) => worker === killedWorker))
      .sort((a, b) => Number(isTimer(a)) - Number(isTimer(b)));
    for (const n of workerRepeats.slice(ledger.heldBy(killedWorker))) {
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
 * Promise 4: pauses keep the broker's per-key order. That order must hold even through a kill. If
 * only `perKey` orders the keys, the messages that a killed worker held may run late, and all
 * others must be in order.
 */
function inOrder(input: AuditInput): Findings {
  const { plan: { trial }, setUp, ledger } = input;
  const hasOneWorker = trial.event !== "clean restarts" && !excusesAllRepeats(input);
  const isOrderedByWorker = trial.feature === "perKey" && setUp.order === "queue" && hasOneWorker;
  if (setUp.order !== "key" && !isOrderedByWorker) return {};
  const deaths = isOrderedByWorker ? ledger.deaths : [];
  let allowance = deaths.reduce((sum, { worker }) => sum + ledger.heldBy(worker), 0);
  const unexcused: Late[] = [];
  for (const late of lateMessages(input)) {
    if (isQuorumException(input, late)) continue;
    const { n, worker } = late;
    const mayHaveBeenHeld = deaths.some((death) => death.worker < worker && n < death.published);
    if (!mayHaveBeenHeld || allowance <= 0) unexcused.push(late);
    else allowance--;
  }
  return { "out of order": unexcused.map(({ n, after }) => `${n} after ${after}`) };
}

/**
 * Message `n` was handled after message `after`, which has the same key and was published later.
 */
interface Late {
  readonly n: number;
  readonly after: number;
  readonly worker: number;
  readonly atMs: number;
}

/**
 * A quorum queue puts a requeued message after the messages that an earlier pause requeued, and a
 * message published during a pause can overtake it. This is the documented exception
 * `rabbitmqQuorumOrder`, and the worker must have warned about it.
 */
function isQuorumException(
  { plan: { trial }, ledger }: AuditInput,
  { after, atMs }: Late,
): boolean {
  if (trial.setUp !== "rabbitmq quorum" || trial.event !== "pauses") return false;
  const secondPauseAtMs = ledger.events("paused")[1]?.atMs ?? Infinity;
  return (atMs >= secondPauseAtMs || after >= backlogOf(trial)) &&
    ledger.events("warning").some(({ code }) => code === "promiseLimited");
}

/**
 * Returns the messages whose first success was out of order. Ignores messages that were delayed, or
 * retried outside their place, because they are expected to arrive later.
 */
function lateMessages({ plan: { trial }, ledger }: AuditInput): Late[] {
  const retriesKeepOrder = trial.event === OUTBOX_FAULTS;
  const seen = new Set(retriesKeepOrder ? [] : serialsOf(ledger.of("failed")));
  const latest = new Map<string, { n: number; worker: number; atMs: number }>();
  const late: Late[] = [];
  for (const line of ledger.of("done").toSorted((a, b) => a.atMs - b.atMs)) {
    const { n, worker, atMs } = line;
    if (seen.has(n) || isDelayed(n, trial)) continue;
    seen.add(n);
    const { tenant } = bookingOf(n, trial);
    const before = latest.get(tenant);
    // Timestamps cannot order the entries of two processes within one millisecond.
    const isOrderKnown = before?.worker === worker || before?.atMs !== atMs;
    if (before !== undefined && before.n > n && isOrderKnown) {
      late.push({ n, after: before.n, worker, atMs });
    } else latest.set(tenant, line);
  }
  return late;
}

/**
 * Promise 5: a stalled worker reports why. `health()` and the metric must agree with the `stalled`
 * event. The trial has already waited for the event itself, in `events.ts`.
 */
function stallsAreReported({ ledger }: AuditInput): Findings {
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

/**
 * Promise 6: what belongs to one message stays with it. No message may have another's data, trace
 * or error, and no decrypted data may leak.
 */
function nothingLeaks({ plan: { trial }, ledger, records }: AuditInput): Findings {
  const mixed = ledger.of("begun").filter(({ n, secret, traceId, spanTraceId }) =>
    secret !== bookingOf(n, trial).secret || traceId !== traceIdOf(n) ||
    (spanTraceId !== undefined && spanTraceId !== traceId.replaceAll("-", ""))
  );
  const texts = [
    ...records,
    ...[...ledger.of("event"), ...ledger.of("span"), ...ledger.of("delivered")].map(({ text }) =>
      text
    ),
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

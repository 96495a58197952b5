/**
 * The status of a queue. It joins the broker's counts with the companion's workers, pauses and timers.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { StallReason } from "../../../runtime/api/events.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { LateSchedule } from "../../../runtime/delivery/companion_link.ts";
import { companionAdmin, linkOf } from "../../companion/admin.ts";
import { KEPT_MS, type Pause, type UrnWork } from "../../companion/mod.ts";
import { type Reports, reportsOf, rowsAt } from "../../companion/workers/reports.ts";
import { MAX_POSTPONED_MS } from "../../companion/timers/timer.ts";
import { CRASH_WINDOW_MS, crashLoopOf } from "./crash_loop.ts";
import type { QueueState, QueueStatus } from "../model/queue_status.ts";
import {
  attemptsOf,
  isOneMessage,
  mostFailing,
  perMinuteOf,
  RECENT_MINUTES,
  runsLongJobs,
  sampledAgeMs,
  showsProgress,
  usualMs,
} from "./recent.ts";
import type { CountOptions } from "../reading/stats.ts";
import {
  hasCompanion,
  type TimedQueueStats,
  timedStatsOf,
  untilAborted,
} from "../reading/timers.ts";
import { deferredOf, unhandledOf, urnsOf } from "./urns.ts";
import { type FoundWorker, type QueueWork, workersIn, workforceOf } from "../reading/workers.ts";

/** The counts of a queue, with its status. */
export interface QueueWithStatus extends TimedQueueStats {
  /** Its status. */
  readonly status: QueueStatus;
  /** The other states that need an operator, such as overdue timers during a pause. */
  readonly further: readonly QueueStatus[];
  /** The handlers that returned and threw a minute, as a mean of the last one to two minutes. It needs a companion. */
  readonly perMinute?: { readonly handled: number; readonly failed: number };
  /**
   * The attempts of each URN since the workers started, the latest failure first; at most 50. It is
   * absent until a worker reports some to the companion.
   */
  readonly urns?: readonly UrnWork[];
}

/** All that is known of a queue. */
interface Facts {
  readonly counts: TimedQueueStats;
  /** Undefined without a companion, and while it is down. */
  readonly work: QueueWork | undefined;
  /** The workers of the last day that died inside a handler, where messages are still in flight. */
  readonly dead?: readonly FoundWorker[];
  /** The workers of a crash loop, the latest first. */
  readonly crashed?: readonly FoundWorker[];
  readonly overdueMs: number;
  readonly late?: readonly LateSchedule[];
  readonly nowMs: number;
}

/** A ready message of this age, in milliseconds, is a backlog; of the second age, if the workers cannot take all at once. */
const BACKLOG_MS = 900_000;
const BUSY_BACKLOG_MS = 60_000;
/** Fewer ready messages than this, or than the workers have slots, may be retries that have just come back. */
const MIN_BACKLOG = 10;
/** A queue fails from this share of failed attempts, and this number of them. Without any success, half as many suffice. */
const FAILING_SHARE = 0.25;
const MIN_FAILURES = 10;
/** A timer that is this late is overdue, in milliseconds. After a crash one may be 15 s late. */
const OVERDUE_MS = 60_000;
/** A URN that is released for this long, in milliseconds, no longer waits for a rolling deploy. */
const UNHANDLED_MS = 900_000;
/** A URN whose messages are only deferred for this long, in milliseconds, waits for something that does not come. */
const DEFERRED_MS = 1_800_000;

const STALL_CURE =
  "'bq workers' shows what they run. Read their logs, and give handlers a timeout.";
const LIMIT_CURE = "Raise the 'rateLimit' if you can, or wait.";

const LABELS: Readonly<Record<QueueState, string>> = {
  paused: "paused",
  silent: "workers silent",
  stalled: "workers stalled",
  noWorker: "no worker",
  timersOverdue: "timers overdue",
  fallingBehind: "falling behind",
  unknown: "unknown",
  working: "working",
  idle: "idle",
};

const OBSTACLES: Readonly<Record<StallReason, string>> = {
  manual: "the worker's own code has paused it",
  retryAfter: "a handler has asked for a pause",
  circuitOpen: "the circuit breaker is open",
  handlersBusy: "every handler is busy, and none finishes",
  blocked: "an unfinished message blocks its partition, group or key",
  rateLimit: "a rate limit is used up",
  rateLimitStore: "the store of a rate limit fails",
  dependency: "a dependency fails",
  batch: "a batch is not full",
  suspect: "a message that runs alone after a crash has not finished",
  writeFailed: "retries or dead letters cannot be written",
  connection: "the worker cannot receive",
};

/**
 * Counts queues as `statsWithTimers` does, and gives each one its status. It never receives a message.
 *
 * @param bq The client. Without a companion, the status is based on the broker's counts alone.
 * @param options The queues.
 * @returns One entry for each work queue. A companion that is down gives `unknown`, instead of a
 *   rejection.
 * @throws {BabelQueueError} `unsupported` without `queues`, where the broker cannot list them.
 */
export async function statuses(
  bq: BabelQueue,
  options: CountOptions = {},
): Promise<readonly QueueWithStatus[]> {
  const { signal } = options;
  let reading: Promise<Reports> | undefined;
  const reports = (): Promise<Reports> =>
    reading ??= linkOf(bq).then((link) => reportsOf(link, CRASH_WINDOW_MS));
  let rows = await timedStatsOf(bq, options, reports);
  const nowMs = bq.internals.clock.now();
  if (hasCompanion(bq) && !rows.some(({ timersError }) => timersError)) {
    try {
      return (await untilAborted(factsOf(bq, rows, reports, nowMs), signal)).map(withStatus);
    } catch (error) {
      signal?.throwIfAborted();
      rows = rows.map((row) => ({ ...row, timersError: asError(error) }));
    }
  }
  return rows.map((counts) => withStatus({ counts, work: undefined, overdueMs: 0, nowMs }));
}

async function factsOf(
  bq: BabelQueue,
  rows: readonly TimedQueueStats[],
  reports: () => Promise<Reports>,
  nowMs: number,
): Promise<Facts[]> {
  const [admin, link] = [await companionAdmin(bq), await linkOf(bq)];
  const found = await workforceOf(bq, reports(), {
    queues: rows.map(({ queue }) => queue),
    lastMinutes: RECENT_MINUTES,
  });
  const byFullName = new Map(found.queues.map((work) => [admin.fullNameOf(work.queue), work]));
  const { all, atMs: readAtMs } = await reports();
  const lately = Map.groupBy(workersIn(all), ({ fullName }) => fullName);
  let ofLastDay: Promise<FoundWorker[]> | undefined;
  return await Promise.all(rows.map(async (counts) => {
    const { queue, nextDueAtMs = Infinity } = counts;
    const late = await link.lateSchedules(queue);
    const overdueMs = nextDueAtMs <= nowMs + MAX_POSTPONED_MS ? await link.overdueMs(queue) : 0;
    const fullName = admin.fullNameOf(queue);
    const work = byFullName.get(fullName);
    const isOrphaned = counts.inFlight > 0 && work?.workers.length === 0;
    const gone = isOrphaned
      ? await (ofLastDay ??= rowsAt(link, Math.floor(nowMs) - KEPT_MS).then(workersIn))
      : [];
    const dead = gone.filter((one) => one.fullName === fullName && one.runningCount > 0);
    const crashed = crashLoopOf(lately.get(fullName) ?? [], readAtMs);
    return { counts, work, dead, crashed, overdueMs, late, nowMs };
  }));
}

function withStatus(facts: Facts): QueueWithStatus {
  const { counts, work, nowMs } = facts;
  const stall = stalled(facts);
  const stuck = stall && !stall.planned ? stall : hung(facts) ?? stall;
  const causes = [paused(facts), absent(facts), stuck].flatMap((one) => one ?? []);
  const effects = [overdue(facts), behind(facts, causes)].flatMap((one) => one ?? []);
  const first = causes[0] ?? effects[0] ?? ordinary(facts);
  const [status = first, ...further] = causes.concat(
    crashing(facts, first.state) ?? [],
    failing(facts, first.state) ?? [],
    unhandled(facts, first.state) ?? [],
    deferring(facts, first.state) ?? [],
    effects,
    scheduleLate(facts, first.state) ?? [],
  );
  const urns = urnsOf([...work?.workers ?? [], ...work?.silent ?? []]);
  return {
    ...counts,
    status,
    further,
    ...(work && { perMinute: perMinuteOf(work.minutes, nowMs) }),
    ...(urns.length > 0 && { urns }),
  };
}

function statusOf(state: QueueState, reason: string, cure?: string): QueueStatus {
  return { state, label: LABELS[state], reason, ...(cure !== undefined && { cure }) };
}

function paused({ work, nowMs }: Facts): QueueStatus | undefined {
  if (work?.pause) {
    const cure = `End the pause with 'bq resume ${work.pause.queue ?? "--all"}'.`;
    return { ...statusOf("paused", pauseReason(work.pause, nowMs), cure), planned: true };
  }
  const own = work?.workers[0]?.paused;
  if (own === undefined || !work!.workers.every((worker) => worker.paused)) return undefined;
  const reason = `Every worker has paused, because ${OBSTACLES[own]}.`;
  const status = statusOf("paused", reason, "Read the logs of the workers.");
  return work!.workers.every((one) => one.paused === "manual")
    ? { ...status, planned: true }
    : { ...status, ...pauseEnd(work!.workers) };
}

/** Each worker meets its own 429, so work goes on when the first of their pauses ends. */
function pauseEnd(some: readonly FoundWorker[]): Pick<QueueStatus, "pausedUntilMs"> {
  const ends = some.flatMap(({ pausedUntilMs }) => pausedUntilMs ?? []);
  return ends.length > 0 ? { pausedUntilMs: Math.min(...ends) } : {};
}

function pauseReason({ queue, by, sinceMs, reason }: Pause, nowMs: number): string {
  const what = queue === null ? "all queues" : "it";
  const when = `${ageText(nowMs - sinceMs)} ago`;
  return `${by ?? "An operator"} paused ${what} ${when}${reason ? `: ${reason}` : "."}`;
}

function absent(
  { counts: { ready, inFlight }, work, dead = [], nowMs }: Facts,
): QueueStatus | undefined {
  if (work === undefined || work.workers.length > 0) return undefined;
  const silent = work.silent ?? dead;
  if (silent.length > 0) {
    const forMs = nowMs - Math.max(...silent.map(({ seenAtMs }) => seenAtMs));
    return statusOf(
      "silent",
      `No worker has reported for ${ageText(forMs)}: ${namesOf(silent)}.`,
      "Check whether they were killed, block their event loop, or cannot reach the companion.",
    );
  }
  // Messages in flight may be those of a worker without the companion.
  if (ready === 0 || inFlight > 0) return undefined;
  return statusOf(
    "noWorker",
    `${waitingText(ready)}, and no worker reports to the companion.`,
    "Start a worker. Workers without this companion, such as those of other SDKs, are not visible.",
  );
}

function stalled({ work, nowMs }: Facts): QueueStatus | undefined {
  const stuck = work?.workers.filter((one) => {
    const reason = one.stalled?.reason;
    if (reason === "handlersBusy" || reason === "blocked") return !runsLongJobs(one, work.workers);
    // The user has asked for these two waits.
    return reason !== undefined && reason !== "manual" && reason !== "batch";
  });
  if (!stuck?.length) return undefined;
  const unplanned = stuck.filter((one) => one.stalled!.reason !== "rateLimit");
  const named = unplanned.length > 0 ? unplanned : stuck;
  const { reason, sinceMs } = named[0]!.stalled!;
  const share = `${named.length} of ${counted(work!.workers.length, "worker")}`;
  const text = `Stalled for ${ageText(nowMs - sinceMs)} in ${share} (${namesOf(named)}): ${
    OBSTACLES[reason]
  }.`;
  return unplanned.length > 0
    ? { ...statusOf("stalled", text, STALL_CURE), ...(reason === "retryAfter" && pauseEnd(named)) }
    : { ...statusOf("stalled", text, LIMIT_CURE), planned: true };
}

/** Most handlers hang, while the others still start messages, so that no worker reports a stall. */
function hung({ work }: Facts): QueueStatus | undefined {
  const live = work?.workers ?? [];
  // Before any handler has finished, a long job cannot be told from a hung one.
  const stuck = live.filter((one) =>
    one.recent?.hung && one.handled > 0 && !runsLongJobs(one, live)
  );
  const [count, slots] = [stuck.reduce((sum, { recent }) => sum + recent!.hung, 0), slotsOf(live)];
  if (2 * count <= slots) return undefined;
  const reason = `${count} of ${counted(slots, "handler")} seem to hang (${namesOf(stuck)}): ` +
    "they run far longer than any that has finished.";
  return statusOf("stalled", reason, STALL_CURE);
}

function failing({ counts, work, nowMs }: Facts, state: QueueState): QueueStatus | undefined {
  const { handled, failed } = attemptsOf(work?.minutes ?? [], nowMs);
  const share = failed / (handled + failed);
  if (failed < (handled > 0 ? MIN_FAILURES : MIN_FAILURES / 2) || share < FAILING_SHARE) {
    return undefined;
  }
  if (isOneMessage(work!.workers)) return undefined;
  const urn = mostFailing(work!.workers);
  return {
    state,
    condition: "failing",
    label: "failing",
    reason: `${Math.floor(100 * share)} % of the last ${
      counted(handled + failed, "attempt")
    } failed${urn ? `, most of them for '${urn}'` : ""}.`,
    cure:
      `'bq stats ${counts.queue}' shows the last error of each URN. 'bq pause' saves the attempts meanwhile.`,
  };
}

function crashing({ crashed = [], nowMs }: Facts, state: QueueState): QueueStatus | undefined {
  const [last] = crashed;
  if (last === undefined) return undefined;
  const urn = last.running[0]?.urn;
  return {
    state,
    condition: "failing",
    label: "workers crashing",
    reason: `${counted(crashed.length, "worker")} ended without a clean stop in the last ${
      ageText(nowMs - crashed.at(-1)!.seenAtMs)
    }. The last was ${last.name}${urn ? `, which ran '${urn}'` : ""}.`,
    cure: "Read their last logs and exit codes, and check their memory limit and liveness probe.",
  };
}

function unhandled({ work, nowMs }: Facts, state: QueueState): QueueStatus | undefined {
  return urnProblem(state, unhandledOf(work?.workers ?? [], nowMs), UNHANDLED_MS, (what) => ({
    label: "no handler",
    reason: `The workers have released ${what}, because they have no handler for it.`,
    cure: "Deploy a worker that handles this URN, or correct its spelling in the publisher.",
  }));
}

function deferring({ work, nowMs }: Facts, state: QueueState): QueueStatus | undefined {
  return urnProblem(state, deferredOf(work?.workers ?? [], nowMs), DEFERRED_MS, (what) => ({
    label: "only deferring",
    reason: `The workers have deferred ${what}, and have handled none of its messages.`,
    cure: "Check what its handler waits for. The event 'deferred' has the error that it throws.",
  }));
}

/** Describes the first of the URNs whose trouble has lasted `leastMs` milliseconds, and counts the others. */
function urnProblem(
  state: QueueState,
  urns: readonly { readonly urn: string; readonly forMs: number }[],
  leastMs: number,
  wordsOf: (what: string) => Pick<QueueStatus, "label" | "reason" | "cure">,
): QueueStatus | undefined {
  const [first, ...others] = urns.filter(({ forMs }) => forMs >= leastMs);
  if (first === undefined) return undefined;
  const words = wordsOf(`'${first.urn}' for ${ageText(first.forMs)}`);
  const more = others.length > 0 ? ` So it is with ${counted(others.length, "other URN")}.` : "";
  return { state, condition: "failing", ...words, reason: words.reason + more };
}

function overdue({ overdueMs }: Facts): QueueStatus | undefined {
  if (overdueMs < OVERDUE_MS) return undefined;
  return statusOf(
    "timersOverdue",
    `The oldest timer is ${ageText(overdueMs)} overdue.`,
    "Give its workers this companion and check their warnings, or start 'bq timers run'.",
  );
}

function behind({ counts, work }: Facts, causes: readonly QueueStatus[]): QueueStatus | undefined {
  const { ready, inFlight, oldestAgeMs } = counts;
  const live = work?.workers ?? [];
  const isLong = ready >= Math.max(MIN_BACKLOG, slotsOf(live));
  const isPaused = causes.some(({ state, planned }) => planned && state === "paused");
  const isLimited = live.length > 0 && causes.every(({ planned }) => planned) &&
    live.every((one) => one.recent?.isLimited);
  const isPlanned = isPaused || isLimited;
  const isBusy = !isPlanned && live.length > 0 &&
    (isLong || live.every((one) => one.runningCount >= one.concurrency));
  const ageMs = oldestAgeMs ?? (isLong ? sampledAgeMs(live) : null);
  // A message may have to wait for the end of one long job.
  const urns = new Set(live.flatMap(({ running }) => running.map(({ urn }) => urn)));
  const busyMs = Math.max(
    BUSY_BACKLOG_MS,
    ...isLong ? [] : [...urns].map((urn) => usualMs(live, urn)),
    !isLong && live.some(showsProgress) ? BACKLOG_MS : 0,
  );
  if (ageMs === null || ageMs < Math.min(BACKLOG_MS, isBusy ? busyMs : Infinity)) return undefined;
  const status = statusOf(
    "fallingBehind",
    `${waitingText(ready)}, and the first is ${ageText(ageMs)} old.`,
    isPaused
      ? "End the pause when you can."
      : isLimited
      ? LIMIT_CURE
      : causes.length > 0
      ? "Mend the other problem of this queue first."
      : isBusy || inFlight > 0
      ? "Add workers, or raise their concurrency."
      : "Check that a worker runs on it. If one does, add workers or raise their concurrency.",
  );
  return isPlanned ? { ...status, planned: true } : status;
}

function scheduleLate({ late }: Facts, state: QueueState): QueueStatus | undefined {
  if (!late?.length) return undefined;
  const which = late.length === 1
    ? `The schedule '${late[0]!.name}' is`
    : `${counted(late.length, "schedule")} (${namesOf(late)}) are up to`;
  return {
    state,
    condition: "scheduleLate",
    label: "schedule late",
    reason: `${which} ${ageText(late[0]!.lateMs)} late: no instance has stored the next tick.`,
    cure: "Declare each schedule in a process that stays up, or end it with 'bq schedules remove'.",
  };
}

/** The status of a queue that shows no trouble. */
function ordinary({ counts, work }: Facts): QueueStatus {
  const { ready, delayed, inFlight, unknown, error, missing, timersError } = counts;
  if (error) return statusOf("unknown", "The queue cannot be counted.");
  if (missing) return statusOf("unknown", "This queue does not exist.");
  if (timersError) return statusOf("unknown", "The companion does not answer.");
  const live = work?.workers ?? [];
  const running = live.reduce((sum, { runningCount }) => sum + runningCount, 0);
  const isEmpty = ready + inFlight + running === 0;
  if (live.length > 0) {
    const silent = work!.silent ? ` Silent: ${namesOf(work!.silent)}.` : "";
    const reason = `${counted(live.length, "worker")}, ${counted(running, "running handler")}.`;
    return statusOf(isEmpty ? "idle" : "working", reason + silent);
  }
  const unseen = work
    ? "No worker reports to the companion."
    : "Workers are visible only with a companion.";
  if (!isEmpty || unknown?.includes("ready")) return statusOf("unknown", unseen);
  const waiting = delayed > 0
    ? `${waitingText(delayed)} for a retry or a delay.`
    : unknown?.includes("delayed")
    ? "No message is ready."
    : "No message waits.";
  return statusOf("idle", `${waiting} ${unseen}`);
}

function slotsOf(some: readonly FoundWorker[]): number {
  return some.reduce((sum, { concurrency }) => sum + concurrency, 0);
}

function namesOf(some: readonly Pick<FoundWorker, "name">[]): string {
  const names = some.slice(0, 3).map(({ name }) => name).join(", ");
  return some.length > 3 ? `${names} and ${some.length - 3} more` : names;
}

function waitingText(ready: number): string {
  return `${counted(ready, "message")} ${ready === 1 ? "waits" : "wait"}`;
}

function counted(count: number, noun: string): string {
  return `${count.toLocaleString("en-US")} ${noun}${count === 1 ? "" : "s"}`;
}

/** Uses the largest unit of which there are two. */
function ageText(ms: number): string {
  const units = [["day", 86_400_000], ["hour", 3_600_000], ["minute", 60_000]] as const;
  const [unit, size] = units.find(([, size]) => ms >= 2 * size) ?? ["second", 1_000];
  return counted(Math.floor(Math.max(0, ms) / size), unit);
}

/**
 * Checks the `Facts` about one queue for problems. Each `detect…` function looks for one, and words
 * it for an operator. A problem is _planned_ if the user asked for it, as with a manual pause or a
 * rate limit. Its _cure_ is the operator's next step. `status.ts` ranks the results.
 *
 * @module
 */

import type { StallReason } from "../../../runtime/api/events.ts";
import type { LateSchedule } from "../../../runtime/delivery/companion_link.ts";
import type { Pause } from "../../companion/mod.ts";
import type { QueueState, QueueStatus } from "../model/queue_status.ts";
import { keysOfCappedBacklog, MIN_BACKLOG_SIZE, slotsOf } from "../reading/capped_backlog.ts";
import type { TimedQueueStats } from "../reading/timers.ts";
import type { FoundWorker, QueueWork } from "../reading/workers.ts";
import {
  type Attempts,
  isOneMessageFailing,
  maxRunMs,
  mostFailingUrn,
  runsLongJobs,
  sampledAgeMs,
  showsProgress,
  sumRecentAttempts,
} from "./recent.ts";
import { deferredUrns, unhandledUrns } from "./urns.ts";

export interface Facts {
  readonly counts: TimedQueueStats;
  /**
   * The queue's workers, pause and activity. Undefined if the companion is missing or down. Here,
   * in `dead` and in `crashed`, the workers are those that `ownGroupFilter` accepts.
   */
  readonly work: QueueWork | undefined;
  /** Undefined if `work` is. */
  readonly perMinute?: Attempts;
  /** The live workers of all consumer groups, whose attempts `work.minutes` adds up. */
  readonly allWorkers?: readonly FoundWorker[];
  /**
   * Workers that died during a handler in the last day. Looked up only if messages are still in
   * flight and no worker is live.
   */
  readonly dead?: readonly FoundWorker[];
  /** The workers that crashed in an ongoing crash loop, latest first. */
  readonly crashed?: readonly FoundWorker[];
  /** How late the oldest due timer is, or 0. */
  readonly overdueMs: number;
  readonly late?: readonly LateSchedule[];
  readonly nowMs: number;
  /** True if the broker counts the messages in flight as ready. */
  readonly readyHasInFlight?: boolean;
}

/** A queue is falling behind once its first ready message is this old. */
const BACKLOG_AGE_MS = 900_000;
/** Replaces `BACKLOG_AGE_MS` if the workers cannot start all ready messages right away. */
const BUSY_BACKLOG_AGE_MS = 60_000;
/** A queue is failing if it reaches both minimums. With no successes, half the count suffices. */
const MIN_FAILURE_RATE = 0.25;
const MIN_FAILURES = 10;
/** A timer this late is overdue. It allows for the 15 s by which a crash can delay a timer. */
const TIMER_OVERDUE_AFTER_MS = 60_000;
/** Once a URN (message type) has had no handler for this long, no rolling deploy explains it. */
const UNHANDLED_MS = 900_000;
/** Once a URN's messages have only been deferred this long, what they await is unlikely to come. */
const DEFERRED_MS = 1_800_000;

const STALL_CURE =
  "Use 'bq workers' to see what the workers are running. Check their logs, and give handlers a " +
  "timeout.";
const RETRIES_WAITING_CURE =
  "Find out why the messages fail. With the option 'companion', retries wait outside the worker, " +
  "unless they must stay in order.";
const RATE_LIMIT_CURE = "Raise the 'rateLimit' if you can, or wait.";
const SHARED_CAP_CURE =
  "Raise 'concurrency.shared' if you can, or wait. Use 'bq workers' to see which workers hold " +
  "the permits.";
const KEY_CAP_CURE = "Raise 'concurrency.perKey' if you can, or wait.";
const PRIORITY_CURE =
  "Add workers, raise their concurrency, or wait. To give this queue a share, use weights in " +
  "'priority'.";
const WEIGHT_CURE = "To give this queue a larger share, raise its weight in 'priority'.";

/** The stalls that a configured limit causes, each with its cure. */
const LIMIT_CURES: Readonly<Partial<Record<StallReason, string>>> = {
  rateLimit: RATE_LIMIT_CURE,
  priority: PRIORITY_CURE,
  sharedConcurrency: SHARED_CAP_CURE,
};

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

const STALL_TEXTS: Readonly<Record<StallReason, string>> = {
  manual: "the application requested a pause",
  retryAfter: "a handler requested a pause",
  circuitOpen: "the circuit breaker is open",
  handlersBusy: "every handler is busy, and none is finishing",
  blocked: "an unfinished message is blocking its partition, group or key",
  rateLimit: "a rate limit has been reached",
  priority: "queues with a higher priority use every handler",
  sharedConcurrency: "other workers use all permits of a shared cap",
  rateLimitStore: "the store of a shared limit is failing",
  dependency: "a dependency is failing",
  batch: "a batch is still filling",
  suspect: "a message that is running in isolation after a crash has not finished",
  retriesWaiting: "so many retries are waiting in the worker that it cannot receive more messages",
  writeFailed: "retries or dead letters cannot be written",
  connection: "the worker cannot receive messages",
};

function createStatus(state: QueueState, reason: string, cure?: string): QueueStatus {
  return { state, label: LABELS[state], reason, ...(cure !== undefined && { cure }) };
}

export function detectPause({ work, nowMs }: Facts): QueueStatus | undefined {
  if (work?.pause) {
    const cure = `End the pause with 'bq resume ${work.pause.queue ?? "--all"}'.`;
    const status = createStatus("paused", describePause(work.pause, nowMs), cure);
    return { ...status, planned: true, pauseOf: work.pause.queue === null ? "all" : "queue" };
  }
  const selfPause = work?.workers[0]?.paused;
  if (selfPause === undefined || !work!.workers.every((worker) => worker.paused)) return undefined;
  if (isResuming(work)) {
    const reason = "The pause has ended. The workers resume within a few seconds.";
    return { ...createStatus("paused", reason), label: "resuming", planned: true };
  }
  const reason = `Every worker has paused, because ${STALL_TEXTS[selfPause]}.`;
  const status = createStatus("paused", reason, "Check the workers' logs.");
  return work!.workers.every((worker) => worker.paused === "manual")
    ? { ...status, planned: true }
    : { ...status, ...earliestPauseEnd(work!.workers) };
}

/** Returns true if a worker has yet to report that it has noticed the end of an operator's pause. */
function isResuming(work: QueueWork | undefined): boolean {
  return work?.pause === null && work.workers.some(({ isPausedByOperator }) => isPausedByOperator);
}

/** Each worker pauses after its own HTTP 429, so work resumes when the earliest pause ends. */
function earliestPauseEnd(workers: readonly FoundWorker[]): Pick<QueueStatus, "pausedUntilMs"> {
  const ends = workers.flatMap(({ pausedUntilMs }) => pausedUntilMs ?? []);
  return ends.length > 0 ? { pausedUntilMs: Math.min(...ends) } : {};
}

function describePause({ queue, by, sinceMs, reason }: Pause, nowMs: number): string {
  const target = queue === null ? "all queues" : "this queue";
  const when = `${formatAge(nowMs - sinceMs)} ago`;
  return `${by ?? "An operator"} paused ${target} ${when}${reason ? `: ${reason}` : "."}`;
}

/**
 * Returns true for the dead-letter queue that all queues share, unless a worker consumes it. Its
 * messages wait for an operator, and a worker would only run them again.
 */
function isUnreadDeadLetterQueue({ counts, work }: Facts): boolean {
  return counts.queue === counts.deadLetterQueue && !work?.workers.length && !work?.silent;
}

/**
 * Detects `silent` and `noWorker`. A queue stays `silent` for five minutes after a worker's last
 * report, or for a day if that worker's messages are still in flight.
 */
export function detectNoWorkers(facts: Facts): QueueStatus | undefined {
  const { counts: { ready, inFlight }, work, dead = [], nowMs } = facts;
  if (work === undefined || work.workers.length > 0) return undefined;
  // `silent` covers only the last five minutes. For older crashes, fall back on `dead`.
  const silentWorkers = work.silent ?? dead;
  if (silentWorkers.length > 0) {
    const forMs = nowMs - Math.max(...silentWorkers.map(({ seenAtMs }) => seenAtMs));
    return createStatus(
      "silent",
      `No worker has reported for ${formatAge(forMs)}: ${formatNames(silentWorkers)}.`,
      "Check whether these workers were killed, have a blocked event loop, or cannot reach the " +
        "companion.",
    );
  }
  // Messages in flight may belong to a worker that does not use the companion.
  if (ready === 0 || inFlight > 0 || isUnreadDeadLetterQueue(facts)) return undefined;
  return createStatus(
    "noWorker",
    `${formatWaiting(ready)}, and no worker is reporting to the companion.`,
    "Start a worker. Workers that do not use this companion, such as those of other SDKs, are " +
      "not visible.",
  );
}

export function detectStall({ work, nowMs }: Facts): QueueStatus | undefined {
  const stalledWorkers = work?.workers.filter((worker) => {
    const reason = worker.stalled?.reason;
    if (reason === "handlersBusy" || reason === "blocked") {
      return !runsLongJobs(worker, work.workers);
    }
    // A manual pause and waiting for a batch to fill are both at the user's request.
    return reason !== undefined && reason !== "manual" && reason !== "batch";
  });
  if (!stalledWorkers?.length) return undefined;
  const unplannedStalls = stalledWorkers.filter(({ stalled }) => !LIMIT_CURES[stalled!.reason]);
  const culprits = unplannedStalls.length > 0 ? unplannedStalls : stalledWorkers;
  const { reason, sinceMs } = culprits[0]!.stalled!;
  const share = `${culprits.length} of ${pluralize(work!.workers.length, "worker")}`;
  const shareCure = LIMIT_CURES[reason] && cureOfShare(work!.workers);
  const cause = shareCure && reason === "priority"
    ? "other queues are using their share of a limit"
    : STALL_TEXTS[reason];
  const details = `for ${formatAge(nowMs - sinceMs)} in ${share} (${
    formatNames(culprits)
  }): ${cause}.`;
  const cure = shareCure ?? LIMIT_CURES[reason] ??
    (reason === "retriesWaiting" ? RETRIES_WAITING_CURE : STALL_CURE);
  return {
    ...createStatus("stalled", `Stalled ${details}`, cure),
    ...(reason === "retryAfter" && earliestPauseEnd(culprits)),
    ...(LIMIT_CURES[reason] && { label: "limited", reason: `Waiting ${details}` }),
    ...(unplannedStalls.length === 0 && { planned: true }),
  };
}

/**
 * Detects that most handlers hang. As long as the remaining handlers keep starting messages, no
 * worker reports a stall, so `detectStall` misses this case.
 */
export function detectHang({ work }: Facts): QueueStatus | undefined {
  const live = work?.workers ?? [];
  // Until a worker has finished a handler, a long job is indistinguishable from a hung one.
  const stuck = live.filter((worker) =>
    worker.recent.hung && worker.handled > 0 && !runsLongJobs(worker, live)
  );
  const hung = stuck.reduce((sum, { recent }) => sum + recent.hung, 0);
  const slots = slotsOf(live);
  if (2 * hung <= slots) return undefined;
  const reason =
    `${hung} of ${pluralize(slots, "handler")} seem to be hung (${formatNames(stuck)}): they ` +
    "have been running far longer than any handler that finished.";
  return createStatus("stalled", reason, STALL_CURE);
}

export function detectFailing(
  { counts, work, allWorkers = [], nowMs }: Facts,
  state: QueueState,
): QueueStatus | undefined {
  const { handled, failed } = sumRecentAttempts(work?.minutes ?? [], nowMs);
  const failureRate = failed / (handled + failed);
  if (failed < (handled > 0 ? MIN_FAILURES : MIN_FAILURES / 2) || failureRate < MIN_FAILURE_RATE) {
    return undefined;
  }
  // One bad message that is retried over and over does not make the queue failing.
  if (isOneMessageFailing(allWorkers)) return undefined;
  const urn = mostFailingUrn(allWorkers);
  return {
    state,
    condition: "failing",
    label: "failing",
    reason: `${Math.floor(100 * failureRate)} % of the last ${
      pluralize(handled + failed, "attempt")
    } failed${urn ? `, most of them for '${urn}'` : ""}.`,
    cure:
      `Run 'bq stats ${counts.queue}' to see each URN's last error. Until the cause is fixed, ` +
      "'bq pause' keeps messages from using up their attempts.",
  };
}

export function detectCrashLoop(
  { crashed = [], nowMs }: Facts,
  state: QueueState,
): QueueStatus | undefined {
  const [latestCrash] = crashed;
  if (latestCrash === undefined) return undefined;
  const urn = latestCrash.running[0]?.urn;
  return {
    state,
    condition: "failing",
    label: "workers crashing",
    reason: `${pluralize(crashed.length, "worker")} ended without a clean stop in the last ${
      formatAge(nowMs - crashed.at(-1)!.seenAtMs)
    }. The last was ${latestCrash.name}${urn ? `, which was running '${urn}'` : ""}.`,
    cure: "Check these workers' last logs, exit codes, memory limit and liveness probe.",
  };
}

/** Detects a URN that no worker handles. A worker that restarts measures the time from zero. */
export function detectUnhandledUrn(
  { work, nowMs }: Facts,
  state: QueueState,
): QueueStatus | undefined {
  return urnProblem(state, unhandledUrns(work?.workers ?? [], nowMs), UNHANDLED_MS, (what) => ({
    label: "no handler",
    reason: `The workers have been releasing messages with the URN ${what}, because they have ` +
      "no handler for that URN.",
    cure: "Deploy a worker that handles this URN, or correct its spelling in the publisher.",
  }));
}

/**
 * Detects a URN whose messages have only been deferred, for `DEFERRED_MS` and at least twice the
 * longest delay. Waits for a rate limit or for a duplicate do not count.
 */
export function detectDeferredUrn(
  { work, nowMs }: Facts,
  state: QueueState,
): QueueStatus | undefined {
  return urnProblem(state, deferredUrns(work?.workers ?? [], nowMs), DEFERRED_MS, (what) => ({
    label: "only deferring",
    reason: `The workers have been deferring messages with the URN ${what}, and have handled ` +
      "none of them.",
    cure: "Check what the URN's handler is waiting for. The 'deferred' event contains the error " +
      "that the handler throws.",
  }));
}

/** Describes the first URN whose problem has lasted `minDurationMs`, and counts any others. */
function urnProblem(
  state: QueueState,
  urns: readonly { readonly urn: string; readonly forMs: number }[],
  minDurationMs: number,
  describe: (urnAndDuration: string) => Pick<QueueStatus, "label" | "reason" | "cure">,
): QueueStatus | undefined {
  const [first, ...others] = urns.filter(({ forMs }) => forMs >= minDurationMs);
  if (first === undefined) return undefined;
  const texts = describe(`'${first.urn}' for ${formatAge(first.forMs)}`);
  const more = others.length > 0
    ? ` The same applies to ${pluralize(others.length, "other URN")}.`
    : "";
  return { state, condition: "failing", ...texts, reason: texts.reason + more };
}

export function detectOverdueTimers({ overdueMs }: Facts): QueueStatus | undefined {
  if (overdueMs < TIMER_OVERDUE_AFTER_MS) return undefined;
  return createStatus(
    "timersOverdue",
    `The oldest timer is ${formatAge(overdueMs)} overdue.`,
    "Check that a worker reads this queue. Configure its workers with this companion and check " +
      "their warnings, or start 'bq timers run'.",
  );
}

/**
 * Detects that the first ready message has waited too long. The age limit is lower if the workers
 * are busy, unless a pause or a limit explains the wait.
 */
export function detectBacklog(
  facts: Facts,
  causes: readonly QueueStatus[],
): QueueStatus | undefined {
  if (isUnreadDeadLetterQueue(facts)) return undefined;
  const { counts, work } = facts;
  const { ready, inFlight, oldestAgeMs } = counts;
  const live = work?.workers ?? [];
  const isLargeBacklog = ready >= Math.max(MIN_BACKLOG_SIZE, slotsOf(live));
  const isPaused = causes.some(({ state, planned }) => planned && state === "paused");
  const limitCure = causes.every(({ planned }) => planned) ? cureOfReachedLimit(live) : undefined;
  const isPlanned = isPaused || limitCure !== undefined;
  const isBusy = !isPlanned && live.length > 0 &&
    (isLargeBacklog || live.every((worker) => worker.runningCount >= worker.concurrency));
  const ageMs = oldestAgeMs ?? (isLargeBacklog ? sampledAgeMs(live) : null);
  // If the backlog is short, its first message may just be waiting for one long job to finish.
  const runningUrns = new Set(live.flatMap(({ running }) => running.map(({ urn }) => urn)));
  const busyLimitMs = Math.max(
    BUSY_BACKLOG_AGE_MS,
    ...isLargeBacklog ? [] : [...runningUrns].map((urn) => maxRunMs(live, urn)),
    !isLargeBacklog && live.some(showsProgress) ? BACKLOG_AGE_MS : 0,
  );
  if (ageMs === null || ageMs < Math.min(BACKLOG_AGE_MS, isBusy ? busyLimitMs : Infinity)) {
    return undefined;
  }
  const status = createStatus(
    "fallingBehind",
    `${formatWaiting(ready)}, and the first is ${formatAge(ageMs)} old.`,
    isPaused
      ? isResuming(work) ? "Wait for the workers to resume." : "End the pause when you can."
      : limitCure !== undefined
      ? limitCure
      : causes.length > 0
      ? "Fix this queue's other problem first."
      : live.some(({ shared }) => shared)
      ? "Raise 'concurrency.shared' if the workers use all its permits. Otherwise add workers, or " +
        "raise their concurrency."
      : isBusy || inFlight > 0
      ? "Add workers, or raise their concurrency."
      : "Check that a worker is consuming this queue. If so, add workers or raise their " +
        "concurrency.",
  );
  return isPlanned ? { ...status, planned: true } : status;
}

/** Returns the cure if a configured limit or order holds back the workers. */
function cureOfReachedLimit(live: readonly FoundWorker[]): string | undefined {
  if (live.length === 0) return undefined;
  const shareCure = cureOfShare(live);
  if (shareCure) return shareCure;
  if (live.every(({ recent }) => recent.isLimited)) return RATE_LIMIT_CURE;
  if (live.every(({ stalled, waits }) => stalled?.reason === "priority" || waits?.behind)) {
    return PRIORITY_CURE;
  }
  const [cappedKey] = keysOfCappedBacklog(live);
  if (cappedKey) return cappedKey.isShared ? SHARED_CAP_CURE : KEY_CAP_CURE;
  // Workers take turns with the permits, so one of them may have every slot in use.
  const lacksOnlyPermits = ({ shared, concurrency }: FoundWorker): boolean =>
    shared!.waiting > 0 && shared!.running < concurrency;
  return live.every(({ shared }) => shared) && live.some(lacksOnlyPermits)
    ? SHARED_CAP_CURE
    : undefined;
}

/** Returns the cure if the queue waits for its share of a limit that weights divide. */
function cureOfShare(live: readonly FoundWorker[]): string | undefined {
  const reports = live.flatMap(({ waits }) => waits?.share ? waits : []);
  const limits = reports.flatMap(({ rateLimits = [] }) => rateLimits);
  // One report is enough for a shared limit, because it holds back every worker.
  const bindsAll = reports.length === live.length || limits.some(({ isShared }) => isShared);
  if (limits.length > 0 && bindsAll) return `${RATE_LIMIT_CURE} ${WEIGHT_CURE}`;
  return reports.some(({ fullCap }) => fullCap) ? `${SHARED_CAP_CURE} ${WEIGHT_CURE}` : undefined;
}

export function detectLateSchedule({ late }: Facts, state: QueueState): QueueStatus | undefined {
  if (!late?.length) return undefined;
  const subject = late.length === 1
    ? `The schedule '${late[0]!.name}' is`
    : `${pluralize(late.length, "schedule")} (${formatNames(late)}) are up to`;
  return {
    state,
    condition: "scheduleLate",
    label: "schedule late",
    reason: `${subject} ${formatAge(late[0]!.lateMs)} late: no process has scheduled the next run.`,
    cure: "Declare each schedule in a long-running process, or remove the schedule with " +
      "'bq schedules remove'.",
  };
}

/** Returns the status of a queue with no detected problem: working, idle or unknown. */
export function fallbackStatus(facts: Facts): QueueStatus {
  const { counts, work } = facts;
  const { ready, delayed, inFlight, unknown, error, missing, timersError } = counts;
  if (error) return createStatus("unknown", "The queue's messages could not be counted.");
  if (missing) return createStatus("unknown", "This queue does not exist.");
  if (timersError) return createStatus("unknown", "The companion is not responding.");
  if (isUnreadDeadLetterQueue(facts)) {
    return createStatus("idle", "This is the shared dead-letter queue, which needs no worker.");
  }
  const live = work?.workers ?? [];
  const running = live.reduce((sum, { runningCount }) => sum + runningCount, 0);
  const silentSentence = work?.silent ? ` Stopped reporting: ${formatNames(work.silent)}.` : "";
  const workerText = live.length > 0
    ? `${pluralize(live.length, "worker")}, ${pluralize(running, "running handler")}.` +
      silentSentence
    : work
    ? "No worker is reporting to the companion."
    : "Workers are visible only with a companion.";
  if (ready + inFlight + running > 0) {
    return createStatus(live.length > 0 ? "working" : "unknown", workerText);
  }
  if (unknown?.includes("ready")) return createStatus("unknown", workerText);
  // Workers that report to the companion have said what they are running.
  const mayBeRunning = live.length === 0 && unknown?.includes("inFlight") &&
    !facts.readyHasInFlight;
  const uncounted = [unknown?.includes("delayed") && "delayed", mayBeRunning && "in flight"]
    .filter(Boolean).join(" or ");
  const state = uncounted ? "unknown" : "idle";
  if (delayed > 0) {
    const cause = facts.overdueMs > 0 && live.length === 0
      ? "in the companion, and the oldest timer is already due"
      : "for a retry or a delay";
    const reason = `${formatWaiting(delayed)} ${cause}. ${workerText}`;
    return { state, label: "waiting", reason };
  }
  if (uncounted) {
    const reason = `Messages that are ${uncounted} were not counted. ${workerText}`;
    return { state, label: "nothing ready", reason };
  }
  return createStatus(state, live.length > 0 ? workerText : `No message is waiting. ${workerText}`);
}

export function formatNames(items: readonly Pick<FoundWorker, "name">[]): string {
  const names = items.slice(0, 3).map(({ name }) => name).join(", ");
  return items.length > 3 ? `${names} and ${items.length - 3} more` : names;
}

function formatWaiting(count: number): string {
  return `${pluralize(count, "message")} ${count === 1 ? "is waiting" : "are waiting"}`;
}

export function pluralize(count: number, noun: string): string {
  return `${count.toLocaleString("en-US")} ${noun}${count === 1 ? "" : "s"}`;
}

/** Formats a duration in the largest unit that fits at least twice, such as "90 minutes". */
function formatAge(ms: number): string {
  const units = [["day", 86_400_000], ["hour", 3_600_000], ["minute", 60_000]] as const;
  const [unit, size] = units.find(([, size]) => ms >= 2 * size) ?? ["second", 1_000];
  return pluralize(Math.floor(Math.max(0, ms) / size), unit);
}

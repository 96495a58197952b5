/**
 * The status of a queue. It joins the broker's counts with the companion's workers, pauses and timers.
 *
 * @module
 */

import { asError } from "../../core/thrown.ts";
import type { StallReason } from "../../runtime/api/events.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { LateSchedule } from "../../runtime/delivery/companion_link.ts";
import { companionAdmin, linkOf } from "../companion/admin.ts";
import type { Pause } from "../companion/mod.ts";
import { MAX_POSTPONED_MS } from "../companion/timer.ts";
import type { QueueState, QueueStatus } from "./queue_status.ts";
import type { CountOptions } from "./stats.ts";
import { hasCompanion, statsWithTimers, type TimedQueueStats, untilAborted } from "./timers.ts";
import { type FoundWorker, type QueueWork, workers } from "./workers.ts";

/** The counts of a queue, with its status. */
export interface QueueWithStatus extends TimedQueueStats {
  /** Its status. */
  readonly status: QueueStatus;
  /** The other states that need an operator, such as overdue timers during a pause. */
  readonly further: readonly QueueStatus[];
}

/** All that is known of a queue. */
interface Facts {
  readonly counts: TimedQueueStats;
  /** Undefined without a companion, and while it is down. */
  readonly work: QueueWork | undefined;
  readonly overdueMs: number;
  readonly late?: readonly LateSchedule[];
  readonly nowMs: number;
}

/** A ready message of this age, in milliseconds, is a backlog; of the second age, if no handler is free. */
const BACKLOG_MS = 900_000;
const BUSY_BACKLOG_MS = 60_000;
/** A timer that is this late is overdue, in milliseconds. After a crash one may be 15 s late. */
const OVERDUE_MS = 60_000;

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
  let rows = await statsWithTimers(bq, options);
  const nowMs = bq.internals.clock.now();
  if (hasCompanion(bq) && !rows.some(({ timersError }) => timersError)) {
    try {
      return (await untilAborted(factsOf(bq, rows, nowMs), signal)).map(withStatus);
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
  nowMs: number,
): Promise<Facts[]> {
  const [admin, link] = [await companionAdmin(bq), await linkOf(bq)];
  const found = await workers(bq, { queues: rows.map(({ queue }) => queue), lastMinutes: 0 });
  const byFullName = new Map(found.queues.map((work) => [admin.fullNameOf(work.queue), work]));
  return await Promise.all(rows.map(async (counts) => {
    const { queue, nextDueAtMs = Infinity } = counts;
    const late = await link.lateSchedules(queue);
    const overdueMs = nextDueAtMs <= nowMs + MAX_POSTPONED_MS ? await link.overdueMs(queue) : 0;
    return { counts, work: byFullName.get(admin.fullNameOf(queue)), overdueMs, late, nowMs };
  }));
}

function withStatus(facts: Facts): QueueWithStatus {
  const found = [paused, absent, stalled, overdue, behind].flatMap((rule) => rule(facts) ?? []);
  const first = found[0] ?? ordinary(facts);
  const [status = first, ...further] = found.concat(scheduleLate(facts, first.state) ?? []);
  return { ...facts.counts, status, further };
}

function statusOf(state: QueueState, reason: string, cure?: string): QueueStatus {
  return { state, label: LABELS[state], reason, ...(cure !== undefined && { cure }) };
}

function paused({ work, nowMs }: Facts): QueueStatus | undefined {
  if (work?.pause) {
    const cure = `End the pause with 'bq resume ${work.pause.queue ?? "--all"}'.`;
    return statusOf("paused", pauseReason(work.pause, nowMs), cure);
  }
  const own = work?.workers[0]?.paused;
  if (own === undefined || !work!.workers.every((worker) => worker.paused)) return undefined;
  const reason = `Every worker has paused, because ${OBSTACLES[own]}.`;
  return statusOf("paused", reason, "Read the logs of the workers.");
}

function pauseReason({ queue, by, sinceMs, reason }: Pause, nowMs: number): string {
  const what = queue === null ? "all queues" : "it";
  const when = `${ageText(nowMs - sinceMs)} ago`;
  return `${by ?? "An operator"} paused ${what} ${when}${reason ? `: ${reason}` : "."}`;
}

function absent({ counts: { ready, inFlight }, work, nowMs }: Facts): QueueStatus | undefined {
  if (work === undefined || work.workers.length > 0) return undefined;
  if (work.silent !== undefined) {
    const forMs = nowMs - Math.max(...work.silent.map(({ seenAtMs }) => seenAtMs));
    return statusOf(
      "silent",
      `No worker has reported for ${ageText(forMs)}: ${namesOf(work.silent)}.`,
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
  // The user has asked for these two waits.
  const stuck = work?.workers.filter(({ stalled }) =>
    stalled && stalled.reason !== "manual" && stalled.reason !== "batch"
  );
  if (!stuck?.length) return undefined;
  const { reason, sinceMs } = stuck[0]!.stalled!;
  const share = `${stuck.length} of ${counted(work!.workers.length, "worker")}`;
  return statusOf(
    "stalled",
    `Stalled for ${ageText(nowMs - sinceMs)} in ${share} (${namesOf(stuck)}): ${
      OBSTACLES[reason]
    }.`,
    "'bq workers' shows what they run. Read their logs, and give handlers a time-out.",
  );
}

function overdue({ overdueMs }: Facts): QueueStatus | undefined {
  if (overdueMs < OVERDUE_MS) return undefined;
  return statusOf(
    "timersOverdue",
    `The oldest timer is ${ageText(overdueMs)} overdue.`,
    "Give its workers this companion and check their warnings, or start 'bq timers run'.",
  );
}

function behind({ counts, work }: Facts): QueueStatus | undefined {
  const { ready, inFlight, oldestAgeMs } = counts;
  const live = work?.workers ?? [];
  const isBusy = live.length > 0 && live.every((one) => one.runningCount >= one.concurrency);
  if (oldestAgeMs === null || oldestAgeMs < (isBusy ? BUSY_BACKLOG_MS : BACKLOG_MS)) return;
  return statusOf(
    "fallingBehind",
    `${waitingText(ready)}, and the first is ${ageText(oldestAgeMs)} old.`,
    isBusy || inFlight > 0
      ? "Add workers, or raise their concurrency."
      : "Check that a worker runs on it. If one does, add workers or raise their concurrency.",
  );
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
  const { ready, inFlight, unknown, error, missing, timersError } = counts;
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
  return isEmpty && !unknown?.includes("ready")
    ? statusOf("idle", `No message waits. ${unseen}`)
    : statusOf("unknown", unseen);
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

/**
 * Combines the health reports of all threads of `runThreads` into a single report.
 *
 * @module
 */

import type { Stall } from "../../runtime/api/events.ts";
import type { Health, QueueHealth } from "../../runtime/mod.ts";
import type { SilenceWatch } from "./silence_watch.ts";
import type { Thread } from "./thread.ts";

/** If threads report different states for a queue, the earliest in this list wins. */
const STATE_PRECEDENCE: readonly QueueHealth["state"][] = [
  "backingOff",
  "stopping",
  "paused",
  "subscribing",
  "working",
];

const SUMMED_FIELDS = ["window", "inFlight", "delayedLocally", "settling", "lateResults"] as const;

/** Combines the threads' latest reports. A thread without a report makes the result unhealthy. */
export function combineHealth(
  threads: readonly Pick<Thread, "report" | "error" | "hasEnded">[],
  isStopping: boolean,
  silenceWatch: SilenceWatch,
): Health {
  const healths = threads.flatMap(({ report }) => report?.healths ?? []);
  const haveAllEnded = threads.every(({ hasEnded }) => hasEnded);
  const state = haveAllEnded
    ? "closed"
    : isStopping
    ? "stopping"
    : healths.length > 0
    ? "working"
    : "idle";
  const reasons = threads.flatMap(({ report, error, hasEnded }, index) => {
    const noReportReason = error
      ? `crashed: ${error.message}`
      : hasEnded
      ? "exited"
      : "not started yet";
    return (report?.healths.flatMap(({ reasons }) => reasons) ?? [noReportReason]).map((reason) =>
      `thread ${index + 1}: ${reason}`
    );
  });
  // A companion is a client's optional store for timers and schedules. Report a failing one first.
  const companions = healths.flatMap(({ companion }) => companion ?? []);
  const reportsByQueue = Map.groupBy(healths.flatMap(({ queues }) => queues), ({ queue }) => queue);
  return {
    ok: reasons.length === 0 && !isStopping,
    reasons: isStopping && reasons.length === 0 ? ["the threads are stopping"] : reasons,
    // A client that has closed is no longer `alive`, which is expected during a stop.
    alive: !haveAllEnded && healths.every(({ alive }) => alive || isStopping),
    state,
    connected: healths.length > 0 && healths.every(({ connected }) => connected),
    ...(companions.length > 0 &&
      { companion: companions.find(({ error }) => error) ?? companions[0]! }),
    queues: [...reportsByQueue].map(([queue, reports]) =>
      combineQueueHealth(reports, silenceWatch.stallOf(queue))
    ),
  };
}

/** Combines the threads' reports for one queue. Keeps the oldest stall and the latest poll. */
function combineQueueHealth(
  reports: readonly QueueHealth[],
  silenceStall: Stall | undefined,
): QueueHealth {
  const sums = Object.fromEntries(
    SUMMED_FIELDS.map((name) => [name, reports.reduce((sum, report) => sum + report[name], 0)]),
  );
  const stalls = reports.flatMap(({ stalled }) => stalled ?? []).sort((a, b) =>
    a.sinceMs - b.sinceMs
  );
  // Alerts ignore a wait for permits or for a higher queue, so it must not hide a thread that hangs.
  const oldestStall =
    stalls.find(({ reason }) => reason !== "sharedConcurrency" && reason !== "priority") ??
      stalls[0];
  // If all threads are silent, any other reason that they last reported is out of date.
  const stall = oldestStall?.reason === "handlersBusy" ? oldestStall : silenceStall ?? oldestStall;
  const pauseReason = reports.find((report) => report.paused)?.paused;
  const pollTimes = reports.flatMap(({ lastPollAtMs }) => lastPollAtMs ?? []);
  const permits = reports.flatMap(({ shared }) => shared ?? []);
  return {
    queue: reports[0]!.queue,
    state: STATE_PRECEDENCE.find((state) => reports.some((report) => report.state === state))!,
    ...(pauseReason && { paused: pauseReason }),
    ...(stall && { stalled: stall }),
    ...(permits.length > 0 && {
      shared: {
        running: permits.reduce((sum, { running }) => sum + running, 0),
        waiting: permits.reduce((sum, { waiting }) => sum + waiting, 0),
      },
    }),
    lastPollAtMs: pollTimes.length > 0 ? Math.max(...pollTimes) : null,
    lastError: reports.find(({ lastError }) => lastError)?.lastError ?? null,
    ...sums as Record<typeof SUMMED_FIELDS[number], number>,
  };
}

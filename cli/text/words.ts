/**
 * Formats numbers, times and statuses for people to read.
 *
 * @module
 */

import type { FoundWorker, Plan, QueueStatus } from "@bq/core/operations";

/** Formats a number, such as `4,000`. A value that the broker does not report becomes a dash. */
export function number(value: number | null | undefined): string {
  return value === null || value === undefined ? "-" : value.toLocaleString("en-US");
}

/** Formats a count with its noun, such as `1 message` or `4,000 messages`. */
export function counted(value: number, noun = "message"): string {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

const DURATION_UNITS = [["d", 86_400_000], ["h", 3_600_000], ["m", 60_000], ["s", 1_000]] as const;

/** Formats a duration in the largest unit that fits at least twice, such as `90s` or `12m`. */
export function duration(ms: number | null | undefined): string {
  if (ms === null || ms === undefined) return "-";
  const [unit, unitMs] = DURATION_UNITS.find(([, size]) => ms >= 2 * size) ?? DURATION_UNITS[3];
  return `${Math.floor(Math.max(0, ms) / unitMs)}${unit}`;
}

/** Formats a handler's run time, such as `<1 ms`, `40 ms`, `2.5 s` or `12 min`. */
export function runTime(ms: number | undefined): string {
  if (ms === undefined) return "-";
  if (ms < 1_000) return ms < 1 ? "<1 ms" : `${Math.round(ms)} ms`;
  return ms < 120_000 ? `${+(ms / 1_000).toFixed(1)} s` : `${number(Math.round(ms / 60_000))} min`;
}

/** Formats the time that has elapsed since `atMs`. */
export function age(atMs: number | null | undefined): string {
  return duration(typeof atMs === "number" ? Date.now() - atMs : null);
}

/** Formats a time in UTC, with its age. A message may hold an invalid time, which gives a dash. */
export function moment(atMs: number | null | undefined): string {
  const text = new Date(atMs ?? NaN).toJSON() as string | null;
  return text === null ? "-" : `${text} (${age(atMs)} ago)`;
}

/** Formats a time in UTC, to the second. */
export function utc(atMs: number | null | undefined): string {
  return new Date(atMs ?? NaN).toJSON()?.replace(/\.\d+/, "") ?? "-";
}

/** Formats the time until `atMs`, such as `in 3h`, or `5s ago` if it has passed. */
export function due(atMs: number | null | undefined): string {
  if (typeof atMs !== "number") return "-";
  const remainingMs = atMs - Date.now();
  return remainingMs < 0 ? `${duration(-remainingMs)} ago` : `in ${duration(remainingMs)}`;
}

const LIMIT_TEXTS: Readonly<Record<string, string>> = {
  priority: "waiting for queues with a higher priority",
  sharedConcurrency: "waiting for a permit of a shared cap",
};

/** Formats a worker's state and why it is paused or stalled, such as `paused (circuit open)`. */
export function workerState(worker: FoundWorker): string {
  const { state, paused, stalled } = worker;
  const reason = paused ?? stalled?.reason;
  if (limitText(worker)) return "limited";
  const name = stalled && state === "working" ? "stalled" : state;
  const text = reason === undefined || reason === "manual" ? name : `${name} (${reason})`;
  return text.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
}

/** Says what a `limited` worker is waiting for. Undefined for a worker in any other state. */
export function limitText({ state, paused, stalled, waits }: FoundWorker): string | undefined {
  if (state !== "working" || paused) return undefined;
  if (stalled?.reason === "rateLimit") return rateLimitText(waits);
  if (stalled) return LIMIT_TEXTS[stalled.reason];
  if (waits?.keys?.some(({ isAtCap, waiting }) => isAtCap && waiting > 0)) {
    return "holding messages whose key is at its cap";
  }
  if (waits?.fullCap) return LIMIT_TEXTS.sharedConcurrency;
  if (waits?.rateLimits) return rateLimitText(waits);
  return waits?.behind && LIMIT_TEXTS.priority;
}

/** Names the rate limits that a worker has reached, as far as the user has given them names. */
function rateLimitText(waits: FoundWorker["waits"]): string {
  const names = new Set(waits?.rateLimits?.flatMap(({ name }) => name ? `'${name}'` : []));
  if (names.size === 0) return "waiting for a rate limit";
  return `waiting for the rate limit ${[...names].join(" or ")}`;
}

/** Describes a timer whose due time is only the deadline for a job's parts. */
export const WAITING_PARENT = "a parent job that waits for its parts";

/** Counts worker processes. The list has an entry for each queue that a process consumes. */
export function countedWorkers(workers: readonly FoundWorker[]): string {
  return counted(new Set(workers.map(({ id }) => id)).size, "worker");
}

/** Formats a worker's use of `concurrency.shared`, such as `2 running, 5 waiting`. */
export function permitsText({ shared }: FoundWorker): string {
  return shared ? `${number(shared.running)} running, ${number(shared.waiting)} waiting` : "-";
}

/** Returns the reason for a queue's status. For a pause after an HTTP 429, it adds the end time. */
export function statusReason({ reason, pausedUntilMs }: QueueStatus): string {
  if (pausedUntilMs === undefined) return reason;
  return `${reason} The pause ends at ${utc(pausedUntilMs)} (${due(pausedUntilMs)}).`;
}

/** Reports that browsing missed about `count` messages, because other consumers hold them. */
export function unseenText(count: number): string {
  return `Incomplete: a worker or another operator is holding about ${
    counted(count)
  } that could not be read.`;
}

/** Reports that browsing may have missed messages, on a broker that cannot count them. */
export function unsureText(workers: number): string {
  const whoHolds = workers === 1 ? "worker is" : `${number(workers)} workers are`;
  return "Possibly incomplete: the broker does not show the messages that the queue's " +
    `${whoHolds} holding.`;
}

/** Describes the status of a queue that a planned change would send messages to. */
export function targetStatus({ statuses }: Plan, target: string): string {
  if (!Object.hasOwn(statuses, target)) return "unknown. The queue's messages were not counted.";
  return `${statuses[target]!.label}. ${statuses[target]!.reason}`;
}

/** The warning shown before a schedule is removed. A tick is one run of the schedule. */
export const SCHEDULE_REMOVAL: string =
  "This cancels the next run and stops the schedule everywhere, until an instance registers it " +
  "again, for example on restart.";

/**
 * Numbers and times as a person reads them.
 *
 * @module
 */

import type { FoundWorker, Plan, QueueStatus } from "@bq/core/operations";

/** `4,000`; a dash for what the broker does not tell. */
export function number(value: number | null | undefined): string {
  return value === null || value === undefined ? "-" : value.toLocaleString("en-US");
}

/** `1 message`, `4,000 messages`. */
export function counted(value: number, noun = "message"): string {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["m", 60_000], ["s", 1_000]] as const;

/** `45s`, `12m`, `3h`: the largest unit of which there are two. */
export function duration(ms: number | null | undefined): string {
  if (ms === null || ms === undefined) return "-";
  const [unit, size] = UNITS.find(([, size]) => ms >= 2 * size) ?? UNITS[3];
  return `${Math.floor(Math.max(0, ms) / size)}${unit}`;
}

/** The time in a handler: `<1 ms`, `40 ms`, `2.5 s`, `12 min`. */
export function runTime(ms: number | undefined): string {
  if (ms === undefined) return "-";
  if (ms < 1_000) return ms < 1 ? "<1 ms" : `${Math.round(ms)} ms`;
  return ms < 120_000 ? `${+(ms / 1_000).toFixed(1)} s` : `${number(Math.round(ms / 60_000))} min`;
}

/** The time since a moment. */
export function age(atMs: number | null | undefined): string {
  return duration(typeof atMs === "number" ? Date.now() - atMs : null);
}

/** A moment in UTC, with its age. A message may hold any number. */
export function moment(atMs: number | null | undefined): string {
  const text = new Date(atMs ?? NaN).toJSON() as string | null;
  return text === null ? "-" : `${text} (${age(atMs)} ago)`;
}

/** A moment in UTC, to the second. */
export function utc(atMs: number | null | undefined): string {
  return new Date(atMs ?? NaN).toJSON()?.replace(/\.\d+/, "") ?? "-";
}

/** The time until a moment: `in 3h`, or `5s ago` for one that has passed. */
export function due(atMs: number | null | undefined): string {
  if (typeof atMs !== "number") return "-";
  const leftMs = atMs - Date.now();
  return leftMs < 0 ? `${duration(-leftMs)} ago` : `in ${duration(leftMs)}`;
}

/** The state of a worker, with the reason why it starts nothing: `paused (circuit open)`. */
export function workerState({ state, paused, stalled }: FoundWorker): string {
  const why = paused ?? stalled?.reason;
  const name = stalled && state === "working" ? "stalled" : state;
  const text = why === undefined || why === "manual" ? name : `${name} (${why})`;
  return text.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
}

/** The reason of a status, with the end of a pause after a 429. */
export function statusReason({ reason, pausedUntilMs }: QueueStatus): string {
  if (pausedUntilMs === undefined) return reason;
  return `${reason} The pause ends at ${utc(pausedUntilMs)} (${due(pausedUntilMs)}).`;
}

/** Says that a look has missed messages. */
export function unseenText(count: number): string {
  return `Incomplete: a worker or another operator holds about ${counted(count)} more.`;
}

/** Says that a look may have missed messages, which the broker cannot count. */
export function unsureText(workers: number): string {
  const who = workers === 1 ? "its worker holds" : `its ${number(workers)} workers hold`;
  return `Possibly incomplete: the broker does not show the messages that ${who}.`;
}

/** The status of a target of a plan, with its reason. */
export function targetStatus({ statuses }: Plan, target: string): string {
  if (!Object.hasOwn(statuses, target)) return "unknown. It was not counted.";
  return `${statuses[target]!.label}. ${statuses[target]!.reason}`;
}

/** The effect of removing a schedule. */
export const SCHEDULE_REMOVAL =
  "This drops its next tick and ends it in all instances, until one declares it again, as at a restart.";

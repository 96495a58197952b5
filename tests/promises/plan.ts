/**
 * What the ledger and its workers agree on: the messages, the commands and the entries.
 *
 * @module
 */

import type { JobStatus } from "@bq/core/jobs";
import { COMPANION, type Trial } from "./trial.ts";

/** Most messages are of the first kind. */
export const URNS = ["urn:babel:ledger:booked", "urn:babel:ledger:cancelled"] as const;

/** The data of a message. */
export type Booking = { n: number; tenant: string; secret: string };

/** What a worker process is started with. */
export interface WorkerPlan {
  readonly trial: Trial;
  readonly url: string;
  /** The URL of the broker without the proxy. */
  readonly directUrl: string;
  readonly queue: string;
  /** A handler that blocks the event loop cannot read `go`, so it waits until this file exists. */
  readonly goFile: string;
  /** A Redis for the shared limit, the marks of idempotency and the companion. */
  readonly storeUrl: string;
  /** The first message whose handler waits for the command `go`. Those before it are quick, and open the window. */
  readonly gateAt: number;
  /** The message that kills its worker, or that is broken. */
  readonly culprit: number;
  /** The commands that were given before its start. */
  readonly commands: readonly Command[];
}

/** A line to a worker. */
export type Command =
  | "go"
  | "wait"
  | "without fair"
  | "pause"
  | "resume"
  | "the killer is mended"
  | "partner limits"
  | "partner limits for long"
  | "partner fails"
  | "partner works";

/** A line from a worker. Each is written before the next step begins. */
export type Entry =
  | { is: "begun"; n: number; secret: string; traceId: string; spanTraceId?: string }
  | { is: "done" | "atGate" | "turnedAway" | "failed" | "kills"; n: number }
  | { is: "event"; type: string; text: string; messageId?: string; code?: string }
  /** A job that has waited for its parts runs, and has read them. */
  | { is: "parent"; round: number; startedAtMs: number; parts: JobStatus[] }
  | { is: "span"; text: string }
  | { is: "stall"; reason: string; sinceMs: number; health: unknown; metric: string | undefined }
  /** A stall that was reported goes on for another reason. That has no event, and only `health()` shows it. */
  | { is: "stallChanged"; reason: string }
  /** The size of the window when the handler of a message starts. */
  | { is: "window"; n: number; size: number }
  /** The most messages that the worker has had or asked for at a time, so far. */
  | { is: "holds"; count: number }
  /** Handlers wait at the gate, and no further one starts. */
  | { is: "full" }
  /** The process did not get the CPU for a good part of a lease. */
  | { is: "frozen" }
  /** Handlers have computed for a good part of a lease, and no timer has fired between them. */
  | { is: "starved"; forMs: number };

/** The time after which a broker takes back what is not settled, in the trials that need a short one. */
export const SHORT_LEASE_MS = 4_000;

/** The number of messages in one event of Lambda. */
export const LAMBDA_BATCH_SIZE = 10;

const WAITS_FOR_LEASE: readonly Trial["event"][] = [
  "a killer",
  "a kill",
  "three kills",
  "a long wait",
  "a restart of the broker",
  "a silent drop",
  "handlers that compute",
];

/** Returns the lease of a trial. It is short where the trial waits for its end, or beyond it. */
export function leaseMsOf({ setUp, event }: Trial): number {
  // A function of Lambda must end within the lease.
  const isLong = event === "a long job" || event === "a blocked event loop";
  const isShort = WAITS_FOR_LEASE.includes(event) || (setUp === "sqs lambda" && !isLong);
  return isShort ? SHORT_LEASE_MS : 60_000;
}

/** Returns the number of messages that are on the queue before the first worker starts. */
export function backlogOf({ feature, event, handlers }: Trial): number {
  // A requeue to the tail changes the order only if the worker has left messages on the queue.
  if (feature === "perKey" && (event === "pauses" || event === "brief pauses")) return 400;
  return handlers > 10 || event === "a blocked event loop" ? 400 : 100;
}

export function bookingOf(n: number, { handlers }: Trial): Booking {
  return { n, tenant: `tenant-${n % (handlers > 10 ? 24 : 6)}`, secret: `clear-text-${n}-x` };
}

/** Returns true for a message that is published into a timer. */
export function isDelayed(n: number, { feature }: Trial): boolean {
  return feature === COMPANION && n % 10 === 4;
}

export function urnOf(n: number): string {
  return URNS[n % 5 < 3 ? 0 : 1];
}

export function traceIdOf(n: number): string {
  return `7a3c1e90-5b2d-4f68-9c41-${String(n).padStart(12, "0")}`;
}

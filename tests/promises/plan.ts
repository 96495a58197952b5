/**
 * Defines the protocol between a trial and its worker processes: the messages, the _commands_ that
 * a worker reads from standard input, and the _entries_ that it writes to standard output.
 *
 * Each message has a _serial_, `n`, which counts up in publish order. From the serial `gateAt` on,
 * handlers wait at the _gate_ for the command `go`, so that the trial can disrupt a busy worker.
 * The _partner_ is the fake service that the handlers call.
 *
 * @module
 */

import type { JobStatus } from "@bq/core/jobs";
import { COMPANION, OUTBOX_FAULTS, type Trial } from "./trial.ts";

/** The two message types. Most messages have the first. */
export const URNS = ["urn:babel:ledger:booked", "urn:babel:ledger:cancelled"] as const;

/** A message's payload. `n` is its serial, and `tenant` is its key. */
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
  /** The Redis server for the shared rate limit, the idempotency records and the companion. */
  readonly storeUrl: string;
  /**
   * The first serial whose handler waits for the command `go`. Earlier messages finish quickly, so
   * that the worker starts to prefetch.
   */
  readonly gateAt: number;
  /** The serial of the message that kills its worker or always fails, if the trial has one. */
  readonly culprit: number;
  /** The commands that were sent before this worker started. */
  readonly commands: readonly Command[];
}

/** A line on a worker's standard input. */
export type Command =
  | "go"
  | "wait"
  | "without fair"
  | "die after a send"
  | "pause"
  | "resume"
  | "the killer is fixed"
  | "partner limits"
  | "partner limits for long"
  | "partner fails"
  | "partner works";

/** A line on a worker's standard output. Each is written before the worker's next step begins. */
export type Entry =
  | { is: "begun"; n: number; secret: string; traceId: string; spanTraceId?: string }
  /**
   * `turnedAway` means that the partner threw an error that uses no attempt, or that a hanging job
   * was aborted. `kills` means that the message is about to kill its worker.
   */
  | { is: "done" | "atGate" | "turnedAway" | "failed" | "kills"; n: number }
  | { is: "event"; type: string; text: string; messageId?: string; code?: string }
  /** A parent job has started, and has read the statuses of its parts. */
  | { is: "parent"; round: number; startedAtMs: number; parts: JobStatus[] }
  /** In the long run, a handler has started to split or join a document. */
  | { is: "split" | "join"; n: number }
  /** In the long run, a page's handler has started its call. `call` counts within one worker. */
  | { is: "call"; call: number; n: number; page: number }
  /** That call has returned, or its handler's signal has aborted. */
  | { is: "callEnded"; call: number }
  /** The size of the heap and its buffers, after a forced collection. */
  | { is: "heap"; bytes: number }
  /** The process got no CPU time from `sinceMs` until now. */
  | { is: "blocked"; sinceMs: number }
  /** The handler of a schedule's tick has run. */
  | { is: "tick"; dueAtMs: number }
  | { is: "span"; text: string }
  /** The body of a delivery, and on a second line its headers, as they were on the broker. */
  | { is: "delivered"; text: string }
  | { is: "stall"; reason: string; sinceMs: number; health: unknown; metric: string | undefined }
  /** A reported stall continues for a new reason. No event is emitted; only `health()` shows it. */
  | { is: "stallChanged"; reason: string }
  /** The size of the window when the handler of a message starts. */
  | { is: "window"; n: number; size: number }
  /** The peak number of messages that the worker has held or requested at a time. */
  | { is: "holds"; count: number }
  /** Handlers wait at the gate, and no further one starts. */
  | { is: "full" }
  /** The process got no CPU time for over a quarter of a lease. */
  | { is: "frozen" }
  /** CPU-bound handlers ran for over a quarter of a lease, and no timer fired between them. */
  | { is: "starved"; forMs: number };

/** How soon the broker redelivers an unsettled message, in trials that need a short lease. */
export const SHORT_LEASE_MS = 4_000;

/** Maximum number of messages in one Lambda invocation. */
export const LAMBDA_BATCH_SIZE = 10;

const WAITS_FOR_LEASE: readonly Trial["event"][] = [
  "a killer",
  "a kill",
  "three kills",
  "a long wait",
  "a restart of the broker",
  "a silent drop",
  "handlers that compute",
  OUTBOX_FAULTS,
];

/** Returns a trial's lease, which is short if the trial has to outlast it. */
export function leaseMsOf({ setUp, event }: Trial): number {
  // A Lambda function must finish within the lease.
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

/** Returns true if the message is published with a delay, and so waits in the companion. */
export function isDelayed(n: number, { feature }: Trial): boolean {
  return feature === COMPANION && n % 10 === 4;
}

export function urnOf(n: number): string {
  return URNS[n % 5 < 3 ? 0 : 1];
}

export function traceIdOf(n: number): string {
  return `7a3c1e90-5b2d-4f68-9c41-${String(n).padStart(12, "0")}`;
}

/**
 * Pauses and resumes a queue in every worker, and finds out which workers have followed.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { abortSignal, checkOptions, integer, text } from "../../../internal/util/option_checks.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type CompanionAdmin, companionAdmin, type Pause } from "../../companion/mod.ts";
import { type Location, locationOf } from "../model/location.ts";
import { clientOf } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import { untilAborted } from "../reading/timers.ts";
import { type FoundWorker, workersIn } from "../reading/workers.ts";

/** Options of {@linkcode planPause}. */
export interface PauseOptions {
  /**
   * The reason, for other operators.
   *
   * @default {undefined}
   */
  readonly reason?: string | undefined;
  /**
   * The name of the operator, which the status of the queue shows.
   *
   * @default {undefined}
   */
  readonly by?: string | undefined;
  /**
   * Aborts the planning, which then rejects with the signal's reason.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

/** Options of {@linkcode PausePlan.apply}. */
export interface ApplyPauseOptions {
  /**
   * Maximum wait for the workers to confirm, in milliseconds. The default is longer than a killed
   * worker stays listed.
   *
   * @default {12000}
   */
  readonly waitMs?: number | undefined;
  /**
   * Aborts that wait. The change stays in effect.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

/** A planned pause or resume. Nothing changes until you apply it. */
export interface PausePlan {
  /** The kind of change. */
  readonly action: "pause" | "resume";
  /** The queue; null for all. */
  readonly queue: string | null;
  /** The broker of the workers. */
  readonly location: Location;
  /** The pause that is set now, of exactly this queue or of all; null without one. */
  readonly pause: Pause | null;
  /** The affected workers. */
  readonly workers: readonly FoundWorker[];
  /** The workers that have stopped reporting. One that still runs may not learn of the change. */
  readonly silent: readonly FoundWorker[];
  /** Warnings for the operator, as sentences. */
  readonly warnings: readonly string[];
  /**
   * Stores the change, and waits for the workers. Once the change is stored, it does not reject.
   *
   * @throws {BabelQueueError} `connection` when the companion has not confirmed the write.
   */
  apply(options?: ApplyPauseOptions): Promise<PauseReport>;
}

/** The result of applying a {@linkcode PausePlan}. */
export interface PauseReport {
  /** False if the companion already had this state. */
  readonly changed: boolean;
  /** The workers that report the new state. Handlers that had started may still run. */
  readonly followed: readonly FoundWorker[];
  /** The workers that do not report it yet. After a resume, their own code may have paused them. */
  readonly pending: readonly FoundWorker[];
  /**
   * After a resume: the other pauses that still apply to the queue or, after a resume of all, to
   * single queues.
   */
  readonly remaining: readonly Pause[];
  /** True when the signal has ended the wait. */
  readonly stopped: boolean;
  /** The error that interrupted the wait for the workers. */
  readonly error?: Error;
}

const WAIT_MS = 12_000;
const POLL_MS = 250;

/**
 * Plans the pause of a queue in every worker that has the companion. It lasts until a resume, even
 * across restarts.
 *
 * @param bq A client with a companion.
 * @param queue The queue; null for all.
 * @param options The reason. An existing pause keeps its start time, and keeps its reason unless
 *   you give a new one.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planPause(
  bq: BabelQueue,
  queue: string | null,
  options: PauseOptions = {},
): Promise<PausePlan> {
  return await plan(
    bq,
    "pause",
    queue,
    checkOptions(options, { reason: text, by: text, signal: abortSignal }),
  );
}

/**
 * Plans the end of the pause that was set for the same `queue`.
 *
 * @param bq A client with a companion.
 * @param queue The queue; null for the pause of all. Queues that were paused by name then stay
 *   paused.
 * @param options A signal.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planResume(
  bq: BabelQueue,
  queue: string | null,
  options: Omit<PauseOptions, "reason" | "by"> = {},
): Promise<PausePlan> {
  return await plan(bq, "resume", queue, checkOptions(options, { signal: abortSignal }));
}

async function plan(
  bq: BabelQueue,
  action: PausePlan["action"],
  queue: string | null,
  { reason, by, signal }: PauseOptions,
): Promise<PausePlan> {
  const admin = await companionAdmin(clientOf(bq));
  const { clock } = bq.internals;
  const read = (): Promise<Situation> => situationOf(admin, queue);
  const before = await untilAborted(read(), signal);
  const silent = workersIn(await untilAborted(admin.silentWorkers(), signal))
    .filter(({ fullName }) => queue === null || fullName === admin.fullNameOf(queue));
  return {
    action,
    queue,
    location: locationOf(bq),
    pause: before.own,
    workers: before.workers,
    silent,
    warnings: [...warningsOf(action, queue, before), ...silent.map(silentWarning)],
    async apply(options = {}): Promise<PauseReport> {
      const checks = { waitMs: integer(0), signal: abortSignal };
      const { waitMs = WAIT_MS, signal } = checkOptions(options, checks);
      signal?.throwIfAborted();
      const changed = action === "resume"
        ? await admin.resume(queue)
        : await admin.pause(queue, { ...(reason !== undefined && { reason }), ...(by && { by }) });
      const endMs = clock.elapsed() + waitMs;
      let progress = progressOf(admin, action, before);
      try {
        for (;;) {
          const isLast = clock.elapsed() >= endMs;
          progress = progressOf(admin, action, await untilAborted(read(), signal));
          if (isLast || progress.pending.length === 0) {
            return { changed, ...progress, stopped: false };
          }
          await sleep(clock, POLL_MS, signal);
          signal?.throwIfAborted();
        }
      } catch (error) {
        const stopped = signal?.aborted ?? false;
        return { changed, ...progress, stopped, ...(!stopped && { error: asError(error) }) };
      }
    },
  };
}

/** The workers of a queue, or of all, and the pauses that touch them. */
interface Situation {
  readonly workers: readonly FoundWorker[];
  readonly own: Pause | null;
  readonly others: readonly Pause[];
  /** Every queue that has a worker or a pause. */
  readonly names: readonly string[];
}

async function situationOf(admin: CompanionAdmin, queue: string | null): Promise<Situation> {
  const nameOf = (one: string | null): string | null => one === null ? null : admin.fullNameOf(one);
  const name = nameOf(queue);
  const [rows, pauses] = await Promise.all([admin.workers(), admin.pauses()]);
  const own = pauses.find((pause) => nameOf(pause.queue) === name) ?? null;
  return {
    workers: workersIn(rows).filter(({ fullName }) => name === null || fullName === name),
    own,
    names: [...workersIn(rows), ...pauses].flatMap((one) => one.queue ?? []),
    others: pauses.filter((pause) => pause !== own && (name === null || pause.queue === null)),
  };
}

function progressOf(
  admin: CompanionAdmin,
  action: PausePlan["action"],
  { workers, others }: Situation,
): Pick<PauseReport, "followed" | "pending" | "remaining"> {
  const remaining = action === "resume" ? others : [];
  const asked = workers.filter(({ fullName }) =>
    !remaining.some(({ queue }) => queue === null || admin.fullNameOf(queue) === fullName)
  );
  const follows = ({ paused }: FoundWorker): boolean =>
    (paused === "manual") === (action === "pause");
  return {
    followed: asked.filter(follows),
    pending: asked.filter((worker) => !follows(worker)),
    remaining,
  };
}

function silentWarning({ name, queue }: FoundWorker): string {
  return `${name} on '${queue}' is silent. If it still runs, it applies the change only when it reaches the companion again.`;
}

function warningsOf(
  action: PausePlan["action"],
  queue: string | null,
  { workers, others, names }: Situation,
): string[] {
  const near = queue === null ? undefined : nearest(queue, names);
  const unseen = `No worker with this companion consumes ${
    queue === null ? "any queue" : `'${queue}'`
  }.${near === undefined ? "" : ` The nearest name is '${near}'.`}`;
  const nobody = action === "pause"
    ? `${unseen} The pause applies to workers that start later; a worker without the companion keeps running.`
    : unseen;
  const holding = (action === "resume" ? others : []).map((pause) =>
    pause.queue === null
      ? `'${queue}' stays paused, because all queues are.`
      : `'${pause.queue}' stays paused, because it has a pause of its own.`
  );
  return [...(workers.length === 0 ? [nobody] : []), ...holding];
}

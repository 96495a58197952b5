/**
 * Pauses and resumes a queue in every worker. The pause is saved in the companion (the store
 * alongside the broker), where workers also report their state. Applying a plan writes the change,
 * and then polls those reports until every affected worker has confirmed it or the wait times out.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { abortSignal, checkOptions, integer, text } from "../../../internal/util/option_checks.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type CompanionAdmin, companionAdmin, type Pause } from "../../companion/mod.ts";
import { type Location, locationOf } from "../model/location.ts";
import { requireClient } from "../model/client_of.ts";
import { nearest } from "../../../internal/util/nearest.ts";
import { untilAborted } from "../reading/timers.ts";
import { type FoundWorker, workersIn } from "../reading/workers.ts";

/** Options of {@linkcode planPause}. */
export interface PauseOptions {
  /**
   * The reason for the pause, which other operators can see.
   *
   * @default {undefined}
   */
  readonly reason?: string | undefined;
  /**
   * The operator's name, which is shown in the queue's status.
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
   * Maximum time to wait for the workers to confirm, in milliseconds. The default is long enough
   * for a killed worker to drop off the list of workers.
   *
   * @default {12000}
   */
  readonly waitMs?: number | undefined;
  /**
   * Aborts the wait for the workers. The change stays in effect.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal | undefined;
}

/** A planned pause or resume. Nothing changes until you apply it. */
export interface PausePlan {
  /** Whether applying the plan sets or lifts the pause. */
  readonly action: "pause" | "resume";
  /** The queue, or null for all queues. */
  readonly queue: string | null;
  /** The broker that the workers use. */
  readonly location: Location;
  /** The existing pause that was set for exactly this `queue` value, or null if there is none. */
  readonly pause: Pause | null;
  /** The workers that consume `queue`, or all workers if it is null. */
  readonly workers: readonly FoundWorker[];
  /** The workers that have stopped reporting. Any that still run may not learn of the change. */
  readonly silent: readonly FoundWorker[];
  /** Warnings for the operator, as sentences. */
  readonly warnings: readonly string[];
  /**
   * Stores the change, and waits for the workers. Once the change is stored, it does not reject.
   *
   * @throws {BabelQueueError} `connection` if the companion does not confirm the write.
   */
  apply(options?: ApplyPauseOptions): Promise<PauseReport>;
}

/** The result of applying a {@linkcode PausePlan}. */
export interface PauseReport {
  /** False if the companion was already in the requested state. */
  readonly changed: boolean;
  /** The workers that report the new state. Handlers that had already started may still run. */
  readonly followed: readonly FoundWorker[];
  /** The workers that have not confirmed. After a resume, their own code may keep them paused. */
  readonly pending: readonly FoundWorker[];
  /**
   * The pauses that still apply after a resume: the pause of all queues if you resumed one queue,
   * or the pauses of individual queues if you resumed all.
   */
  readonly remaining: readonly Pause[];
  /** True if the signal aborted the wait. */
  readonly stopped: boolean;
  /** The error that interrupted the wait for the workers. */
  readonly error?: Error;
}

const DEFAULT_WAIT_MS = 12_000;
const POLL_INTERVAL_MS = 250;

/**
 * Plans to pause a queue in every worker that uses the companion. The pause lasts until you resume
 * the queue, even across restarts.
 *
 * @param bq A client with a companion.
 * @param queue The queue, or null for all queues.
 * @param options The reason and the operator's name. An existing pause keeps its start time, and
 *   keeps its reason unless you give a new one.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planPause(
  bq: BabelQueue,
  queue: string | null,
  options: PauseOptions = {},
): Promise<PausePlan> {
  return await createPlan(
    bq,
    "pause",
    queue,
    checkOptions(options, { reason: text, by: text, signal: abortSignal }),
  );
}

/**
 * Plans to lift the pause that was set with the same `queue` argument.
 *
 * @param bq A client with a companion.
 * @param queue The queue, or null to lift the pause of all queues. Queues that were paused by name
 *   then stay paused.
 * @param options A signal that aborts the planning.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planResume(
  bq: BabelQueue,
  queue: string | null,
  options: Omit<PauseOptions, "reason" | "by"> = {},
): Promise<PausePlan> {
  return await createPlan(bq, "resume", queue, checkOptions(options, { signal: abortSignal }));
}

async function createPlan(
  bq: BabelQueue,
  action: PausePlan["action"],
  queue: string | null,
  { reason, by, signal }: PauseOptions,
): Promise<PausePlan> {
  const admin = await companionAdmin(requireClient(bq));
  const { clock } = bq.internals;
  const readState = (): Promise<PauseState> => readPauseState(admin, queue);
  const snapshot = await untilAborted(readState(), signal);
  const silentWorkers = workersIn(await untilAborted(admin.silentWorkers(), signal))
    .filter(({ fullName }) => queue === null || fullName === admin.fullNameOf(queue));
  return {
    action,
    queue,
    location: locationOf(bq),
    pause: snapshot.ownPause,
    workers: snapshot.workers,
    silent: silentWorkers,
    warnings: [...buildWarnings(action, queue, snapshot), ...silentWorkers.map(silentWarning)],
    async apply(options = {}): Promise<PauseReport> {
      const checks = { waitMs: integer(0), signal: abortSignal };
      const { waitMs = DEFAULT_WAIT_MS, signal } = checkOptions(options, checks);
      signal?.throwIfAborted();
      const changed = action === "resume"
        ? await admin.resume(queue)
        : await admin.pause(queue, { ...(reason !== undefined && { reason }), ...(by && { by }) });
      const deadlineMs = clock.elapsed() + waitMs;
      let progress = checkConfirmations(admin, action, snapshot);
      try {
        for (;;) {
          const isLastPoll = clock.elapsed() >= deadlineMs;
          progress = checkConfirmations(admin, action, await untilAborted(readState(), signal));
          if (isLastPoll || progress.pending.length === 0) {
            return { changed, ...progress, stopped: false };
          }
          await sleep(clock, POLL_INTERVAL_MS, signal);
          signal?.throwIfAborted();
        }
      } catch (error) {
        const stopped = signal?.aborted ?? false;
        return { changed, ...progress, stopped, ...(!stopped && { error: asError(error) }) };
      }
    },
  };
}

/** The workers and pauses that concern one queue, or all queues. */
interface PauseState {
  readonly workers: readonly FoundWorker[];
  /** The pause that the plan would set or lift, if it exists. */
  readonly ownPause: Pause | null;
  /** Overlapping pauses: the pause of all queues or, in a plan for all, those of single queues. */
  readonly overlappingPauses: readonly Pause[];
  /** Every queue that has a worker or a pause. Used to suggest a name after a typo. */
  readonly knownQueues: readonly string[];
}

async function readPauseState(admin: CompanionAdmin, queue: string | null): Promise<PauseState> {
  const toFullName = (name: string | null): string | null =>
    name === null ? null : admin.fullNameOf(name);
  const storeName = toFullName(queue);
  const [rows, pauses] = await Promise.all([admin.workers(), admin.pauses()]);
  const ownPause = pauses.find((pause) => toFullName(pause.queue) === storeName) ?? null;
  return {
    workers: workersIn(rows).filter(({ fullName }) => storeName === null || fullName === storeName),
    ownPause,
    knownQueues: [...workersIn(rows), ...pauses].flatMap((entry) => entry.queue ?? []),
    overlappingPauses: pauses.filter((pause) =>
      pause !== ownPause && (storeName === null || pause.queue === null)
    ),
  };
}

function checkConfirmations(
  admin: CompanionAdmin,
  action: PausePlan["action"],
  { workers, overlappingPauses }: PauseState,
): Pick<PauseReport, "followed" | "pending" | "remaining"> {
  const remainingPauses = action === "resume" ? overlappingPauses : [];
  // A worker that another pause still covers cannot resume, so do not wait for it.
  const affectedWorkers = workers.filter(({ fullName }) =>
    !remainingPauses.some(({ queue }) => queue === null || admin.fullNameOf(queue) === fullName)
  );
  const hasConfirmed = ({ paused }: FoundWorker): boolean =>
    (paused === "manual") === (action === "pause");
  return {
    followed: affectedWorkers.filter(hasConfirmed),
    pending: affectedWorkers.filter((worker) => !hasConfirmed(worker)),
    remaining: remainingPauses,
  };
}

function silentWarning({ name, queue }: FoundWorker): string {
  return `Worker ${name} on '${queue}' has stopped reporting. If it is still running, it will ` +
    "apply the change only when it can reach the companion again.";
}

function buildWarnings(
  action: PausePlan["action"],
  queue: string | null,
  { workers, overlappingPauses, knownQueues }: PauseState,
): string[] {
  const suggestion = queue === null ? undefined : nearest(queue, knownQueues);
  const noWorkerText = `No worker that uses this companion is consuming ${
    queue === null ? "any queue" : `'${queue}'`
  }.${suggestion === undefined ? "" : ` The nearest name is '${suggestion}'.`}`;
  const noWorkerWarning = action === "pause"
    ? `${noWorkerText} The pause will apply to workers that start later. Workers that do not ` +
      "use the companion keep running."
    : noWorkerText;
  const stillPausedWarnings = (action === "resume" ? overlappingPauses : []).map((pause) =>
    pause.queue === null
      ? `'${queue}' stays paused, because all queues are paused.`
      : `'${pause.queue}' stays paused, because it was paused separately.`
  );
  return [...(workers.length === 0 ? [noWorkerWarning] : []), ...stillPausedWarnings];
}

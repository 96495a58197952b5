/**
 * Describes a worker to its operator: its entry in `health()`, why it is not ready, and the warnings
 * about stalls and idle slots. Nothing here changes what the worker does.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";
import type { QueueHealth } from "../api/health.ts";
import type { LineCounts, Waits } from "../api/waits.ts";
import { IdleSlotWatch } from "./idle_slot_watch.ts";
import { StallWatch } from "./stall_watch.ts";
import { countQueuedForPermits, describeWaits } from "./waits.ts";
import type { WorkerParts } from "./worker_parts.ts";
import { isEnding, isResting, type WorkerState } from "./worker_state.ts";

export class WorkerStatus {
  readonly #parts: WorkerParts;
  readonly #stallWatch: StallWatch;
  readonly #idleSlotWatch: IdleSlotWatch;

  constructor(parts: WorkerParts) {
    this.#parts = parts;
    this.#stallWatch = new StallWatch(parts.env);
    this.#idleSlotWatch = new IdleSlotWatch(parts.env);
  }

  /** Updates the stall and idle-slot watches, which warn when messages cannot start for long. */
  reportStalls(): void {
    const { env, manager, seat } = this.#parts;
    const load = manager.load();
    // Delayed messages that are due stay in the companion while the broker refuses to take them.
    const hasStuckTimers = env.companion?.link?.isStuck(env.queue) === true;
    seat?.recordProgress(load.progressAtMs);
    const inGroup = seat?.obstacle();
    const reason = this.#externalStallReason() ?? inGroup?.reason ?? load.obstacle ??
      (hasStuckTimers ? "writeFailed" : undefined);
    this.#idleSlotWatch.check(manager, seat?.freeSlots);
    const hasWaitingMessages = manager.waitingCount > 0 || hasStuckTimers ||
      manager.backlog.permits?.holdsUpOthers === true;
    const progressAtMs = inGroup?.reason ? inGroup.activeAtMs : load.progressAtMs;
    this.#stallWatch.check({ ...load, progressAtMs }, reason, hasWaitingMessages);
  }

  /** Called when the worker stops receiving, which ends any stall. */
  endStall(): void {
    this.#stallWatch.end();
  }

  /** The error of the store behind a shared rate limit or cap, while it fails. */
  get #limitStoreError(): Error | undefined {
    const { gate, manager } = this.#parts;
    return gate.limits?.failure?.error ?? manager.backlog.permits?.holder?.failure;
  }

  #externalStallReason(): StallReason | undefined {
    const { gate, receivers } = this.#parts;
    const { paused: pauseReason } = gate;
    const { isFailing: failing, current } = receivers;
    if (pauseReason !== undefined) return pauseReason;
    if (this.#limitStoreError) return "rateLimitStore";
    return failing || current?.isSubscribing ? "connection" : undefined;
  }

  /** Why the worker is not ready, for `health().reasons`. A requested pause or stop is no fault. */
  notReadyReason(state: WorkerState): string | undefined {
    const { env, gate, receivers, manager } = this.#parts;
    const { outageDescription: gateFailure, paused } = gate;
    const { isFailing: failing, current, lastError, lastPollAtMs } = receivers;
    const { isBackingOff, settler: { writeError } } = manager;
    const workerLabel = `the worker for '${env.queue}'`;
    if (isEnding(state)) return undefined;
    if (gateFailure !== undefined) return gateFailure;
    if (paused !== undefined) return undefined;
    const storeError = this.#limitStoreError;
    if (storeError) return `${workerLabel} cannot get permits: ${storeError.message}`;
    if (failing || isBackingOff) return `${workerLabel} is backing off: ${lastError?.message}`;
    if (writeError) {
      return `${workerLabel} cannot write a retry or dead letter: ${writeError.message}`;
    }
    // A worker that is subscribing again after a pause, or is waiting for room, stays ready.
    const isReady = current?.subscription || lastPollAtMs !== null || isResting(state);
    return isReady ? undefined : `${workerLabel} has not subscribed yet`;
  }

  health(state: WorkerState): QueueHealth {
    const { env, gate, receivers, manager } = this.#parts;
    const { paused } = gate;
    const permits = env.flow.shared && manager.backlog.permits?.counts;
    const shared = permits &&
      { ...permits, waiting: permits.waiting + countQueuedForPermits(this.#parts) };
    const { lastError, lastPollAtMs } = receivers;
    const { stall } = this.#stallWatch;
    return {
      queue: env.queue,
      state: this.#healthState(state),
      ...(paused && { paused }),
      ...(stall && { stalled: stall }),
      ...(shared && { shared }),
      window: manager.window.size,
      lastPollAtMs,
      lastError: this.#limitStoreError ?? lastError,
      ...manager.load().counts,
    };
  }

  /** Returns the configured limits that hold back the worker's messages. */
  waits(lineCounts: LineCounts | undefined): Waits | undefined {
    return describeWaits(this.#parts, this.#idleSlotWatch.keyBacklog, lineCounts);
  }

  #healthState(state: WorkerState): QueueHealth["state"] {
    const { gate, receivers, manager } = this.#parts;
    const { paused } = gate;
    const receiver = receivers.current;
    if (isEnding(state)) return "stopping";
    if (paused) return "paused";
    if (receiver?.activeBackOffCount || manager.isBackingOff || this.#limitStoreError) {
      return "backingOff";
    }
    return receiver?.subscription || isResting(state) ? "working" : "subscribing";
  }
}

/**
 * Describes a worker to its operator: its entry in `health()`, why it is not ready, and the
 * warnings about stalls and idle slots. Nothing here changes what the worker does.
 *
 * @module
 */

import type { QueueHealth } from "../api/health.ts";
import type { LineCounts, Waits } from "../api/waits.ts";
import { findHolds, type Hold } from "./holds.ts";
import { IdleSlotWatch } from "./idle_slot_watch.ts";
import type { Situation } from "./situation.ts";
import { StallWatch } from "./stall_watch.ts";
import { countQueuedForPermits, describeWaits } from "./waits.ts";
import { isEnding, isResting } from "./worker_state.ts";

export class WorkerStatus {
  readonly #situation: Situation;
  readonly #stallWatch: StallWatch;
  readonly #idleSlotWatch: IdleSlotWatch;

  constructor(situation: Situation) {
    this.#situation = situation;
    this.#stallWatch = new StallWatch(situation);
    this.#idleSlotWatch = new IdleSlotWatch(situation);
  }

  /** Updates the stall and idle-slot watches, which warn when messages cannot start for long. */
  reportStalls(): void {
    const { manager, seat } = this.#situation;
    seat?.recordProgress(manager.active.progressAtMs());
    const holds = findHolds(this.#situation);
    this.#idleSlotWatch.check(holds);
    this.#stallWatch.check(holds[0]?.reason);
  }

  /** Called when the worker stops receiving, which ends any stall. */
  endStall(): void {
    this.#stallWatch.end();
  }

  /** Why the worker is not ready, for `health().reasons`. A requested pause or stop is no fault. */
  notReadyReason(): string | undefined {
    const { state, env, gate, receivers, manager } = this.#situation;
    if (isEnding(state)) return undefined;
    const fault = findHolds(this.#situation).find(({ fault }) => fault)?.fault;
    if (fault !== undefined || gate.closed) return fault;
    // A failed write is a fault long before it holds up other messages.
    const { writeError } = manager.settler;
    const workerLabel = `the worker for '${env.queue}'`;
    if (writeError) {
      return `${workerLabel} cannot write a retry or dead letter: ${writeError.message}`;
    }
    // A worker that is subscribing again after a pause, or is waiting for room, stays ready.
    const isReady = receivers.current?.subscription || receivers.lastPollAtMs !== null ||
      isResting(state);
    return isReady ? undefined : `${workerLabel} has not subscribed yet`;
  }

  health(): QueueHealth {
    const { env, gate: { paused }, receivers, manager } = this.#situation;
    const holds = findHolds(this.#situation);
    const permits = env.flow.shared && manager.backlog.permits?.counts;
    const shared = permits &&
      { ...permits, waiting: permits.waiting + countQueuedForPermits(this.#situation) };
    const { stall } = this.#stallWatch;
    return {
      queue: env.queue,
      state: this.#healthState(holds),
      ...(paused && { paused }),
      ...(stall && { stalled: stall }),
      ...(shared && { shared }),
      window: manager.window.size,
      lastPollAtMs: receivers.lastPollAtMs,
      lastError: holds.find(({ error }) => error)?.error ?? receivers.lastError,
      ...manager.load(),
    };
  }

  /** Returns the configured limits that hold back the worker's messages. */
  waits(lineCounts: LineCounts | undefined): Waits | undefined {
    return describeWaits(this.#situation, this.#idleSlotWatch.keyBacklog, lineCounts);
  }

  #healthState(holds: readonly Hold[]): QueueHealth["state"] {
    const { state, gate, receivers: { current: receiver } } = this.#situation;
    if (isEnding(state)) return "stopping";
    if (gate.paused) return "paused";
    // After a failed receive, the state changes when the backoff ends. Readiness awaits a success.
    const hasOtherFault = holds.some(({ reason, fault }) => fault && reason !== "connection");
    if (receiver?.activeBackOffCount || hasOtherFault) return "backingOff";
    return receiver?.subscription || isResting(state) ? "working" : "subscribing";
  }
}

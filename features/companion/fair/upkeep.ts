/**
 * Does the periodic work on a fair queue's stored backlog (its _line_). It recovers entries that
 * dead workers had claimed, and syncs the line's size and release counters with the store.
 *
 * @module
 */

import type { Line, LineParts } from "./line.ts";

/** How often to recover expired leases. After an outage, their owners get this long to finish. */
const RECOVERY_INTERVAL_MS = 5_000;

/** How often to sync the line's size and release counters with the store. */
const TOTALS_INTERVAL_MS = 500;

export class Upkeep {
  readonly #parts: LineParts;
  readonly #line: Line;
  #currentWork: Promise<void> | undefined;
  #hasSeenOutage = false;
  // These times are by `Clock.elapsed`.
  #nextRecoveryAtMs: number;
  #nextTotalsSyncAtMs = -Infinity;

  constructor(parts: LineParts, line: Line) {
    this.#parts = parts;
    this.#line = line;
    this.#nextRecoveryAtMs = parts.host.clock.elapsed() + RECOVERY_INTERVAL_MS;
  }

  /** The work that `tick` has started, until it finishes. It never rejects. */
  get currentWork(): Promise<void> | undefined {
    return this.#currentWork;
  }

  /** Does periodic work when it is due: recovers dead workers' claims, or syncs the totals. */
  tick(): void {
    const { calls, host: { clock } } = this.#parts;
    const line = this.#line;
    const nowMs = clock.elapsed();
    this.#hasSeenOutage ||= calls.isDown;
    if (calls.isDown) this.#nextRecoveryAtMs = nowMs + RECOVERY_INTERVAL_MS;
    if (calls.isDown || this.#currentWork) return;
    if (line.isActive && nowMs >= this.#nextRecoveryAtMs) {
      this.#nextRecoveryAtMs = nowMs + RECOVERY_INTERVAL_MS;
      this.#track(line.recover());
    } else if (line.totals.hasUnsent && nowMs >= this.#nextTotalsSyncAtMs) {
      this.#nextTotalsSyncAtMs = nowMs + TOTALS_INTERVAL_MS;
      this.#track(line.totals.exchange());
    }
  }

  /**
   * Recovers expired claims now, for a worker that may stop before `tick` does so. After an outage
   * it does nothing, because their owners may still be alive. It never rejects.
   */
  async recoverExpired(): Promise<void> {
    if (this.#hasSeenOutage || this.#parts.calls.isDown) return;
    await this.#line.recover().catch(() => {});
  }

  #track(work: Promise<void>): void {
    this.#currentWork = work.catch(() => {}).then(() => {
      this.#currentWork = undefined;
    });
  }
}

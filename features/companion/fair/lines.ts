/**
 * Keeps one client's `Line` objects, each of which accesses the stored backlog of a fair queue. It
 * also polls the lines that seem empty, because other processes may have added entries.
 *
 * A worker without `fair` finds a line within a minute, so a `consume` call may return before then.
 * `bq timers run` drains a line only while none of the queue's workers is reporting to the store.
 *
 * @module
 */

import { Line, type LineParts } from "./line.ts";

/** How often an empty line is polled, for a worker with and without the option `fair`. */
const FAIR_POLL_INTERVAL_MS = 1_000;
const NON_FAIR_POLL_INTERVAL_MS = 60_000;

/** The fractional parts of this number's multiples spread evenly over 0 to 1, and never repeat. */
const GOLDEN_RATIO_FRACTION = (Math.sqrt(5) - 1) / 2;

interface WatchedLine {
  readonly line: Line;
  /** The poll interval, or undefined while the queue has no worker. */
  intervalMs: number | undefined;
  /** When the last poll began, by `Clock.elapsed`. `#activate` shifts it back on purpose. */
  polledAtMs: number;
  polling: Promise<void> | undefined;
}

/** A line is kept after its worker leaves, so that `consume` in a loop does not poll each time. */
export class Lines {
  readonly #parts: LineParts;
  readonly #linesByQueue: Map<string, WatchedLine> = new Map();
  #activations = 0;

  constructor(parts: LineParts) {
    this.#parts = parts;
  }

  join(queue: string, isFair: boolean): Line {
    const watched = this.#linesByQueue.get(queue) ??
      {
        line: new Line(this.#parts, queue),
        intervalMs: 0,
        polledAtMs: -Infinity,
        polling: undefined,
      };
    watched.intervalMs = isFair ? FAIR_POLL_INTERVAL_MS : NON_FAIR_POLL_INTERVAL_MS;
    this.#linesByQueue.set(queue, watched);
    return watched.line;
  }

  leave(queue: string): void {
    this.#linesByQueue.get(queue)!.intervalMs = undefined;
  }

  /**
   * Polls an empty line if that is due, together with all empty lines that have the same interval.
   *
   * @returns The poll in progress, if any. It never rejects.
   */
  pollIfDue({ queue }: Line): Promise<void> | undefined {
    const { line, intervalMs, polledAtMs, polling } = this.#linesByQueue.get(queue)!;
    const nowMs = this.#parts.host.clock.elapsed();
    if (line.isActive || polling || nowMs - polledAtMs < (intervalMs ?? Infinity)) return polling;
    if (this.#parts.calls.isDown) return undefined;
    const toPoll = [...this.#linesByQueue.values()].filter((other) =>
      other.intervalMs === intervalMs && !other.line.isActive && !other.polling
    );
    const poll = this.#checkForEntries(toPoll.map(({ line }) => line.name)).then((hasEntries) => {
      for (const [index, watched] of toPoll.entries()) {
        watched.polling = undefined;
        if (hasEntries[index]) this.#activate(watched);
      }
    });
    for (const watched of toPoll) {
      watched.polledAtMs = nowMs;
      watched.polling = poll;
    }
    return poll;
  }

  /**
   * Activates a line, and shifts the time of its next poll. The broker may give a released message
   * to a worker that has no room for its key, and that worker stores it in the line again. If these
   * polls stayed in step with the receives, the broker would choose that worker every time.
   */
  #activate(watched: WatchedLine): void {
    watched.line.assumeWaiting();
    this.#activations++;
    watched.polledAtMs -= (this.#activations * GOLDEN_RATIO_FRACTION % 1) * FAIR_POLL_INTERVAL_MS;
  }

  #checkForEntries(lineNames: readonly string[]): Promise<readonly boolean[]> {
    return this.#parts.calls.call("claim from a fair queue", async (store, signal) => {
      const counts = await store.countEach?.(lineNames, signal, 1);
      if (counts) return counts.map(({ count }) => count > 0);
      // Without `countEach`, claim at time 0, when nothing is due. That shows only whether any line
      // has entries, so report the same for all lines. Each line's first real claim corrects it.
      const claim = { queues: lineNames, nowMs: 0, untilMs: 0, max: 1, maxBytes: 1 };
      const { nextDueAtMs } = await store.claim(claim, signal);
      return lineNames.map(() => nextDueAtMs !== undefined);
    }).catch(() => []);
  }
}

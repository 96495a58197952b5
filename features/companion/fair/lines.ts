/**
 * The lines of one client's workers, and the look for entries that other clients have stored.
 *
 * @module
 */

import { Line, type LineParts } from "./line.ts";

/** The time between two looks at the empty lines of workers with the option `fair`, and of the others, in milliseconds. */
const FAIR_LOOK_MS = 1_000;
const PLAIN_LOOK_MS = 60_000;

/** Multiples of this share fall evenly between two whole numbers, and never repeat. */
const GOLDEN_SHARE = (Math.sqrt(5) - 1) / 2;

interface Watched {
  readonly line: Line;
  /** Undefined while the queue has no worker. */
  everyMs: number | undefined;
  lookedAtMs: number;
  looking: Promise<void> | undefined;
}

/** Keeps a line for each queue that has had a worker, so that a `consume` in a loop does not look each time. */
export class Lines {
  readonly #parts: LineParts;
  readonly #watched: Map<string, Watched> = new Map();
  /** The number of looks that have found entries. */
  #finds = 0;

  constructor(parts: LineParts) {
    this.#parts = parts;
  }

  join(queue: string, isFair: boolean): Line {
    const watched = this.#watched.get(queue) ??
      { line: new Line(this.#parts, queue), everyMs: 0, lookedAtMs: -Infinity, looking: undefined };
    watched.everyMs = isFair ? FAIR_LOOK_MS : PLAIN_LOOK_MS;
    this.#watched.set(queue, watched);
    return watched.line;
  }

  leave(queue: string): void {
    this.#watched.get(queue)!.everyMs = undefined;
  }

  /**
   * Looks at an empty line when that is due. One call serves all lines of its kind.
   *
   * @returns The look under way, which never rejects.
   */
  look({ queue }: Line): Promise<void> | undefined {
    const { line, everyMs, lookedAtMs, looking } = this.#watched.get(queue)!;
    const nowMs = this.#parts.host.clock.elapsed();
    if (line.isActive || looking || nowMs - lookedAtMs < (everyMs ?? Infinity)) return looking;
    if (this.#parts.calls.isDown) return undefined;
    const alike = [...this.#watched.values()].filter((one) =>
      one.everyMs === everyMs && !one.line.isActive && !one.looking
    );
    const look = this.#haveEntries(alike.map(({ line }) => line.name)).then((have) => {
      for (const [at, one] of alike.entries()) {
        one.looking = undefined;
        if (have[at]) this.#found(one);
      }
    });
    for (const one of alike) Object.assign(one, { lookedAtMs: nowMs, looking: look });
    return look;
  }

  /**
   * The broker may give a released message to a worker whose key is full, which moves it back for the next look. If
   * looks kept step with the polls, the broker would choose that worker every time. So the next look is out of step.
   */
  #found(watched: Watched): void {
    watched.line.isActive = watched.line.hasWaiting = true;
    watched.lookedAtMs -= (++this.#finds * GOLDEN_SHARE % 1) * FAIR_LOOK_MS;
  }

  #haveEntries(queues: readonly string[]): Promise<readonly boolean[]> {
    return this.#parts.calls.call("claim from a fair queue", async (store, signal) => {
      const counts = await store.countEach?.(queues, signal, 1);
      if (counts) return counts.map(({ count }) => count > 0);
      // A claim before the first round takes nothing. The first claim of each line finds out whose entries they are.
      const claim = { queues, nowMs: 0, untilMs: 0, max: 1, maxBytes: 1 };
      const { nextDueAtMs } = await store.claim(claim, signal);
      return queues.map(() => nextDueAtMs !== undefined);
    }).catch(() => []);
  }
}

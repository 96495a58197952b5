/**
 * Keeps concurrent publishes with one queue and key in order, although their encryption takes
 * different times. Each publish takes a _turn_ when it enters the plugin. It encrypts immediately,
 * but goes on only when all earlier turns of its queue and key have ended.
 *
 * @module
 */

import type { PublishContext } from "../runtime/api/plugin.ts";

/** One publish's position among those with its queue and key. */
export interface Turn {
  /** Resolves when all earlier turns have ended. Undefined if there are none. */
  readonly earlierTurns: Promise<unknown> | undefined;
  /** Lets the next publish go on. Further calls do nothing. */
  end(): void;
}

export class PublishTurns {
  /** For each queue and key, resolves when its latest turn and all earlier ones have ended. */
  readonly #lastTurns: Map<string, Promise<unknown>> = new Map();
  /** The open turns of each call. A `publishMany` would otherwise add a listener for each item. */
  readonly #endsBySignal: WeakMap<AbortSignal, Set<() => void>> = new WeakMap();

  /** Returns undefined for a message without a key. The turn also ends if the publish times out. */
  take({ queue, key, signal }: PublishContext): Turn | undefined {
    if (!key || signal.aborted) return undefined;
    const line = `${queue}\n${key}`;
    const earlierTurns = this.#lastTurns.get(line);
    const { promise: ownEnd, resolve: end } = Promise.withResolvers<void>();
    const allEnded = earlierTurns?.then(() => ownEnd) ?? ownEnd;
    this.#lastTurns.set(line, allEnded);
    const ends = this.#endsOf(signal).add(end);
    void allEnded.then(() => {
      ends.delete(end);
      if (this.#lastTurns.get(line) === allEnded) this.#lastTurns.delete(line);
    });
    return { earlierTurns, end };
  }

  #endsOf(signal: AbortSignal): Set<() => void> {
    const known = this.#endsBySignal.get(signal);
    if (known !== undefined) return known;
    const ends = new Set<() => void>();
    this.#endsBySignal.set(signal, ends);
    signal.addEventListener("abort", () => ends.forEach((end) => end()), { once: true });
    return ends;
  }
}

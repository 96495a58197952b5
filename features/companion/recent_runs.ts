/**
 * What the finished handlers of one worker add to its row, so that a status need not judge by one instant.
 *
 * @module
 */

import { decodeWindow } from "../../core/text.ts";
import { orUndefined } from "../../core/thrown.ts";
import type { CompanionLink } from "../../runtime/delivery/companion_link.ts";
import { DUE_MEMBER } from "./timer.ts";
import { OVERRUN, RECENT_MS, type RecentWork } from "./worker_row.ts";

type Active = Parameters<CompanionLink["ran"]>[0];

/** The most URNs that are remembered, and the most that a list of the row names. */
const MAX_URNS = 1_000;
const MAX_NAMED = 10;
/** A failure counts half after this many milliseconds. */
const HALF_LIFE_MS = 60_000;
/** Shorter runs explain no stall, so the row leaves them out. */
const MIN_LONG_MS = 10_000;

/** Times are milliseconds of `Clock.elapsed`. */
export class RecentRuns {
  /** The attempts that have failed because no handler has their URN. */
  unknown = 0;
  /** The message of the last failure, and the time at which another one last failed. */
  #failed = { messageId: "", atMs: -Infinity, otherAtMs: -Infinity };
  readonly #byUrn: Map<string, { longestMs: number; failures: number }> = new Map();
  /** The last first attempt. It is read only at a report, because a handler must not pay for that. */
  #sample: Active | undefined;
  #waitedMs: number | undefined;
  #reportedAtMs = Infinity;

  /** Notes the end of a handler. */
  add(active: Active, kind: Parameters<CompanionLink["ran"]>[2], nowMs: number): void {
    const { urn, reconciled, messageId } = active.message;
    const hasFailed = kind !== "handled";
    if (kind === "unknown_urn") this.unknown++;
    if (hasFailed) {
      const last = this.#failed;
      this.#failed = {
        messageId,
        atMs: nowMs,
        otherAtMs: messageId && messageId === last.messageId ? last.otherAtMs : last.atMs,
      };
    }
    if (reconciled === 0) this.#sample = active;
    let runs = this.#byUrn.get(urn);
    if (runs === undefined) {
      if (this.#byUrn.size >= MAX_URNS) return;
      this.#byUrn.set(urn, runs = { longestMs: 0, failures: 0 });
    }
    if (hasFailed) runs.failures++;
    else runs.longestMs = Math.max(runs.longestMs, nowMs - active.startedAtMs);
  }

  /** Returns the fields of the row. `unixMs` is the same moment as `nowMs`. */
  report(
    running: readonly Active[],
    stallAfterMs: number,
    nowMs: number,
    unixMs: number,
  ): RecentWork {
    const fading = 0.5 ** (Math.max(0, nowMs - this.#reportedAtMs) / HALF_LIFE_MS);
    this.#reportedAtMs = nowMs;
    for (const runs of this.#byUrn.values()) runs.failures *= fading;
    if (this.#sample) this.#waitedMs = waitOf(this.#sample, unixMs - nowMs);
    this.#sample = undefined;
    const hung = running.filter(({ message, startedAtMs }) =>
      nowMs - startedAtMs >=
        Math.max(stallAfterMs, OVERRUN * (this.#byUrn.get(message.urn)?.longestMs ?? 0))
    );
    const { messageId, atMs, otherAtMs } = this.#failed;
    return {
      failures: this.#highest("failures", 2 ** -20),
      longestMs: this.#highest("longestMs", MIN_LONG_MS),
      // The messages of a batch share a slot.
      hung: new Set(hung.map((one) => one.call ?? one)).size,
      ...(nowMs - atMs < RECENT_MS &&
        { onlyFailing: nowMs - otherAtMs < RECENT_MS ? null : messageId.slice(0, 200) }),
      waitedMs: this.#waitedMs,
    };
  }

  #highest(field: "failures" | "longestMs", least: number): [string, number][] {
    return [...this.#byUrn].filter(([, runs]) => runs[field] >= least)
      .sort(([, a], [, b]) => b[field] - a[field]).slice(0, MAX_NAMED)
      .map(([urn, runs]) => [urn.slice(0, 200), +runs[field].toPrecision(3)]);
  }
}

function waitOf({ delivery, startedAtMs }: Active, offsetMs: number): number | undefined {
  const meta = orUndefined(() => JSON.parse(decodeWindow(delivery.body)).meta);
  const sinceMs: unknown = meta?.[DUE_MEMBER] ?? meta?.created_at;
  return typeof sinceMs === "number" ? Math.round(startedAtMs + offsetMs - sinceMs) : undefined;
}

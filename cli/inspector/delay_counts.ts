/**
 * Adds the delayed messages to the overview, on a broker whose cheap count omits them. Counting them
 * takes a request for each delay queue, so a count is reused for as long as a queue's page waits
 * between its polls.
 *
 * @module
 */

import type { QueueWithStatus } from "@bq/core/operations";
import type { Site } from "./site.ts";

const REUSE_MS = 10_000;

/** The maximum number of queues that are recounted. The others stay `unknown`. */
const MAX_RECOUNTED_QUEUES = 20;

/** The latest full counts of one inspector's queues. */
export class DelayCounts {
  readonly #site: Site;
  #counted: { readonly atMs: number; readonly rows: Promise<QueueWithStatus[]> } | undefined;

  constructor(site: Site) {
    this.#site = site;
  }

  /** Returns the rows with their delayed counts. A row whose recount fails stays as it is. */
  async addTo(rows: readonly QueueWithStatus[]): Promise<readonly QueueWithStatus[]> {
    if (!this.#site.countsDelayQueues) return rows;
    const nowMs = this.#site.bq.internals.clock.elapsed();
    if (this.#counted === undefined || nowMs - this.#counted.atMs >= REUSE_MS) {
      this.#counted = { atMs: nowMs, rows: this.#recount(rows) };
    }
    const fullRows = new Map((await this.#counted.rows).map((row) => [row.queue, row]));
    return rows.map((row) => withDelayed(row, fullRows.get(row.queue)));
  }

  async #recount(rows: readonly QueueWithStatus[]): Promise<QueueWithStatus[]> {
    const queues = rows.filter((row) => isCounted(row) && this.#site.mayRecount(row))
      .slice(0, MAX_RECOUNTED_QUEUES).map(({ queue }) => queue);
    if (queues.length === 0) return [];
    const cheap = false;
    const fullRows = await this.#site.stats(queues, cheap).catch(() => []);
    return fullRows.filter(isCounted);
  }
}

/** Returns true if the count succeeded. `timers` is null while the companion is down. */
function isCounted({ error, missing, timers }: QueueWithStatus): boolean {
  return error === undefined && !missing && timers !== null;
}

function withDelayed(row: QueueWithStatus, full: QueueWithStatus | undefined): QueueWithStatus {
  if (full === undefined || full.unknown?.includes("delayed") || !isCounted(row)) return row;
  // The cheap count's `limitation` says that delayed messages are left out, which stops being true.
  const { unknown = [], limitation: _, ...counts } = row;
  const stillUnknown = unknown.filter((key) => key !== "delayed");
  // Only the status of a queue with nothing to do depends on its delayed messages.
  const isQuiet = ({ ready, status }: QueueWithStatus): boolean =>
    ready === 0 && !status.cure && (status.state === "unknown" || status.state === "idle");
  // `delayed` includes the companion's timers. The full count may be several seconds old, so take
  // only the broker's part from it, and the timers from the fresh row.
  const delayedInBroker = full.delayed - (full.timers ?? 0);
  return {
    ...counts,
    delayed: delayedInBroker + (row.timers ?? 0),
    ...(stillUnknown.length > 0 && { unknown: stillUnknown }),
    status: isQuiet(row) && isQuiet(full) ? full.status : row.status,
  };
}

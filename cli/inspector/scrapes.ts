/**
 * Answers Prometheus scrapes before they time out, however slow the broker is. Scrapes share a
 * _snapshot_, the metrics text from one count of all queues:
 *
 * 1. A recent snapshot is served immediately.
 * 2. Otherwise the scrape starts a new snapshot, or joins the one in progress, and waits a while.
 * 3. If the wait times out, the scrape gets the previous snapshot or reports an outage.
 *
 * @module
 */

import { hasCompanion } from "@bq/core/operations";
import { metricsText, type Reading } from "./metrics.ts";
import type { Site } from "./site.ts";

const SNAPSHOT_TTL_MS = 5_000;

/** How long a scrape waits for a new snapshot. Prometheus's default timeout is ten seconds. */
const MAX_WAIT_MS = 5_000;

/** Maximum age of a snapshot that is served because the next one is late. */
const MAX_STALE_MS = 120_000;

interface Snapshot {
  readonly text: string;
  readonly tookMs: number;
  readonly endedAtMs: number;
}

/** Serves the scrapes of one inspector, with at most one snapshot in progress. */
export class Scrapes {
  readonly #site: Site;
  #lastSnapshot: Snapshot | undefined;
  #pendingSnapshot: Promise<Snapshot> | undefined;

  constructor(site: Site) {
    this.#site = site;
  }

  /** Answers an authorized scrape. An outage is reported as a metric, not as an HTTP error. */
  async answer(): Promise<Response> {
    const headers = { "content-type": "text/plain; version=0.0.4; charset=utf-8" };
    return new Response(await this.#getMetricsText(), { headers });
  }

  async #getMetricsText(): Promise<string> {
    const { clock } = this.#site.bq.internals;
    const lastSnapshot = this.#lastSnapshot;
    const ageMs = clock.elapsed() - (lastSnapshot?.endedAtMs ?? -Infinity);
    if (lastSnapshot && ageMs < SNAPSHOT_TTL_MS) return lastSnapshot.text;
    const timeoutController = new AbortController();
    this.#pendingSnapshot ??= this.#takeSnapshot();
    const snapshot = await Promise.race([
      this.#pendingSnapshot,
      clock.sleep(MAX_WAIT_MS, timeoutController.signal),
    ]).finally(() => timeoutController.abort());
    if (snapshot) return snapshot.text;
    // The wait timed out. If the last snapshot was slow too, this broker is just slow to count, so
    // serve the stale metrics. If the last snapshot was quick, the delay means an outage.
    const useStale = lastSnapshot && lastSnapshot.tookMs >= MAX_WAIT_MS &&
      ageMs < MAX_STALE_MS;
    return useStale ? lastSnapshot.text : metricsText(undefined);
  }

  async #takeSnapshot(): Promise<Snapshot> {
    const { clock } = this.#site.bq.internals;
    const startMs = clock.elapsed();
    // The error can be dropped here, because the overview page shows the cause of a failure.
    const text = metricsText(await this.#readStats().catch(() => undefined));
    const endedAtMs = clock.elapsed();
    this.#pendingSnapshot = undefined;
    this.#lastSnapshot = { text, tookMs: endedAtMs - startMs, endedAtMs };
    return this.#lastSnapshot;
  }

  async #readStats(): Promise<Reading> {
    const { bq } = this.#site;
    const { rows, companionError } = await this.#site.allStats();
    return { rows, isCompanionUp: hasCompanion(bq) ? !companionError : undefined };
  }
}

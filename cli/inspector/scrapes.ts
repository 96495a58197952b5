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

/** How long a snapshot is reused before a new one is taken. */
const FRESH_MS = 5_000;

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
  #previous: Snapshot | undefined;
  #inProgress: Promise<Snapshot> | undefined;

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
    const previous = this.#previous;
    const ageMs = clock.elapsed() - (previous?.endedAtMs ?? -Infinity);
    if (previous && ageMs < FRESH_MS) return previous.text;
    const timer = new AbortController();
    const snapshot = await Promise.race([
      this.#inProgress ??= this.#takeSnapshot(),
      clock.sleep(MAX_WAIT_MS, timer.signal),
    ]).finally(() => timer.abort());
    if (snapshot) return snapshot.text;
    // If the previous snapshot was slow too, this broker is just slow to count, so serve that one.
    // If it was quick, the delay means an outage.
    const canServeStale = previous && previous.tookMs >= MAX_WAIT_MS && ageMs < MAX_STALE_MS;
    return canServeStale ? previous.text : metricsText(undefined);
  }

  async #takeSnapshot(): Promise<Snapshot> {
    const { clock } = this.#site.bq.internals;
    const startMs = clock.elapsed();
    // The error can be dropped here, because the overview page shows the cause of a failure.
    const text = metricsText(await this.#readStats().catch(() => undefined));
    const endedAtMs = clock.elapsed();
    this.#inProgress = undefined;
    return this.#previous = { text, tookMs: endedAtMs - startMs, endedAtMs };
  }

  async #readStats(): Promise<Reading> {
    const { bq } = this.#site;
    const { rows } = await this.#site.allStats();
    // A companion (the database alongside the broker) that is down shows as `timersError` on the
    // queues' rows. If there are no rows, use the client's health instead.
    const isDown = rows.length > 0
      ? rows.some(({ timersError }) => timersError)
      : bq.health().companion?.error;
    return { rows, isCompanionUp: hasCompanion(bq) ? !isDown : undefined };
  }
}

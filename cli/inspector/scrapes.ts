/**
 * Answers the scrapes of Prometheus in time, however slow the broker is.
 *
 * @module
 */

import { hasCompanion } from "@bq/core/operations";
import { metricsText, type Reading } from "./metrics.ts";
import type { Site } from "./site.ts";

/** How long one count serves every scrape. */
const FRESH_MS = 5_000;

/** How long a scrape waits for a count. Prometheus gives it ten seconds. */
const WAIT_MS = 5_000;

/** How long a slow count stands in for the next one. */
const STAND_IN_MS = 120_000;

/** A count that has ended. */
interface Count {
  readonly text: string;
  readonly tookMs: number;
  readonly endedAtMs: number;
}

/** The scrapes of one inspector. They share one count at a time. */
export class Scrapes {
  readonly #site: Site;
  #last: Count | undefined;
  #counting: Promise<Count> | undefined;

  constructor(site: Site) {
    this.#site = site;
  }

  /** Answers a request that has been authorized. An outage is a sample, not an HTTP error. */
  async answer(): Promise<Response> {
    const headers = { "content-type": "text/plain; version=0.0.4; charset=utf-8" };
    return new Response(await this.#text(), { headers });
  }

  async #text(): Promise<string> {
    const { clock } = this.#site.bq.internals;
    const last = this.#last;
    const ageMs = clock.elapsed() - (last?.endedAtMs ?? -Infinity);
    if (last && ageMs < FRESH_MS) return last.text;
    const ended = new AbortController();
    const count = await Promise.race([
      this.#counting ??= this.#count(),
      clock.sleep(WAIT_MS, ended.signal),
    ]).finally(() => ended.abort());
    if (count) return count.text;
    // Where every count is slow, each scrape gets the one before. After a quick one, the wait means an outage.
    const standsIn = last && last.tookMs >= WAIT_MS && ageMs < STAND_IN_MS;
    return standsIn ? last.text : metricsText(undefined);
  }

  async #count(): Promise<Count> {
    const { clock } = this.#site.bq.internals;
    const startMs = clock.elapsed();
    // The first page shows the cause of a failure.
    const text = metricsText(await this.#read().catch(() => undefined));
    const endedAtMs = clock.elapsed();
    this.#counting = undefined;
    return this.#last = { text, tookMs: endedAtMs - startMs, endedAtMs };
  }

  async #read(): Promise<Reading> {
    const { bq } = this.#site;
    const { rows } = await this.#site.allStats();
    // Without a queue, no row can carry the error.
    const isDown = rows.length > 0
      ? rows.some(({ timersError }) => timersError)
      : bq.health().companion?.error;
    return { rows, isCompanionUp: hasCompanion(bq) ? !isDown : undefined };
  }
}

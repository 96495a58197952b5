/**
 * Derives outbox metrics from the events of _relays_, which publish an outbox table's rows.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import { Counter, metricText, type Sample } from "./prometheus.ts";

/** A stopped relay no longer reports its backlog, so the last report expires after this time. */
const REPORT_TTL_MS = 300_000;

type BacklogReport = Extract<BabelQueueEvent, { type: "outboxBacklog" }> & {
  readonly atMs: number;
};

/** Keeps the latest report for each outbox table. It never queries a database. */
export class OutboxMetrics {
  readonly #clock: Clock;
  readonly #reportByTable: Map<string, BacklogReport> = new Map();
  readonly #published: Counter = new Counter(
    "bq_outbox_published_total",
    "Rows that a relay has published.",
  );

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  event(event: BabelQueueEvent): void {
    if (event.type === "outboxPublished") this.#published.add({ table: event.table }, event.count);
    if (event.type !== "outboxBacklog") return;
    this.#reportByTable.set(event.table, { ...event, atMs: this.#clock.elapsed() });
    // Start the counter at 0, because PromQL's `increase()` misses a series' first value.
    this.#published.add({ table: event.table }, 0);
  }

  text(): string {
    const cutoffMs = this.#clock.elapsed() - REPORT_TTL_MS;
    const backlogs = [...this.#reportByTable.values()].filter(({ atMs }) => atMs >= cutoffMs);
    const rows = backlogs.flatMap(({ table, pending, parked }): Sample[] => [
      [{ table, state: "pending" }, pending],
      [{ table, state: "parked" }, parked],
    ]);
    const ages = backlogs.map(({ table, oldestMs }): Sample => [{ table }, oldestMs / 1_000]);
    return metricText("bq_outbox_rows", "gauge", "Rows of an outbox, by state.", rows) +
      metricText("bq_outbox_age_seconds", "gauge", "Age of the oldest pending row.", ages) +
      this.#published.text();
  }
}

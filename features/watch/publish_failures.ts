/**
 * Counts failed publishes by queue, for `bq_publish_failures_total`.
 *
 * @module
 */

import { LabelValues, metricText, type Sample } from "./prometheus.ts";

/** Each series starts at 0, or PromQL's `increase()` would miss the first failure. */
export class PublishFailures {
  readonly #queueLabels: LabelValues = new LabelValues();
  readonly #counts: Map<string, number> = new Map();
  /** Queues whose series was created by a failure, and has not been scraped yet. */
  readonly #unscraped: Set<string> = new Set();

  /** Starts a queue's series at 0 before anything fails. */
  expect(name: string): void {
    const queue = this.#queueLabels.of(name);
    if (!this.#counts.has(queue)) this.#counts.set(queue, 0);
  }

  add(name: string, count: number): void {
    const queue = this.#queueLabels.of(name);
    if (!this.#counts.has(queue)) this.#unscraped.add(queue);
    this.#counts.set(queue, (this.#counts.get(queue) ?? 0) + count);
  }

  /** Renders the counter. A new series shows 0 in the first call, and its real count afterwards. */
  text(): string {
    const samples = Array.from(
      this.#counts,
      ([queue, count]): Sample => [{ queue }, this.#unscraped.delete(queue) ? 0 : count],
    );
    const help = "Messages whose publish has failed or was not confirmed.";
    return metricText("bq_publish_failures_total", "counter", help, samples);
  }
}

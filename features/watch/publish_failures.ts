/**
 * The counter of failed publishes.
 *
 * @module
 */

import { LabelValues, metricText, type Sample } from "./prometheus.ts";

/** Counts by queue. Each series begins at 0, or `increase()` would miss the first failure. */
export class PublishFailures {
  readonly #queues: LabelValues = new LabelValues();
  readonly #counts: Map<string, number> = new Map();
  /** The queues that a failure has made known. Their first scrape shows 0. */
  readonly #unseen: Set<string> = new Set();

  /** Begins the series of a queue before anything fails. */
  expect(name: string): void {
    const queue = this.#queues.of(name);
    if (!this.#counts.has(queue)) this.#counts.set(queue, 0);
  }

  add(name: string, count: number): void {
    const queue = this.#queues.of(name);
    if (!this.#counts.has(queue)) this.#unseen.add(queue);
    this.#counts.set(queue, (this.#counts.get(queue) ?? 0) + count);
  }

  text(): string {
    const samples = Array.from(
      this.#counts,
      ([queue, count]): Sample => [{ queue }, this.#unseen.delete(queue) ? 0 : count],
    );
    const help = "Messages whose publish has failed or was not confirmed.";
    return metricText("bq_publish_failures_total", "counter", help, samples);
  }
}

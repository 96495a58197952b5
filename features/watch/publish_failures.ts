/**
 * Counts failed publishes by queue, for `bq_publish_failures_total`.
 *
 * @module
 */

import { LabelValues, metricText, type Sample } from "./prometheus.ts";

/** A counter whose series all start at 0, or PromQL's `increase()` would miss the first failure. */
export class PublishFailures {
  readonly #queueLabels: LabelValues = new LabelValues();
  readonly #countByQueue: Map<string, number> = new Map();
  /** Queues whose series was created by a failure, and has not been scraped yet. */
  readonly #unscrapedQueues: Set<string> = new Set();

  startAtZero(queueName: string): void {
    const queue = this.#queueLabels.of(queueName);
    if (!this.#countByQueue.has(queue)) this.#countByQueue.set(queue, 0);
  }

  add(queueName: string, count: number): void {
    const queue = this.#queueLabels.of(queueName);
    if (!this.#countByQueue.has(queue)) this.#unscrapedQueues.add(queue);
    this.#countByQueue.set(queue, (this.#countByQueue.get(queue) ?? 0) + count);
  }

  /** Renders the counter. A new series shows 0 in the first call, and its real count afterwards. */
  text(): string {
    const samples: Sample[] = [];
    for (const [queue, count] of this.#countByQueue) {
      const isFirstScrape = this.#unscrapedQueues.delete(queue);
      samples.push([{ queue }, isFirstScrape ? 0 : count]);
    }
    const help = "Messages whose publish has failed or was not confirmed.";
    return metricText("bq_publish_failures_total", "counter", help, samples);
  }
}

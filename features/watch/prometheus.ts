/**
 * Minimal counters, gauges and histograms that render in the Prometheus text format.
 *
 * @module
 */

import { MAX_MESSAGE_LENGTH, truncateText } from "../../core/shorten.ts";

/** Maximum number of distinct values for a label such as `queue` or `urn`. */
const MAX_LABEL_VALUES = 100;

export type Labels = Readonly<Record<string, string>>;

export type Sample = readonly [labels: Labels, value: number];

/** Renders a counter or a gauge from its samples. */
export function metricText(
  name: string,
  type: "counter" | "gauge",
  help: string,
  samples: Iterable<Sample>,
): string {
  const lines = Array.from(samples, ([labels, value]) => formatSample(name, labels, value));
  return formatHeader(name, type, help) + lines.join("");
}

/** Limits the length and the number of one label's values, since each value creates a series. */
export class LabelValues {
  readonly #knownValues: Set<string> = new Set();

  /** Registers a value and returns its label. Once the limit is reached, new values get `other`. */
  of(value: string): string {
    const label = truncateText(value, MAX_MESSAGE_LENGTH);
    if (this.#knownValues.size < MAX_LABEL_VALUES) this.#knownValues.add(label);
    return this.#knownValues.has(label) ? label : "other";
  }
}

/** A counter for each combination of labels. */
export class Counter {
  readonly #name: string;
  readonly #help: string;
  readonly #series: Map<string, [Labels, number]> = new Map();

  constructor(name: string, help: string) {
    this.#name = name;
    this.#help = help;
  }

  add(labels: Labels, count: number = 1): void {
    getOrCreateSeries(this.#series, labels, (): [Labels, number] => [labels, 0])[1] += count;
  }

  text(): string {
    return metricText(this.#name, "counter", this.#help, this.#series.values());
  }
}

interface HistogramSeries {
  readonly labels: Labels;
  /** For each bucket, the number of values at or below its upper bound. */
  readonly counts: number[];
  sum: number;
}

/** A histogram for each combination of labels. */
export class Histogram {
  readonly #name: string;
  readonly #help: string;
  readonly #upperBounds: readonly number[];
  readonly #series: Map<string, HistogramSeries> = new Map();

  constructor(name: string, help: string, bounds: readonly number[]) {
    this.#name = name;
    this.#help = help;
    this.#upperBounds = [...bounds, Infinity];
  }

  observe(labels: Labels, value: number): void {
    const bounds = this.#upperBounds;
    const createSeries = (): HistogramSeries => ({ labels, counts: bounds.map(() => 0), sum: 0 });
    const series = getOrCreateSeries(this.#series, labels, createSeries);
    series.sum += value;
    for (let index = bounds.length - 1; index >= 0 && value <= bounds[index]!; index--) {
      series.counts[index]!++;
    }
  }

  text(): string {
    const name = this.#name;
    const lines = [...this.#series.values()].flatMap(({ labels, counts, sum }) => [
      ...this.#upperBounds.map((bound, index) =>
        formatSample(
          `${name}_bucket`,
          { ...labels, le: bound === Infinity ? "+Inf" : `${bound}` },
          counts[index]!,
        )
      ),
      formatSample(`${name}_sum`, labels, sum),
      formatSample(`${name}_count`, labels, counts.at(-1)!),
    ]);
    return formatHeader(name, "histogram", this.#help) + lines.join("");
  }
}

/** Series are keyed by their labels' values alone, so callers must list labels in a fixed order. */
function getOrCreateSeries<Series>(
  byKey: Map<string, Series>,
  labels: Labels,
  create: () => Series,
): Series {
  const key = JSON.stringify(Object.values(labels));
  let series = byKey.get(key);
  if (series === undefined) {
    series = create();
    byKey.set(key, series);
  }
  return series;
}

function formatHeader(name: string, type: string, help: string): string {
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
}

function formatSample(name: string, labels: Labels, value: number): string {
  const pairs = Object.entries(labels).map(([label, text]) =>
    `${label}="${escapeLabelValue(text)}"`
  );
  return `${name}${pairs.length === 0 ? "" : `{${pairs.join(",")}}`} ${value}\n`;
}

function escapeLabelValue(text: string): string {
  return text.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n");
}

/**
 * Counters, gauges and histograms in the text format of Prometheus.
 *
 * @module
 */

import { MAX_MESSAGE, shortened } from "../../core/shorten.ts";

/** Most values of a label such as `queue` or `urn`. */
const MAX_LABEL_VALUES = 100;

/** The labels of one series. */
export type Labels = Readonly<Record<string, string>>;

/** The value of one series. */
export type Sample = readonly [labels: Labels, value: number];

/** The text of a metric whose samples are known. */
export function metricText(
  name: string,
  type: "counter" | "gauge",
  help: string,
  samples: Iterable<Sample>,
): string {
  const lines = Array.from(samples, ([labels, value]) => line(name, labels, value));
  return head(name, type, help) + lines.join("");
}

/** Bounds the values of a label, in number and in length. */
export class LabelValues {
  readonly #known: Set<string> = new Set();

  /** Returns the label of a value. Those that find no room share `other`. */
  of(value: string): string {
    const label = shortened(value, MAX_MESSAGE);
    if (this.#known.size < MAX_LABEL_VALUES) this.#known.add(label);
    return this.#known.has(label) ? label : "other";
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
    seriesOf(this.#series, labels, (): [Labels, number] => [labels, 0])[1] += count;
  }

  text(): string {
    return metricText(this.#name, "counter", this.#help, this.#series.values());
  }
}

interface Observed {
  readonly labels: Labels;
  /** The number of values up to each bound. */
  readonly counts: number[];
  sum: number;
}

/** A histogram for each combination of labels. */
export class Histogram {
  readonly #name: string;
  readonly #help: string;
  readonly #bounds: readonly number[];
  readonly #series: Map<string, Observed> = new Map();

  constructor(name: string, help: string, bounds: readonly number[]) {
    this.#name = name;
    this.#help = help;
    this.#bounds = [...bounds, Infinity];
  }

  observe(labels: Labels, value: number): void {
    const bounds = this.#bounds;
    const first = (): Observed => ({ labels, counts: bounds.map(() => 0), sum: 0 });
    const series = seriesOf(this.#series, labels, first);
    series.sum += value;
    for (let at = bounds.length - 1; at >= 0 && value <= bounds[at]!; at--) series.counts[at]!++;
  }

  text(): string {
    const name = this.#name;
    const lines = [...this.#series.values()].flatMap(({ labels, counts, sum }) => [
      ...this.#bounds.map((bound, at) =>
        line(
          `${name}_bucket`,
          { ...labels, le: bound === Infinity ? "+Inf" : `${bound}` },
          counts[at]!,
        )
      ),
      line(`${name}_sum`, labels, sum),
      line(`${name}_count`, labels, counts.at(-1)!),
    ]);
    return head(name, "histogram", this.#help) + lines.join("");
  }
}

function seriesOf<Series>(all: Map<string, Series>, labels: Labels, first: () => Series): Series {
  const key = JSON.stringify(Object.values(labels));
  let series = all.get(key);
  if (series === undefined) all.set(key, series = first());
  return series;
}

function head(name: string, type: string, help: string): string {
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n`;
}

function line(name: string, labels: Labels, value: number): string {
  const pairs = Object.entries(labels).map(([label, text]) => `${label}="${escaped(text)}"`);
  return `${name}${pairs.length === 0 ? "" : `{${pairs.join(",")}}`} ${value}\n`;
}

function escaped(text: string): string {
  return text.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n");
}

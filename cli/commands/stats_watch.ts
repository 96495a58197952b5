/**
 * `bq stats --watch`: counts again and again, and shows how fast the queues change.
 *
 * @module
 */

import { messageOf, sleep, systemClock } from "@bq/core/transport";
import { EXIT, exitCodeOf } from "../terminal/exit.ts";
import type { Column } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { duration } from "../text/words.ts";

/** The counts of a queue that its rates are made of. */
interface Counts {
  readonly queue: string;
  readonly ready: number | null;
  readonly deadLetters: number | null;
  /** The counts that hold no measured number. */
  readonly unknown?: readonly string[];
}

/** How a queue changes. Null until two counts are known. */
export interface Rates {
  /** The change of `ready` in a second: what arrives, less what is taken. */
  readonly readyPerSecond: number | null;
  readonly deadPerSecond: number | null;
  /** The time until `ready` is 0 at that rate, in milliseconds; null also while it does not fall. */
  readonly emptyInMs: number | null;
}

/** A rate is the mean of this time, in milliseconds. */
const SPAN_MS = 30_000;

/** Remembers recent counts. */
export class RateMeter {
  readonly #samples: Map<string, (Counts & { readonly atMs: number })[]> = new Map();

  /** Notes the counts of a queue at a time in milliseconds, and returns its rates. */
  add(given: Counts, atMs: number): Rates {
    const counts = given.unknown?.includes("ready") ? { ...given, ready: null } : given;
    const samples = this.#samples.get(counts.queue) ?? [];
    while (samples.length > 1 && samples[1]!.atMs <= atMs - SPAN_MS) samples.shift();
    const rateOf = (name: "ready" | "deadLetters"): number | null => {
      const first = samples.find((one) => one[name] !== null && one.atMs < atMs);
      const now = counts[name];
      return first && now !== null ? (now - first[name]!) / (atMs - first.atMs) * 1_000 : null;
    };
    const [readyPerSecond, deadPerSecond] = [rateOf("ready"), rateOf("deadLetters")];
    this.#samples.set(counts.queue, [...samples, { ...counts, atMs }]);
    const falls = readyPerSecond !== null && readyPerSecond < 0;
    const emptyInMs = counts.ready === 0
      ? 0
      : falls
      ? Math.ceil(counts.ready! / -readyPerSecond * 1_000)
      : null;
    return { readyPerSecond, deadPerSecond, emptyInMs };
  }
}

function signed(rate: number | null): string {
  return rate?.toLocaleString("en-US", { maximumFractionDigits: 1, signDisplay: "exceptZero" }) ??
    "-";
}

const RATES: readonly Column<Rates>[] = [
  { title: "READY/S", cell: ({ readyPerSecond }) => signed(readyPerSecond), right: true },
  { title: "DEAD/S", cell: ({ deadPerSecond }) => signed(deadPerSecond), right: true },
  {
    title: "EMPTY IN",
    cell: ({ readyPerSecond, emptyInMs }) =>
      emptyInMs === 0
        ? "empty"
        : emptyInMs === null && readyPerSecond !== null
        ? "never"
        : duration(emptyInMs),
    right: true,
  },
];

/** Moves to the top of a terminal, and clears it. */
const CLEAR = "\x1b[H\x1b[J";

/** One count of the queues. */
export interface Round<Row> {
  readonly rows: readonly Row[];
  /** Shows rows with further columns, and the problems of this count. */
  print<Shown extends Row>(rows: readonly Shown[], more: readonly Column<Shown>[]): void;
}

/** Prints rounds until Ctrl-C, or until nobody reads them. Only in the first round does an outage end it. */
export async function watchStats<Row extends Counts>(
  { io, out }: Session,
  everyMs: number,
  round: () => Promise<Round<Row>>,
): Promise<void> {
  const meter = new RateMeter();
  const redraws = io.stdout.isTTY && !out.json && io.env["TERM"] !== "dumb";
  for (let isFirst = true; !io.signal.aborted && await out.ready(); isFirst = false) {
    const counted = await round().catch((error): undefined => {
      if (io.signal.aborted) return;
      if (isFirst || exitCodeOf(error) !== EXIT.unreachable) throw error;
      out.problem("warning", `The counts are out of date. ${messageOf(error)}`);
    });
    if (io.signal.aborted) return;
    const atMs = systemClock.elapsed();
    if (redraws && counted) io.stdout.write(CLEAR);
    counted?.print<Row & Rates>(
      counted.rows.map((row) => ({ ...row, ...meter.add(row, atMs) })),
      RATES,
    );
    await sleep(systemClock, everyMs, io.signal);
  }
}

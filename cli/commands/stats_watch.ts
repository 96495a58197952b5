/**
 * Implements `bq stats --watch`, which counts the queues repeatedly and shows how fast they change.
 *
 * @module
 */

import { messageOf, sleep, systemClock } from "@bq/core/transport";
import { EXIT, exitCodeOf } from "../terminal/exit.ts";
import type { Column } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { duration } from "../text/words.ts";

/** The counts of a queue from which its rates are computed. Null means unknown. */
interface Counts {
  readonly queue: string;
  readonly ready: number | null;
  readonly deadLetters: number | null;
  /** The names of the counts that the broker could not measure. Their values are placeholders. */
  readonly unknown?: readonly string[];
}

/** How fast a queue is changing. A rate is null until two samples are known. */
export interface Rates {
  /** The net change of `ready` per second: arrivals minus the messages that workers take. */
  readonly readyPerSecond: number | null;
  readonly deadPerSecond: number | null;
  /** The time until `ready` reaches 0 at this rate. Null unless `ready` is falling or already 0. */
  readonly emptyInMs: number | null;
}

/** Rates are averaged over about this long. */
const RATE_WINDOW_MS = 30_000;

/** Computes each queue's rates from a sliding window of samples. */
export class RateMeter {
  /** The samples of each queue, oldest first. */
  readonly #samples: Map<string, (Counts & { readonly atMs: number })[]> = new Map();

  /** Records a queue's counts at the time `atMs`, and returns its current rates. */
  add(reported: Counts, atMs: number): Rates {
    const counts = reported.unknown?.includes("ready") ? { ...reported, ready: null } : reported;
    const samples = this.#samples.get(counts.queue) ?? [];
    // Drop the samples from before the window, except the newest, so the rate spans all of it.
    while (samples.length > 1 && samples[1]!.atMs <= atMs - RATE_WINDOW_MS) samples.shift();
    const rateOf = (name: "ready" | "deadLetters"): number | null => {
      const oldest = samples.find((sample) => sample[name] !== null && sample.atMs < atMs);
      const now = counts[name];
      return oldest && now !== null ? (now - oldest[name]!) / (atMs - oldest.atMs) * 1_000 : null;
    };
    const [readyPerSecond, deadPerSecond] = [rateOf("ready"), rateOf("deadLetters")];
    this.#samples.set(counts.queue, [...samples, { ...counts, atMs }]);
    const isDraining = readyPerSecond !== null && readyPerSecond < 0;
    const emptyInMs = counts.ready === 0
      ? 0
      : isDraining
      ? Math.ceil(counts.ready! / -readyPerSecond * 1_000)
      : null;
    return { readyPerSecond, deadPerSecond, emptyInMs };
  }
}

function formatRate(rate: number | null): string {
  return rate?.toLocaleString("en-US", { maximumFractionDigits: 1, signDisplay: "exceptZero" }) ??
    "-";
}

const RATE_COLUMNS: readonly Column<Rates>[] = [
  { title: "READY/S", cell: ({ readyPerSecond }) => formatRate(readyPerSecond), right: true },
  { title: "DEAD/S", cell: ({ deadPerSecond }) => formatRate(deadPerSecond), right: true },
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

/** The ANSI codes that move the cursor to the top left and clear the screen. */
const CLEAR_SCREEN = "\x1b[H\x1b[J";

/** One snapshot of the queues' counts. */
export interface Snapshot<Row> {
  readonly rows: readonly Row[];
  /** Prints `rows` with the standard and the extra columns, then this snapshot's problems. */
  print<Shown extends Row>(rows: readonly Shown[], extraColumns: readonly Column<Shown>[]): void;
}

/**
 * Prints a snapshot every `intervalMs`, until Ctrl-C or until the output pipe closes. If the broker
 * is unreachable for the first snapshot, this throws. A later outage only causes a warning.
 */
export async function watchStats<Row extends Counts>(
  { io, out }: Session,
  intervalMs: number,
  countOnce: () => Promise<Snapshot<Row>>,
): Promise<void> {
  const meter = new RateMeter();
  const canRedraw = io.stdout.isTTY && !out.json && io.env["TERM"] !== "dumb";
  for (let isFirst = true; !io.signal.aborted && await out.ready(); isFirst = false) {
    const snapshot = await countOnce().catch((error): undefined => {
      if (io.signal.aborted) return;
      if (isFirst || exitCodeOf(error) !== EXIT.unreachable) throw error;
      out.problem("warning", `The counts are out of date. ${messageOf(error)}`);
    });
    if (io.signal.aborted) return;
    const atMs = systemClock.elapsed();
    if (canRedraw && snapshot) io.stdout.write(CLEAR_SCREEN);
    snapshot?.print<Row & Rates>(
      snapshot.rows.map((row) => ({ ...row, ...meter.add(row, atMs) })),
      RATE_COLUMNS,
    );
    await sleep(systemClock, intervalMs, io.signal);
  }
}

/**
 * Handled and failed messages over time, as lines of text.
 *
 * @module
 */

import type { MinuteCount } from "@bq/core/companion";
import { barsOf } from "@bq/core/operations";
import type { Part } from "./output.ts";
import { number } from "../text/words.ts";

const BARS = 60;
const LEVELS = "▁▂▃▄▅▆▇█";
const LABEL_WIDTH = 10;

/** The name of a span, and the minutes of each of its bars. */
const SPANS = [["Last hour", 1], ["Last day", 24]] as const;

/** The lines of two charts: the last hour by the minute, and the last day. */
export function chartLines(minutes: readonly MinuteCount[], nowMs: number): Part[][] {
  if (minutes.length === 0) return [["No handler has finished in the last day."]];
  return SPANS.flatMap(([span, minutesEach]): Part[][] => {
    const bars = barsOf(minutes, nowMs, BARS, minutesEach);
    const [handled, failed] = [bars.map((bar) => bar.handled), bars.map((bar) => bar.failed)];
    const each = minutesEach === 1 ? "a minute" : `${minutesEach} minutes`;
    return [
      [
        `${span}: ${number(sum(handled))} handled, ${number(sum(failed))} failed`,
        { text: `; a bar is ${each}, the last is now`, style: "dim" },
      ],
      line("handled", handled, "green"),
      line("failed", failed, "red"),
    ];
  });
}

function sum(values: readonly number[]): number {
  return values.reduce((all, one) => all + one, 0);
}

function line(label: string, values: readonly number[], style: "green" | "red"): Part[] {
  const peak = Math.max(...values);
  const bars = values.map((value) =>
    value === 0 ? "·" : LEVELS[Math.ceil(LEVELS.length * value / peak) - 1]
  );
  return [
    `  ${label}`.padEnd(LABEL_WIDTH),
    { text: bars.join(""), style: peak === 0 ? "dim" : style },
    peak === 0 ? "" : ` █ ${number(peak)}`,
  ];
}

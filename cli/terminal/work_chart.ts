/**
 * Draws text bar charts of the messages that were handled or failed over time.
 *
 * @module
 */

import type { MinuteCount } from "@bq/core/companion";
import { barsOf } from "@bq/core/operations";
import type { Part } from "./output.ts";
import { number } from "../text/words.ts";

const BAR_COUNT = 60;
const BAR_GLYPHS = "▁▂▃▄▅▆▇█";
const LABEL_WIDTH = 10;

/** Each chart's title, and the number of minutes per bar. */
const SPANS = [["Last hour", 1], ["Last day", 24]] as const;

/** Returns the lines of two charts: one for the last hour, and one for the last day. */
export function chartLines(minutes: readonly MinuteCount[], nowMs: number): Part[][] {
  if (minutes.length === 0) return [["No handler has finished in the last day."]];
  return SPANS.flatMap(([span, minutesPerBar]): Part[][] => {
    const bars = barsOf(minutes, nowMs, BAR_COUNT, minutesPerBar);
    const [handled, failed] = [bars.map((bar) => bar.handled), bars.map((bar) => bar.failed)];
    const barDuration = minutesPerBar === 1 ? "a minute" : `${minutesPerBar} minutes`;
    return [
      [
        `${span}: ${number(sum(handled))} handled, ${number(sum(failed))} failed`,
        { text: `; a bar is ${barDuration}, the last is now`, style: "dim" },
      ],
      sparkline("handled", handled, "green"),
      sparkline("failed", failed, "red"),
    ];
  });
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}

function sparkline(label: string, values: readonly number[], style: "green" | "red"): Part[] {
  const peak = Math.max(...values);
  const bars = values.map((value) =>
    value === 0 ? "·" : BAR_GLYPHS[Math.ceil(BAR_GLYPHS.length * value / peak) - 1]
  );
  return [
    `  ${label}`.padEnd(LABEL_WIDTH),
    { text: bars.join(""), style: peak === 0 ? "dim" : style },
    peak === 0 ? "" : ` █ ${number(peak)}`,
  ];
}

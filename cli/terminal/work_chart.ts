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

/** Each chart's title and minutes per bar, chosen so that `BAR_COUNT` bars cover its period. */
const CHARTS = [["Last hour", 1], ["Last day", 24]] as const;

/** Returns the lines of two charts: one for the last hour, and one for the last day. */
export function chartLines(minutes: readonly MinuteCount[], nowMs: number): Part[][] {
  if (minutes.length === 0) return [["No handler has finished in the last day."]];
  return CHARTS.flatMap(([title, minutesPerBar]): Part[][] => {
    const bars = barsOf(minutes, nowMs, BAR_COUNT, minutesPerBar);
    const [handled, failed] = [bars.map((bar) => bar.handled), bars.map((bar) => bar.failed)];
    const barDuration = minutesPerBar === 1 ? "a minute" : `${minutesPerBar} minutes`;
    return [
      [
        `${title}: ${number(sum(handled))} handled, ${number(sum(failed))} failed`,
        { text: `; each bar covers ${barDuration}, and the last bar is now`, style: "dim" },
      ],
      sparkline("handled", handled, "green"),
      sparkline("failed", failed, "red"),
    ];
  });
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}

/** Draws one row of bars, scaled to the highest value, which is printed at the end of the row. */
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

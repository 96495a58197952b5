/**
 * Renders the inspector's SVG bar chart of handled and failed messages per minute.
 *
 * @module
 */

import type { MinuteCount } from "@bq/core/companion";
import { barsOf } from "@bq/core/operations";
import { html } from "hono/html";
import { formatCount, type Html } from "./format.ts";

/** The period that a chart covers. */
export type Span = "hour" | "day";

/** Each span's length, bar width (as a fraction of a minute) and time-axis labels (`ticks`). */
export const SPANS = {
  hour: { minutes: 60, barWidth: 0.8, ticks: ["60 min ago", "30 min ago", "now"] },
  day: { minutes: 1_440, barWidth: 1, ticks: ["24 h ago", "12 h ago", "now"] },
} as const;

/** Renders the chart. Each bar is a minute's total, with its failures drawn over the bottom. */
export function minuteChart(minuteCounts: readonly MinuteCount[], span: Span, nowMs: number): Html {
  const { minutes: width, barWidth, ticks } = SPANS[span];
  const bars = barsOf(minuteCounts, nowMs, width, 1);
  const formatTotal = (key: "handled" | "failed"): string =>
    formatCount(bars.reduce((total, bar) => total + bar[key], 0));
  const peak = Math.max(...bars.map(({ handled, failed }) => handled + failed));
  const axisMax = axisMaximum(peak);
  // Draws all bars as one SVG path. The x axis is in minutes, and y runs from 0 (top) to 100.
  const barPath = (barValue: (bar: MinuteCount) => number): string =>
    bars.map((bar, index) => {
      // The minimum height keeps one failure among thousands of messages visible.
      const height = Math.max(1.5, 100 * barValue(bar) / axisMax).toFixed(1);
      return barValue(bar) === 0 ? "" : `M${index} 100v-${height}h${barWidth}V100z`;
    }).join("");
  const label = `Messages per minute over the last ${span}, peaking at ${formatCount(peak)}`;
  return html`
    <figure class="minutes">
      <figcaption class="meta">
        <span>Messages per minute, last ${span}</span>
        <span class="key handled">${formatTotal("handled")} handled</span>
        <span class="key failed">${formatTotal("failed")} failed</span>
      </figcaption>
      <div class="scale" aria-hidden="true">
        ${[axisMax, axisMax / 2, 0].map((value) => html`<span>${formatCount(value)}</span>`)}
      </div>
      <svg viewBox="0 0 ${width} 100" preserveAspectRatio="none" role="img" aria-label="${label}">
        <path class="grid" d="M0 0H${width}M0 50H${width}M0 100H${width}" />
        <path class="handled" d="${barPath(({ handled, failed }) => handled + failed)}" />
        <path class="failed" d="${barPath(({ failed }) => failed)}" />
      </svg>
      <div class="ticks" aria-hidden="true">${ticks.map((tick) => html`<span>${tick}</span>`)}</div>
    </figure>
  `;
}

/** Rounds up to 2, 4, 6, 8 or 10 times a power of ten, so that the middle label is an integer. */
export function axisMaximum(peak: number): number {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(1, peak)));
  return magnitude * [2, 4, 6, 8, 10].find((factor) => factor * magnitude >= peak)!;
}

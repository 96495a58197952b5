/**
 * Draws a progress line with a bar, the rate and the remaining time, if stderr is a terminal.
 *
 * @module
 */

import { cut } from "../text/printable.ts";
import type { Session } from "../setup/session.ts";
import { duration, number } from "../text/words.ts";

/** Reports that `done` messages have been processed, out of `total` if that is known. */
export type ShowProgress = (done: number, total?: number) => void;

const BAR_WIDTH = 24;
const MIN_REDRAW_INTERVAL_MS = 100;

/** Formats the progress line. Without a `total`, it shows only the count and the rate. */
export function progressText(done: number, total: number | undefined, elapsedMs: number): string {
  const perSecond = done / Math.max(elapsedMs, 1) * 1_000;
  const rate = `${number(Math.round(perSecond))}/s`;
  if (!total) return `${number(done)} read  ${rate}`;
  const filledWidth = Math.min(BAR_WIDTH, Math.floor(BAR_WIDTH * done / total));
  const timeLeft = done === 0 ? "" : `  ${duration((total - done) / perSecond * 1_000)} left`;
  const bar = "█".repeat(filledWidth) + "░".repeat(BAR_WIDTH - filledWidth);
  return `${bar} ${number(done)}/${number(total)}  ${rate}${timeLeft}`;
}

/** Runs `work` with a progress line, and erases the line afterwards. */
export async function withProgress<Result>(
  { io: { stderr, env } }: Session,
  work: (show: ShowProgress) => Promise<Result>,
): Promise<Result> {
  if (!stderr.isTTY || env["TERM"] === "dumb") return await work(() => {});
  const { createLogUpdate } = await import("log-update");
  // A terminal in a container may report a width of 0.
  const columns = stderr.columns || 80;
  const stream = { columns, write: (text: string) => stderr.write(text) };
  // Keep the cursor visible, because a hidden cursor would stay hidden if the process were killed.
  const drawLine = createLogUpdate(stream as unknown as Parameters<typeof createLogUpdate>[0], {
    showCursor: true,
  });
  const startMs = performance.now();
  let lastDrawnAtMs = -Infinity;
  try {
    return await work((done, total) => {
      const nowMs = performance.now();
      if (nowMs - lastDrawnAtMs < MIN_REDRAW_INTERVAL_MS) return;
      lastDrawnAtMs = nowMs;
      drawLine(cut(progressText(done, total, nowMs - startMs), columns - 1));
    });
  } finally {
    drawLine.clear();
  }
}

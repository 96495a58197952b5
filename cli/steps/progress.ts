/**
 * The progress line on standard error: a bar, the rate and the time left. Only a terminal gets it.
 *
 * @module
 */

import { cut } from "../text/printable.ts";
import type { Session } from "../setup/session.ts";
import { duration, number } from "../text/words.ts";

/** Shows that `done` messages are done, of `total` where that is known. */
export type ShowProgress = (done: number, total?: number) => void;

const BAR_WIDTH = 24;
const REDRAW_MS = 100;

/** The text of the line. */
export function progressText(done: number, total: number | undefined, elapsedMs: number): string {
  const perSecond = done / Math.max(elapsedMs, 1) * 1_000;
  const rate = `${number(Math.round(perSecond))}/s`;
  if (!total) return `${number(done)} read  ${rate}`;
  const full = Math.min(BAR_WIDTH, Math.floor(BAR_WIDTH * done / total));
  const left = done === 0 ? "" : `  ${duration((total - done) / perSecond * 1_000)} left`;
  const bar = "█".repeat(full) + "░".repeat(BAR_WIDTH - full);
  return `${bar} ${number(done)}/${number(total)}  ${rate}${left}`;
}

/** Runs work with a progress line, and removes the line afterwards. */
export async function withProgress<Result>(
  { io: { stderr, env } }: Session,
  work: (show: ShowProgress) => Promise<Result>,
): Promise<Result> {
  if (!stderr.isTTY || env["TERM"] === "dumb") return await work(() => {});
  const { createLogUpdate } = await import("log-update");
  // A terminal of a container may say that it has no size. A hidden cursor would stay hidden after a kill.
  const columns = stderr.columns || 80;
  const stream = { columns, write: (text: string) => stderr.write(text) };
  const line = createLogUpdate(stream as unknown as Parameters<typeof createLogUpdate>[0], {
    showCursor: true,
  });
  const startMs = performance.now();
  let drawnMs = -Infinity;
  try {
    return await work((done, total) => {
      const nowMs = performance.now();
      if (nowMs - drawnMs < REDRAW_MS) return;
      drawnMs = nowMs;
      line(cut(progressText(done, total, nowMs - startMs), columns - 1));
    });
  } finally {
    line.clear();
  }
}

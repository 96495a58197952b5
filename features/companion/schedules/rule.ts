/**
 * Reads the rule of a schedule.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { checkOptions, integer, refuseOption } from "../../../internal/util/option_checks.ts";
import type { ScheduleRule } from "../../../runtime/api/publish_options.ts";

const HOUR_MS = 3_600_000;

/** Returns the first tick after a time, or null. Both are Unix milliseconds. */
export type NextTick = (afterMs: number) => number | null;

/** @throws {BabelQueueError} `invalid_option`; the result throws it for a rule that gives no later date. */
export function nextTickOf(rule: ScheduleRule): NextTick {
  const { nextRun, everyMs } = (rule ?? {}) as { nextRun?: unknown; everyMs?: number };
  if (everyMs !== undefined) {
    checkOptions(rule as { everyMs: number }, { everyMs: integer(1) }, "rule.");
    return (afterMs) => (Math.floor(afterMs / everyMs) + 1) * everyMs;
  }
  if (typeof nextRun !== "function") {
    refuseOption(
      "rule",
      rule,
      "{ everyMs }, or an object with nextRun(after) such as a Cron of 'croner'",
    );
  }
  return (afterMs) => {
    let next: unknown;
    // In the hour that repeats when the clocks go back, a rule may answer with a time of the first pass.
    for (
      const fromMs of [afterMs, (Math.floor(afterMs / HOUR_MS) + 1) * HOUR_MS, afterMs + HOUR_MS]
    ) {
      next = nextRun.call(rule, new Date(fromMs)) ?? null;
      if (next === null) return null;
      if (next instanceof Date && next.getTime() > fromMs) return next.getTime();
    }
    const after = new Date(afterMs).toISOString();
    return refuseOption("rule.nextRun()", next, `null, or a Date after ${after}`);
  };
}

/** What a `Cron` of `croner` has beside `nextRun`. */
interface Cron {
  getPattern?(): unknown;
  readonly options?: {
    readonly timezone?: unknown;
    readonly maxRuns?: unknown;
    readonly paused?: unknown;
  };
}

/** Returns a rule as text for operators, or null. */
export function textOf(rule: ScheduleRule): string | null {
  const { everyMs, options } = rule as Cron & { everyMs?: number };
  if (everyMs !== undefined) return `every ${everyMs / 1_000} s`;
  const pattern = orUndefined(() => (rule as Cron).getPattern?.());
  if (typeof pattern !== "string") return null;
  return typeof options?.timezone === "string" ? `${pattern} ${options.timezone}` : pattern;
}

/** Returns the options of a `Cron` that only the timer of `croner` applies. */
export function ignoredOptionsOf(rule: ScheduleRule): string[] {
  const { maxRuns, paused } = (rule as Cron).options ?? {};
  return [...Number.isFinite(maxRuns) ? ["maxRuns"] : [], ...paused ? ["paused"] : []];
}

/**
 * Interprets a schedule's _rule_, which says when the schedule _ticks_ (publishes its message). A
 * rule is `{ everyMs }`, or an object with `nextRun`, such as a `Cron` from the package `croner`.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { checkOptions, integer, refuseOption } from "../../../internal/util/option_checks.ts";
import type { ScheduleRule } from "../../../runtime/api/publish_options.ts";

const HOUR_MS = 3_600_000;

/** Returns the Unix time of the first tick after `afterMs`, or null if there is none. */
export type NextTick = (afterMs: number) => number | null;

/**
 * Validates a rule, and returns the function that computes its ticks.
 *
 * @throws {BabelQueueError} `invalid_option` for an invalid rule. The returned function throws it
 *   too, if `nextRun` returns neither null nor a later date.
 */
export function compileRule(rule: ScheduleRule): NextTick {
  const { nextRun, everyMs } = (rule ?? {}) as { nextRun?: unknown; everyMs?: number };
  if (everyMs !== undefined) {
    checkOptions(rule as { everyMs: number }, { everyMs: integer(1) }, "rule.");
    return (afterMs) => (Math.floor(afterMs / everyMs) + 1) * everyMs;
  }
  if (typeof nextRun !== "function") {
    refuseOption(
      "rule",
      rule,
      "{ everyMs }, or an object with nextRun(after), such as a Cron from 'croner'",
    );
  }
  return (afterMs) => {
    let next: unknown;
    // When daylight saving time ends, an hour repeats, and a rule may return a time from its first
    // occurrence, which is in the past. Then try from the next full hour, and from an hour later.
    for (
      const fromMs of [afterMs, (Math.floor(afterMs / HOUR_MS) + 1) * HOUR_MS, afterMs + HOUR_MS]
    ) {
      next = nextRun.call(rule, new Date(fromMs)) ?? null;
      if (next === null) return null;
      if (next instanceof Date && next.getTime() > fromMs) return next.getTime();
    }
    const afterIso = new Date(afterMs).toISOString();
    return refuseOption("rule.nextRun()", next, `null, or a Date after ${afterIso}`);
  };
}

/** The members of a `Cron` from `croner` that are read here, other than `nextRun`. */
interface Cron {
  getPattern?(): unknown;
  readonly options?: {
    readonly timezone?: unknown;
    readonly maxRuns?: unknown;
    readonly paused?: unknown;
  };
}

/** Describes a rule for operators. Returns null if it has neither an interval nor a pattern. */
export function describeRule(rule: ScheduleRule): string | null {
  const { everyMs, options } = rule as Cron & { everyMs?: number };
  if (everyMs !== undefined) return `every ${everyMs / 1_000} s`;
  const pattern = orUndefined(() => (rule as Cron).getPattern?.());
  if (typeof pattern !== "string") return null;
  return typeof options?.timezone === "string" ? `${pattern} ${options.timezone}` : pattern;
}

/** Returns the names of a `Cron`'s options that are set, but work only with croner's own timer. */
export function ignoredOptionsOf(rule: ScheduleRule): string[] {
  const { maxRuns, paused } = (rule as Cron).options ?? {};
  return [...Number.isFinite(maxRuns) ? ["maxRuns"] : [], ...paused ? ["paused"] : []];
}

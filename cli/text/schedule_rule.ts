/**
 * Words a schedule's rule for people. The stored rule gives an interval in seconds.
 *
 * @module
 */

const UNITS = [["day", 86_400], ["hour", 3_600], ["minute", 60]] as const;

/** Rewrites an interval in the largest unit that divides it, as in "every 2 hours". */
export function ruleText(rule: string): string {
  const seconds = Number(/^every (\d+) s$/.exec(rule)?.[1]);
  const unit = UNITS.find(([, length]) => seconds % length === 0);
  if (unit === undefined) return rule;
  const [name, length] = unit;
  return seconds === length ? `every ${name}` : `every ${seconds / length} ${name}s`;
}

/**
 * Numbers and times as a person reads them.
 *
 * @module
 */

/** `4,000`; a dash for what the broker does not tell. */
export function number(value: number | null | undefined): string {
  return value === null || value === undefined ? "-" : value.toLocaleString("en-US");
}

/** `1 message`, `4,000 messages`. */
export function counted(value: number, noun = "message"): string {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

const UNITS = [["d", 86_400_000], ["h", 3_600_000], ["m", 60_000], ["s", 1_000]] as const;

/** `45s`, `12m`, `3h`: the largest unit of which there are two. */
export function duration(ms: number | null | undefined): string {
  if (ms === null || ms === undefined) return "-";
  const [unit, size] = UNITS.find(([, size]) => ms >= 2 * size) ?? UNITS[3];
  return `${Math.floor(Math.max(0, ms) / size)}${unit}`;
}

/** The time since a moment. */
export function age(atMs: number | null | undefined): string {
  return duration(typeof atMs === "number" ? Date.now() - atMs : null);
}

/** A moment in UTC, with its age. A message may hold any number. */
export function moment(atMs: number | null | undefined): string {
  const text = new Date(atMs ?? NaN).toJSON() as string | null;
  return text === null ? "-" : `${text} (${age(atMs)} ago)`;
}

/** A text as one word of a POSIX shell. */
export function shellWord(text: string): string {
  return /^[\w./:@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

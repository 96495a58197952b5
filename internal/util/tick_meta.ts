/**
 * The fields of `meta` that mark the tick of a schedule. They travel there because some brokers have no headers.
 * Contract: C31.
 *
 * @module
 */

/** What a tick says of itself. */
export interface Tick {
  /** The name of its schedule. */
  readonly name: string;
  /** Its time, in Unix milliseconds. */
  readonly atMs: number;
  /** What it does while another tick runs. An operator's extra tick waits. Without a value it runs. */
  readonly overlap: "skip" | "wait" | undefined;
}

/** Returns the fields for the tick that has this `meta.id`. */
export function tickMeta(
  name: string,
  id: string,
  overlap: Tick["overlap"],
): Record<string, string> {
  return { bq_schedule: name, bq_tick: id, ...(overlap && { bq_overlap: overlap }) };
}

/** Reads them. A message that a handler has published with the `meta` of its tick has another id, and is no tick. */
export function tickIn(meta: unknown): Tick | undefined {
  const { id, created_at: atMs, bq_schedule: name, bq_tick: ownId, bq_overlap: overlap } = Object(
    meta,
  );
  if (!isScheduleName(name) || ownId !== id || typeof atMs !== "number") return undefined;
  return { name, atMs, overlap: overlap === "skip" || overlap === "wait" ? overlap : undefined };
}

/** Returns true for 1 to 100 printable characters. */
export function isScheduleName(name: unknown): name is string {
  return typeof name === "string" && /^\P{C}{1,100}$/u.test(name);
}

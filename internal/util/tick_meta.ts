/**
 * Writes and reads the `meta` fields that mark a _tick_: the message that a schedule publishes each
 * time it is due. They travel in the envelope's `meta` because some brokers have no headers.
 * Extra keys in `meta` survive retries and dead letters. Contract: C31.
 *
 * @module
 */

export interface Tick {
  readonly name: string;
  /** The tick's time, in Unix milliseconds. */
  readonly atMs: number;
  /**
   * What to do while another tick is running; `undefined` means run anyway. A tick that an operator
   * triggers manually waits instead of being skipped.
   */
  readonly overlap: "skip" | "wait" | undefined;
}

/** Returns the `meta` fields for a tick. `id` must be the message's `meta.id`. */
export function tickMeta(
  name: string,
  id: string,
  overlap: Tick["overlap"],
): Record<string, string> {
  return { bq_schedule: name, bq_tick: id, ...(overlap && { bq_overlap: overlap }) };
}

/**
 * Returns the tick that `meta` describes, if any. A handler may copy a tick's `meta` to a new
 * message. That message is not a tick, because its id differs from `bq_tick`.
 */
export function tickIn(meta: unknown): Tick | undefined {
  const { id, created_at: atMs, bq_schedule: name, bq_tick: tickId, bq_overlap: overlap } = Object(
    meta,
  );
  if (!isScheduleName(name) || tickId !== id || typeof atMs !== "number") return undefined;
  return { name, atMs, overlap: overlap === "skip" || overlap === "wait" ? overlap : undefined };
}

/** Returns true for a string of 1 to 100 printable characters. */
export function isScheduleName(name: unknown): name is string {
  return typeof name === "string" && /^\P{C}{1,100}$/u.test(name);
}

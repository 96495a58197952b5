/**
 * Undoes a handler's changes to its message's data, so that a transaction that is repeated after a
 * conflict sees the same data as the first time.
 *
 * @module
 */

/** A message's data as it was before the handler ran. */
export interface Snapshot {
  /** False if part of the data cannot be restored. */
  readonly isComplete: boolean;
  /** Restores the data in place, so that `ctx.data` is restored too. */
  restore(): void;
}

/**
 * Records the arrays, plain objects and dates in `data`. An instance of any other class may have
 * hidden state, so it is skipped and makes the snapshot incomplete.
 */
export function takeSnapshot(data: unknown): Snapshot {
  let isComplete = true;
  const copies = new Map<object, object>();
  const dateTimes = new Map<Date, number>();
  const record = (value: unknown): void => {
    if (typeof value !== "object" || value === null || copies.has(value)) return;
    if (isDate(value)) dateTimes.set(value, value.getTime());
    if (isRestorable(value)) copies.set(value, Array.isArray(value) ? [...value] : { ...value });
    else isComplete = false;
  };
  record(data);
  // A Map's iterator also visits entries added during the loop, so this walks the whole tree.
  for (const copy of copies.values()) Object.values(copy).forEach(record);
  const restore = (): void => {
    for (const [date, time] of dateTimes) date.setTime(time);
    for (const [value, copy] of copies) {
      if (!Object.isExtensible(value)) continue; // A frozen object cannot have changed.
      for (const name of Object.keys(value)) Reflect.deleteProperty(value, name);
      Object.defineProperties(value, Object.getOwnPropertyDescriptors(copy));
    }
  };
  return { isComplete, restore };
}

function isRestorable(value: object): boolean {
  // The values of a sealed object can change, but `restore` cannot delete and redefine them.
  if (!Object.isExtensible(value) && !Object.isFrozen(value)) return false;
  if (Array.isArray(value) || isDate(value)) return true;
  return [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/** A subclass of `Date` does not count, because it may have private fields. */
function isDate(value: object): value is Date {
  return Object.getPrototypeOf(value) === Date.prototype;
}

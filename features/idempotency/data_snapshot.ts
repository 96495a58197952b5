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
  /** Returns true if `other` equals the data as it was. Class instances must be identical. */
  matches(other: unknown): boolean;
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
  const matches = (other: unknown): boolean => {
    // Data may contain cycles, so each pair is compared only once.
    const compared = new Map<object, unknown>();
    const isEqual = (value: unknown, candidate: unknown): boolean => {
      const copy = copies.get(value as object);
      if (copy === undefined) return Object.is(value, candidate);
      if (typeof candidate !== "object" || candidate === null) return false;
      if (Object.getPrototypeOf(value) !== Object.getPrototypeOf(candidate)) return false;
      if (isDate(candidate)) return Object.is(dateTimes.get(value as Date), candidate.getTime());
      if (compared.get(copy) === candidate) return true;
      compared.set(copy, candidate);
      const entries = Object.entries(copy);
      return entries.length === Object.keys(candidate).length &&
        entries.every(([name, member]) =>
          name in candidate && isEqual(member, Reflect.get(candidate, name))
        );
    };
    return isEqual(data, other);
  };
  return { isComplete, restore, matches };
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

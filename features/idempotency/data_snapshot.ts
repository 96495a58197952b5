/**
 * Undoes a handler's changes to the data of its message, so that a second run gets what the first one got.
 *
 * @module
 */

/** The data of a message before its handler. */
export interface Snapshot {
  /** False when a part of the data cannot be restored. */
  readonly isComplete: boolean;
  /** Restores the data in place, so that `ctx.data` is restored too. */
  restore(): void;
}

/** Records the arrays, plain objects and dates in a value. An instance of another class may hold anything, and is left alone. */
export function snapshotOf(data: unknown): Snapshot {
  let isComplete = true;
  const copies = new Map<object, object>();
  const times = new Map<Date, number>();
  const record = (value: unknown): void => {
    if (typeof value !== "object" || value === null || copies.has(value)) return;
    if (isDate(value)) times.set(value, value.getTime());
    if (isRestorable(value)) copies.set(value, Array.isArray(value) ? [...value] : { ...value });
    else isComplete = false;
  };
  record(data);
  // The loop also visits the copies that it adds.
  for (const copy of copies.values()) Object.values(copy).forEach(record);
  const restore = (): void => {
    for (const [date, time] of times) date.setTime(time);
    for (const [value, copy] of copies) {
      if (!Object.isExtensible(value)) continue;
      for (const name of Object.keys(value)) Reflect.deleteProperty(value, name);
      Object.defineProperties(value, Object.getOwnPropertyDescriptors(copy));
    }
  };
  return { isComplete, restore };
}

function isRestorable(value: object): boolean {
  // A sealed object can change, but its members cannot be replaced.
  if (!Object.isExtensible(value) && !Object.isFrozen(value)) return false;
  if (Array.isArray(value) || isDate(value)) return true;
  return [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/** A subclass of `Date` does not count, because it may have private fields. */
function isDate(value: object): value is Date {
  return Object.getPrototypeOf(value) === Date.prototype;
}

/**
 * Undoes a handler's changes to the data of its message, so that a second run gets what the first one got.
 *
 * @module
 */

/**
 * Records the arrays and plain objects in a value. An instance of a class may hold anything, and is left alone.
 *
 * @returns A function that restores them in place, so that `ctx.data` is restored too.
 */
export function snapshotOf(data: unknown): () => void {
  const copies = new Map<object, object>();
  const record = (value: unknown): void => {
    if (!isRestorable(value) || copies.has(value)) return;
    copies.set(value, Array.isArray(value) ? [...value] : { ...value });
  };
  record(data);
  // The loop also visits the copies that it adds.
  for (const copy of copies.values()) Object.values(copy).forEach(record);
  return () => {
    for (const [value, copy] of copies) {
      if (!Object.isExtensible(value)) continue;
      for (const name of Object.keys(value)) Reflect.deleteProperty(value, name);
      Object.defineProperties(value, Object.getOwnPropertyDescriptors(copy));
    }
  };
}

function isRestorable(value: unknown): value is object {
  if (typeof value !== "object" || value === null) return false;
  return Array.isArray(value) || [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/**
 * Serializes the work on a database client that has a single connection, such as SQLite.
 *
 * @module
 */

/** For each client, a promise that resolves when its most recently queued work has settled. */
const lastWorkByClient: WeakMap<object, Promise<unknown>> = new WeakMap();

/** Runs `work` once all earlier work on the same client has succeeded or failed. */
export function runExclusively<T>(client: object, work: () => Promise<T>): Promise<T> {
  const result = (lastWorkByClient.get(client) ?? Promise.resolve()).then(work);
  lastWorkByClient.set(client, result.catch(() => {}));
  return result;
}

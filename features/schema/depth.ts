/**
 * Refuses a schema that is nested too deeply for the recursive code that reads it.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";

/** Maximum number of nested objects and arrays in a schema's JSON. */
const MAX_DEPTH = 2_048;

const checkedSchemas: WeakSet<object> = new WeakSet();

/**
 * Checks each schema object once.
 *
 * @param what Names the schema in the error, such as `the schema of 'urn:…'`.
 */
export function assertNotTooDeep(schema: object, what: string): void {
  if (checkedSchemas.has(schema)) return;
  const seen = new Set<unknown>([schema]);
  let level: object[] = [schema];
  for (let depth = 1; level.length > 0; depth++) {
    if (depth > MAX_DEPTH) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot use ${what}: it is nested more than ${MAX_DEPTH} levels deep; use $ref instead`,
      );
    }
    level = level.flatMap((parent) => Object.values(parent)).filter((child) =>
      typeof child === "object" && child !== null && !seen.has(child) && seen.add(child)
    );
  }
  checkedSchemas.add(schema);
}

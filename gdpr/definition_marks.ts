/**
 * Reads the marks of the definition that a message is published or handled with. That definition
 * need not be one of the `gdpr` plugin's schemas, so its export is never refused or inlined.
 *
 * @module
 */

import { exportForSearch } from "../features/schema/library_export.ts";
import { containsMark, showsMetadata } from "../runtime/api/marks.ts";
import type { StandardSchema } from "../runtime/api/message.ts";
import { Marks } from "./places.ts";

const marksBySchema: WeakMap<StandardSchema, Marks | undefined> = new WeakMap();

/** Returns the analysis of a validator's JSON Schema, or `undefined` if it cannot be exported. */
export function marksOfValidator(schema: StandardSchema): Marks | undefined {
  if (!marksBySchema.has(schema)) {
    const exported = exportForSearch(schema);
    marksBySchema.set(schema, exported && new Marks(exported));
  }
  return marksBySchema.get(schema);
}

const unexportedResults: WeakMap<StandardSchema, boolean> = new WeakMap();

/** Returns true if a validator is known to have a mark. */
export function isMarked(schema: StandardSchema): boolean {
  const marks = marksOfValidator(schema);
  if (marks !== undefined) return marks.root !== undefined;
  if (!unexportedResults.has(schema)) {
    unexportedResults.set(schema, showsMetadata(schema) && containsMark(schema));
  }
  return unexportedResults.get(schema)!;
}

/**
 * Lists the positions of a payload's marked values, for the tools that edit a stored message.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { type FieldKeys, markSupportOf, type MessageOrigin } from "../runtime/api/marks.ts";
import { isMarked, marksOfValidator } from "./definition_marks.ts";
import { keysOf, type MarkedValue, markedValues, refuseFaults } from "./marked_values.ts";
import type { Marks } from "./places.ts";
import { marksOfRegistry } from "./registry_marks.ts";
import { hasUndeclaredShape } from "./shapes.ts";

/** Includes each value whose type escapes the marks below it. Throws if a mark is faulty. */
export function listMarkedKeys(urn: string, data: unknown, marks: Marks): FieldKeys[] {
  refuseFaults(marks.faults, `edit '${urn}'`);
  const escaped: MarkedValue[] = [];
  const fields = markedValues(marks.root, data, false, (field) => {
    if (hasUndeclaredShape(field, marks.graph)) escaped.push(field);
  });
  return [...fields, ...escaped].map(keysOf);
}

/**
 * Lists the values that a message's definition or a `schema` plugin marks, unless the URN is in
 * `allowUnencrypted`. Run the plugins' checks first, because they read the schemas.
 *
 * @param hasPluginMarks Whether a `gdpr` plugin has marks for the URN. As in a publish, those stand
 *   in for the marks of a definition that cannot be exported. Without them, such marks throw.
 * @internal Exported for the packages of this library.
 */
export function listMarkedOutsidePlugins(
  urn: string,
  data: unknown,
  { definition, plugins }: MessageOrigin,
  hasPluginMarks: boolean,
): FieldKeys[] {
  const { isWaived, registrySchemas } = markSupportOf(plugins, urn);
  if (isWaived) return [];
  const allMarks = registrySchemas.map(marksOfRegistry);
  if (definition !== undefined && isMarked(definition.schema)) {
    const marks = marksOfValidator(definition.schema);
    if (marks !== undefined) allMarks.push(marks);
    else if (!hasPluginMarks) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot edit '${urn}': its definition marks fields for encryption, but has no JSON ` +
          "Schema that says which. Use 'bq dlq edit' with a config whose 'cipher' and 'schemas' " +
          "cover them, or with --not-encrypted",
      );
    }
  }
  return allMarks.flatMap((marks) => listMarkedKeys(urn, data, marks));
}

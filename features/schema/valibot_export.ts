/**
 * Exports a valibot schema as JSON Schema, omitting the parts that JSON Schema cannot express. The
 * converter's own `errorMode: "ignore"` is not enough, because it also drops the encryption marks
 * (`x-gdpr-sensitive`) inside those parts. A type that can hide a mark this way is called _opaque_.
 *
 * The converter's ordinary export loses a mark in the middle of a pipe, or inside a set or map that
 * ends a pipe. Those marks work if a schema needs this partial export, and are otherwise refused.
 *
 * @module
 */

import { containsMark } from "../../runtime/api/marks.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK } from "./marks.ts";
import { OPAQUE_TAG } from "./opaque_types.ts";
import { type Converter, marksToCarry, TARGET_DRAFT, withMarks } from "./piped_marks.ts";

/** What the converter passes to `overrideAction` for each action of a pipe, such as `v.regex`. */
interface ActionContext {
  readonly valibotAction: { readonly metadata?: JsonSchema; readonly requirement?: unknown };
  readonly jsonSchema: Record<string, unknown>;
}

/** What the converter passes to `overrideSchema`. `errors` is set if it cannot convert the type. */
interface SchemaContext {
  readonly valibotSchema: { readonly type: string };
  readonly jsonSchema: Record<string, unknown>;
  readonly errors: readonly string[] | undefined;
}

/** Types that hide no mark despite a converter error. A record's parts are still converted. */
const HARMLESS_TYPES: readonly string[] = [
  ...["bigint", "blob", "date", "enum", "file", "instance", "literal", "nan", "never"],
  ...["picklist", "record", "symbol", "undefined", "void"],
];

/** Exports the schema's input, and tags opaque types for `checkOpaqueTypes`. */
export function exportValibot(converter: Converter): JsonSchema {
  const overrideSchema = (context: SchemaContext): JsonSchema => {
    const { jsonSchema, valibotSchema } = context;
    const defaultValue = jsonSchema["default"];
    // JSON has neither dates nor bigints.
    if (defaultValue instanceof Date || typeof defaultValue === "bigint") {
      delete jsonSchema["default"];
    }
    return isOpaque(context)
      ? { ...jsonSchema, [OPAQUE_TAG]: String(valibotSchema.type) }
      : jsonSchema;
  };
  const libraryOptions = { overrideAction, overrideSchema };
  return converter.input({ target: TARGET_DRAFT, libraryOptions }) as JsonSchema;
}

/** Adds the marks from the later steps of the schema's pipes to its exported input. */
export function withPipeMarks(converter: Converter, input: JsonSchema): JsonSchema {
  // The converter writes all schemas of a pipe into one object. It never writes `then`, so nesting
  // each result under `then` keeps the next schema from overwriting it.
  const overrideSchema = (context: SchemaContext): JsonSchema => ({
    then: context.jsonSchema,
    ...(isOpaque(context) && containsMark(context.valibotSchema) && { [MARK]: true }),
  });
  const output = converter.output({
    target: TARGET_DRAFT,
    libraryOptions: { typeMode: "ignore", errorMode: "ignore", overrideAction, overrideSchema },
  }) as JsonSchema;
  return marksToCarry(() => input, output).reduce(withMarkInPlace, input);
}

function isOpaque({ valibotSchema, errors }: SchemaContext): boolean {
  return errors !== undefined && !HARMLESS_TYPES.includes(valibotSchema.type);
}

/** Corrects an action's export. Returning a schema makes the converter accept any action. */
function overrideAction({ valibotAction, jsonSchema }: ActionContext): JsonSchema {
  const { metadata, requirement } = valibotAction;
  // Before version 1.8, the converter drops metadata keys that it does not know.
  if (metadata?.[MARK] !== undefined) jsonSchema[MARK] = metadata[MARK];
  // JSON Schema patterns have no flags, and without its flags the pattern would reject valid data.
  const hasFlags = requirement instanceof RegExp && requirement.flags.replace("u", "") !== "";
  if (hasFlags && jsonSchema["pattern"] === requirement.source) delete jsonSchema["pattern"];
  return jsonSchema;
}

/**
 * Merges `markTree`, a result of `marksToCarry`, into the field itself where possible. The
 * fallback is `allOf`, which the SDKs of other languages do not follow.
 */
function withMarkInPlace(schema: JsonSchema, markTree: JsonSchema): JsonSchema {
  if (MARK in markTree) return { ...schema, ...markTree };
  const { items, properties } = schema;
  if (isObject(markTree["items"]) && isObject(items)) {
    return { ...schema, items: withMarkInPlace(items, markTree["items"]) };
  }
  const [markedProperty] = Object.entries<JsonSchema>(Object(markTree["properties"]));
  if (markedProperty === undefined || !isObject(properties)) return withMarks(schema, [markTree]);
  const [name, fieldMark] = markedProperty;
  const markedField = withMarkInPlace(Object(properties[name]), fieldMark);
  return { ...schema, properties: { ...properties, [name]: markedField } };
}

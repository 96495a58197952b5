/**
 * Exports a schema of valibot without what JSON Schema cannot express. The converter's own `errorMode: "ignore"`
 * is not enough, because it also skips the marks inside such a type.
 *
 * @module
 */

import { isObject, type JsonSchema } from "./json_schema.ts";
import { MARK, markOf } from "./marks.ts";
import { OPAQUE } from "./opaque_types.ts";
import { carried, type Converter, TARGET, withMarks } from "./piped_marks.ts";

/** The argument of the converter's `overrideAction`. */
interface ActionContext {
  readonly valibotAction: { readonly metadata?: JsonSchema; readonly requirement?: unknown };
  readonly jsonSchema: Record<string, unknown>;
}

/** The argument of the converter's `overrideSchema`. */
interface SchemaContext {
  readonly valibotSchema: { readonly type: string };
  readonly jsonSchema: Record<string, unknown>;
  readonly errors: readonly string[] | undefined;
}

/** Types that hide no mark when the converter complains. It still converts the parts of a record. */
const HARMLESS_TYPES: readonly string[] = [
  ...["bigint", "blob", "date", "enum", "file", "instance", "literal", "nan", "never"],
  ...["picklist", "record", "symbol", "undefined", "void"],
];

/** Exports the input, and tags its opaque types. */
export function exportValibot(converter: Converter): JsonSchema {
  const overrideSchema = (at: SchemaContext): JsonSchema => {
    const { jsonSchema, valibotSchema } = at;
    const fallback = jsonSchema["default"];
    if (fallback instanceof Date || typeof fallback === "bigint") delete jsonSchema["default"];
    return isOpaque(at) ? { ...jsonSchema, [OPAQUE]: String(valibotSchema.type) } : jsonSchema;
  };
  const libraryOptions = { overrideAction, overrideSchema };
  return converter.input({ target: TARGET, libraryOptions }) as JsonSchema;
}

/** Adds to the input the marks of the later steps of its pipes. */
export function withLaterMarks(converter: Converter, input: JsonSchema): JsonSchema {
  // All schemas of a pipe are written into one object. The converter never writes `then`, so the next schema
  // cannot overwrite what is kept there.
  const overrideSchema = (at: SchemaContext): JsonSchema => ({
    then: at.jsonSchema,
    ...(isOpaque(at) && holdsMark(at.valibotSchema) && { [MARK]: true }),
  });
  const output = converter.output({
    target: TARGET,
    libraryOptions: { typeMode: "ignore", errorMode: "ignore", overrideAction, overrideSchema },
  }) as JsonSchema;
  return carried(() => input, output).reduce(withMarkInPlace, input);
}

/** Returns true when there is a mark anywhere in a schema of valibot, except behind `v.lazy`. */
export function holdsMark(schema: object): boolean {
  const parts = new Set<unknown>([schema]);
  for (const part of parts) {
    if (typeof part !== "object" || part === null) continue;
    if (markOf(part as JsonSchema) !== null) return true;
    for (const inner of Object.values(part)) parts.add(inner);
  }
  return false;
}

function isOpaque({ valibotSchema, errors }: SchemaContext): boolean {
  return errors !== undefined && !HARMLESS_TYPES.includes(valibotSchema.type);
}

/** The converter accepts any action for which this returns a schema. */
function overrideAction({ valibotAction, jsonSchema }: ActionContext): JsonSchema {
  const { metadata, requirement } = valibotAction;
  // Before 1.8, the converter leaves out the metadata that it does not know.
  if (metadata?.[MARK] !== undefined) jsonSchema[MARK] = metadata[MARK];
  // Without its flags, the pattern would refuse valid data.
  const hasFlags = requirement instanceof RegExp && requirement.flags.replace("u", "") !== "";
  if (hasFlags && jsonSchema["pattern"] === requirement.source) delete jsonSchema["pattern"];
  return jsonSchema;
}

/** Writes a result of `carried` on the field itself where it can, because other SDKs do not follow `allOf`. */
function withMarkInPlace(schema: JsonSchema, mark: JsonSchema): JsonSchema {
  if (MARK in mark) return { ...schema, ...mark };
  const { items, properties } = schema;
  if (isObject(mark["items"]) && isObject(items)) {
    return { ...schema, items: withMarkInPlace(items, mark["items"]) };
  }
  const [below] = Object.entries<JsonSchema>(Object(mark["properties"]));
  if (below === undefined || !isObject(properties)) return withMarks(schema, [mark]);
  const [name, inner] = below;
  const field = withMarkInPlace(Object(properties[name]), inner);
  return { ...schema, properties: { ...properties, [name]: field } };
}

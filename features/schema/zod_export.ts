/**
 * Exports a zod schema as JSON Schema, including the encryption marks (`x-gdpr-sensitive`) on the
 * output side of its pipes, which zod's own export of the input omits.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { JsonSchema } from "./json_schema.ts";
import { hasMarks, MARK, markOf } from "./marks.ts";
import { OPAQUE_TAG } from "./opaque_types.ts";
import { type Converter, marksToCarry, TARGET_DRAFT, withMarks } from "./piped_marks.ts";

interface ZodSchema {
  readonly _zod?: {
    readonly version?: { readonly major: number; readonly minor: number };
    readonly def: {
      readonly type: string;
      /** For a pipe, the schemas of its two sides. */
      readonly in: ZodSchema;
      readonly out: ZodSchema;
      readonly keyType?: ZodSchema;
      readonly valueType?: ZodSchema;
      readonly discriminator?: string;
      readonly defaultValue?: unknown;
      readonly checks?: readonly {
        readonly _zod?: { readonly def?: { readonly check?: string } };
      }[];
    };
  };
  /** Returns the schema's metadata. A `zod/mini` schema does not have this method. */
  meta?(): JsonSchema | undefined;
  clone(def: unknown): ZodSchema;
  readonly "~standard": { readonly jsonSchema: Converter };
}

/** Types whose contents are missing from the export, so that a mark inside them would be lost. */
const OPAQUE_TYPES: readonly string[] = ["custom", "map", "set", "function"];

/** The members of a container's `def` that hold a schema, or a list of schemas. */
const INNER_SCHEMA_KEYS: readonly string[] = [
  "innerType",
  "element",
  "valueType",
  "options",
  "items",
  "rest",
  "left",
  "right",
  "in",
  "out",
];

/** Returns true for zod 4.2, which drops a mark without a trace if a check (`.max()`) follows. */
export function isZodThatDropsMarks(schema: object): boolean {
  const version = (schema as ZodSchema)._zod?.version;
  return version?.major === 4 && version.minor === 2;
}

/**
 * Exports the schema's input. zod calls `override` for every nested schema, so a mark in the middle
 * of a chain of pipes is found too.
 *
 * @param mode `"strict"` throws for anything that JSON Schema cannot express. `"lenient"` omits it,
 *   and tags opaque types for `checkOpaqueTypes`.
 * @param ancestors In a recursive call, the schemas whose parts are being searched for marks.
 */
export function exportZod(
  converter: Converter,
  mode: "strict" | "lenient",
  ancestors: readonly ZodSchema[] = [],
): JsonSchema {
  const adjustSubschema = (
    context: { zodSchema: ZodSchema; jsonSchema: Record<string, unknown>; path: unknown[] },
  ): void => {
    const { zodSchema, jsonSchema } = context;
    const def = zodSchema._zod?.def;
    if (def === undefined || ancestors.includes(zodSchema)) return;
    const exportNested = (schema: ZodSchema): JsonSchema =>
      exportZod(converterOf(schema), mode, [...ancestors, zodSchema]);
    // Skip `z.preprocess` (a pipe that starts with a transform): zod already exports its output.
    if (def.type === "pipe" && def.in._zod?.def.type !== "transform") {
      const isRoot = ancestors.length === 0 && context.path.length === 0;
      const marks = marksToCarry(() => exportNested(def.in), exportNested(def.out), isRoot);
      Object.assign(jsonSchema, withMarks(jsonSchema, marks));
    }
    if (mode === "strict") return;
    // A default such as `new Date()` would make every export differ from the last.
    if (def.defaultValue instanceof Date) delete jsonSchema["default"];
    if (!OPAQUE_TYPES.includes(def.type)) return;
    // A recursive call only collects marks. Instead of tagging a map or set, it marks the whole
    // collection if the keys or values have a mark.
    if (ancestors.length === 0) jsonSchema[OPAQUE_TAG] = def.type;
    else if ([def.keyType, def.valueType].some((inner) => inner && hasMarks(exportNested(inner)))) {
      jsonSchema[MARK] ||= true;
    }
  };
  // A pipe's output need not be JSON, so recursive calls export what JSON Schema cannot express as
  // "any". The option cannot be a function, because zod 4.2 and 4.3 treat a function as "any".
  const unrepresentable = mode === "strict" && ancestors.length === 0 ? "throw" : "any";
  const libraryOptions = { override: adjustSubschema, unrepresentable };
  return converter.input({ target: TARGET_DRAFT, libraryOptions }) as JsonSchema;
}

/**
 * Returns the path of a nested object, or container of objects, that is marked with `.meta()`, if
 * there is one. `.extend()`, `z.deepPartial` and others drop such a mark without a trace.
 */
export function findObjectMarkedByMeta(converter: Converter): string | undefined {
  let foundPath: string | undefined;
  const override = ({ zodSchema, path }: { zodSchema: ZodSchema; path: unknown[] }): void => {
    if (path.length === 0 || !isObjectMarkedByMeta(zodSchema)) return;
    foundPath ??= path.filter((_, index) => path[index - 1] === "properties").join(".");
  };
  const options = { target: TARGET_DRAFT, libraryOptions: { override, unrepresentable: "any" } };
  converter.input(options);
  orUndefined(() => converter.output(options));
  return foundPath;
}

function isObjectMarkedByMeta(schema: ZodSchema): boolean {
  const def = schema._zod?.def;
  if (def === undefined || markOf(schema.meta?.() ?? {}) === null) return false;
  // `z.deepPartial` drops a discriminated union's checks too, so a refusal could offer no fix.
  if (def.discriminator !== undefined || !mayHoldObject(schema)) return false;
  if (!def.checks?.some((check) => check._zod?.def?.check === "meta")) return true;
  // A check hides its metadata. A copy made from `def` gets the metadata of the checks alone.
  return markOf(schema.clone(def).meta?.() ?? {}) === null;
}

/** Any lazy schema, such as `z.json()`, counts, because `z.deepPartial` always copies it. */
function mayHoldObject(schema: ZodSchema | undefined): boolean {
  const def = schema?._zod?.def;
  if (def === undefined) return false;
  if (def.type === "object" || def.type === "lazy") return true;
  return INNER_SCHEMA_KEYS.flatMap((key) => Reflect.get(def, key)).some(mayHoldObject);
}

/** A nested `zod/mini` schema has no converter of its own, so the fallback exports it as `{}`. */
function converterOf(schema: ZodSchema): Converter {
  return schema["~standard"].jsonSchema ?? { input: () => ({}) };
}

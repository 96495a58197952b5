/**
 * Exports a schema of zod.
 *
 * @module
 */

import type { JsonSchema } from "./json_schema.ts";
import { hasMarks, MARK } from "./marks.ts";
import { OPAQUE } from "./opaque_types.ts";
import { carried, type Converter, TARGET, withMarks } from "./piped_marks.ts";

/** The part of a zod schema that is used. */
interface ZodSchema {
  readonly _zod?: {
    readonly version?: { readonly major: number; readonly minor: number };
    readonly def: {
      readonly type: string;
      readonly in: ZodSchema;
      readonly out: ZodSchema;
      readonly keyType?: ZodSchema;
      readonly valueType?: ZodSchema;
      readonly defaultValue?: unknown;
    };
  };
  readonly "~standard": { readonly jsonSchema: Converter };
}

const OPAQUE_TYPES: readonly string[] = ["custom", "map", "set", "function"];

/** Returns true for a schema of zod 4.2, which forgets a mark that a check follows, and leaves no trace of it. */
export function forgetsMarks(schema: object): boolean {
  const version = (schema as ZodSchema)._zod?.version;
  return version?.major === 4 && version.minor === 2;
}

/**
 * Exports the input. zod shows each of its schemas to `override`, so a mark in the middle of several pipes is
 * found too.
 *
 * @param mode "strict" throws for what JSON Schema cannot express. "lenient" leaves it out, and tags opaque types.
 * @param within The schemas whose parts are being searched for marks.
 */
export function exportZod(
  converter: Converter,
  mode: "strict" | "lenient",
  within: readonly ZodSchema[] = [],
): JsonSchema {
  const override = (
    at: { zodSchema: ZodSchema; jsonSchema: Record<string, unknown>; path: unknown[] },
  ): void => {
    const { zodSchema, jsonSchema } = at;
    const def = zodSchema._zod?.def;
    if (def === undefined || within.includes(zodSchema)) return;
    const part = (schema: ZodSchema): JsonSchema =>
      exportZod(converterOf(schema), mode, [...within, zodSchema]);
    // Of `z.preprocess`, zod exports the end.
    if (def.type === "pipe" && def.in._zod?.def.type !== "transform") {
      const isRoot = within.length === 0 && at.path.length === 0;
      const marks = carried(() => part(def.in), part(def.out), isRoot);
      Object.assign(jsonSchema, withMarks(jsonSchema, marks));
    }
    if (mode === "strict") return;
    // A default of the current time would make each export differ from the last.
    if (def.defaultValue instanceof Date) delete jsonSchema["default"];
    if (!OPAQUE_TYPES.includes(def.type)) return;
    if (within.length === 0) jsonSchema[OPAQUE] = def.type;
    else if ([def.keyType, def.valueType].some((inner) => inner && hasMarks(part(inner)))) {
      jsonSchema[MARK] ||= true;
    }
  };
  // The end of a pipe need not be JSON. zod 4.2 and 4.3 take a function in this option for "any".
  const unrepresentable = mode === "strict" && within.length === 0 ? "throw" : "any";
  const libraryOptions = { override, unrepresentable };
  return converter.input({ target: TARGET, libraryOptions }) as JsonSchema;
}

/** A schema of `zod/mini` has no converter of its own. */
function converterOf(schema: ZodSchema): Converter {
  return schema["~standard"].jsonSchema ?? { input: () => ({}) };
}

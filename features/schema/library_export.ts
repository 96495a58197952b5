/**
 * Converts the schema of a validation library (zod, valibot, arktype) to JSON Schema, preserving
 * its _marks_: the `x-gdpr-sensitive` keywords that select the fields to encrypt.
 *
 * zod and valibot schemas are exported in two ways:
 *
 * - The _strict_ export throws for anything that JSON Schema cannot express, such as a date.
 * - The _lenient_ export omits such parts, and can find more marks.
 *
 * If the strict export fails, the lenient export is used. If it succeeds, it decides what is
 * encrypted, because running workers know only its marks and would mistake the ciphertext of any
 * other field for the value. A mark that only the lenient export finds is then reported as a _loss_.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { StandardSchema } from "../../runtime/api/message.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { hasMarks, MARK, MarkGraph, markOf } from "./marks.ts";
import { checkOpaqueTypes } from "./opaque_types.ts";
import { type Converter, marksToCarry, TARGET_DRAFT, withMarks } from "./piped_marks.ts";
import { exportValibot, withPipeMarks } from "./valibot_export.ts";
import { exportZod, findObjectMarkedByMeta, isZodThatDropsMarks } from "./zod_export.ts";

export interface LibraryExport {
  /** The library's export of the schema's input, plus the marks found on its output. */
  readonly exported: unknown;
  /** The lenient export, if it marks no further fields. Other SDKs may find more of its marks. */
  readonly equivalent?: JsonSchema | undefined;
  /** Describes the marks that get lost, and how to fix them. */
  readonly loss?: string | undefined;
}

const MISSING_CONVERTER_ADVICE: ReadonlyMap<string, string> = new Map([
  ["zod", "; use zod 4.3 or later, and import from 'zod', not 'zod/v3' or 'zod/mini'"],
  [
    "valibot",
    "; wrap the schema in toStandardJsonSchema() of @valibot/to-json-schema 1.8 or later",
  ],
]);

const OLD_ZOD_LOSS: string =
  "a sensitive field may stay unencrypted, because zod 4.2 drops an encryption mark " +
  "that is followed by a check, such as .max(). Update to zod 4.3 or later";

/**
 * Exports the JSON Schema of a Standard Schema's input.
 *
 * @throws {Error} if the schema has no JSON Schema converter, or has a type that could hide a mark.
 *   Errors from the library are passed on.
 */
export function exportWithMarks(schema: StandardSchema): LibraryExport {
  const { vendor = "its library" } = schema["~standard"];
  const converter = converterOf(schema);
  if (converter === undefined) {
    const advice = MISSING_CONVERTER_ADVICE.get(vendor) ?? "";
    throw new Error(`${vendor} does not provide a Standard JSON Schema converter${advice}`);
  }
  if (!hasLenientExport(vendor)) return { exported: exportStrictly(converter, vendor) };
  const strictSchema = orUndefined(() => exportStrictly(converter, vendor));
  if (!isObject(strictSchema)) {
    const exported = exportLeniently(converter, vendor, checkOpaqueTypes);
    return { exported, loss: describeZodLoss(schema, exported) };
  }
  const lenientSchema = orUndefined(() => exportLeniently(converter, vendor, checkOpaqueTypes));
  const lostPaths = markedPaths(lenientSchema ?? {}, markedPaths(strictSchema));
  const loss = describeZodLoss(schema, strictSchema) ??
    (lostPaths.size === 0 ? undefined : describeLostMarks(lostPaths, vendor));
  return { exported: strictSchema, equivalent: lenientSchema, loss };
}

/**
 * Exports a schema in order to search it for marks and fields. It refuses nothing, and returns
 * `undefined` if the schema has no export.
 */
export function exportForSearch(schema: StandardSchema): JsonSchema | undefined {
  const { vendor } = schema["~standard"];
  const converter = converterOf(schema);
  if (converter === undefined) return undefined;
  // Skip `checkOpaqueTypes`, because a rejected type would hide the marks that were found.
  const lenientSchema = hasLenientExport(vendor)
    ? orUndefined(() => exportLeniently(converter, vendor, (input) => input))
    : undefined;
  const exported = lenientSchema ?? orUndefined(() => exportStrictly(converter, vendor));
  return isObject(exported) ? exported : undefined;
}

/** Describes how zod itself may drop a mark of this schema, before any export can see it. */
function describeZodLoss(schema: StandardSchema, exported: JsonSchema): string | undefined {
  if (schema["~standard"].vendor !== "zod") return undefined;
  if (isZodThatDropsMarks(schema)) return OLD_ZOD_LOSS;
  const path = hasMarks(exported) ? findObjectMarkedByMeta(converterOf(schema)!) : undefined;
  if (path === undefined) return undefined;
  return `${path === "" ? "a schema" : `the schema at '${path}'`} is marked with .meta(), which ` +
    ".extend() and z.deepPartial() can drop from an object or a container of objects, so its " +
    "variants would stay unencrypted. " +
    `Write .check(z.meta({ "${MARK}": true })) instead, which encrypts in the same way`;
}

function converterOf(schema: StandardSchema): Converter | undefined {
  const { jsonSchema } = schema["~standard"] as { readonly jsonSchema?: Converter };
  return typeof jsonSchema?.input === "function" ? jsonSchema : undefined;
}

function hasLenientExport(vendor: string): vendor is "zod" | "valibot" {
  return vendor === "zod" || vendor === "valibot";
}

/** Exports the input and adds the output's marks. Also used for libraries with no lenient mode. */
function exportStrictly(converter: Converter, vendor: string): unknown {
  if (vendor === "zod") return exportZod(converter, "strict");
  const input = converter.input({ target: TARGET_DRAFT });
  // Without `errorMode`, valibot rejects the whole output if one pipe ends in a transform.
  const outputOptions = {
    target: TARGET_DRAFT,
    ...(vendor === "valibot" && { libraryOptions: { errorMode: "ignore" } }),
  };
  const output = orUndefined(() => converter.output(outputOptions));
  return isObject(input) && isObject(output)
    ? withMarks(input, marksToCarry(() => input, output))
    : input;
}

function exportLeniently(
  converter: Converter,
  vendor: "zod" | "valibot",
  checkInput: (input: JsonSchema) => JsonSchema,
): JsonSchema {
  if (vendor === "zod") return checkInput(exportZod(converter, "lenient"));
  return withPipeMarks(converter, checkInput(exportValibot(converter)));
}

/** Lists the paths of the outermost marked fields, except at or below a path in `excluded`. */
function markedPaths(schema: JsonSchema, excluded: ReadonlySet<string> = new Set()): Set<string> {
  const graph = new MarkGraph(schema);
  const paths = new Set<string>();
  graph.list((subschema, path) => {
    if (excluded.has(path)) return false;
    if (markOf(subschema) !== null) paths.add(path);
    return !paths.has(path) && graph.leadsToMark(subschema);
  });
  return paths;
}

function describeLostMarks(paths: ReadonlySet<string>, vendor: "zod" | "valibot"): string {
  const fields = [...paths].map((path) => path === "" ? "a transformed field" : `'${path}'`);
  const upgradeAdvice = vendor === "valibot" ? "Use @valibot/to-json-schema 1.8 or later. " : "";
  return `the encryption mark on ${fields.join(", ")} has no effect, ` +
    `because ${vendor}'s JSON Schema converter drops the mark. ` +
    `${upgradeAdvice}If the field uses a pipe, put the mark on the pipe's first schema, ` +
    "before any transform";
}

/**
 * Exports the schema of a library with its marks.
 *
 * The strict export throws for what JSON Schema cannot express. The lenient one leaves that out, and finds more
 * marks. Where the strict export works, it decides what is encrypted: workers of 0.10 know only its marks, and
 * would take any other ciphertext for the value. The further marks then cause a warning.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import type { StandardSchema } from "../../runtime/api/message.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { hasMarks, MarkGraph, markOf } from "./marks.ts";
import { checkOpaqueTypes } from "./opaque_types.ts";
import { carried, type Converter, TARGET, withMarks } from "./piped_marks.ts";
import { exportValibot, holdsMark, withLaterMarks } from "./valibot_export.ts";
import { exportZod, forgetsMarks } from "./zod_export.ts";

/** The result of an export. */
export interface LibraryExport {
  /** What the library exported, with the marks of what the schema returns. */
  readonly exported: unknown;
  /** The lenient export, when it marks the same fields. Other SDKs may find more of them there. */
  readonly equivalent?: JsonSchema | undefined;
  /** The marks that encrypt nothing, and the cure. */
  readonly loss?: string | undefined;
}

const CURES_WITHOUT_CONVERTER: ReadonlyMap<string, string> = new Map([
  ["zod", "; use zod 4.3 or later, with the entry point 'zod', not 'zod/v3' or 'zod/mini'"],
  [
    "valibot",
    "; wrap the schema in toStandardJsonSchema() of @valibot/to-json-schema 1.8 or later",
  ],
]);

const OLD_ZOD_LOSS: string = "a marked field may stay unencrypted, because zod 4.2 drops a mark " +
  "that is followed by a check, such as .max(). Update to zod 4.3 or later";

/**
 * Exports the JSON Schema of what a Standard Schema takes.
 *
 * @throws {Error} when it has no converter or could hide a mark, and what the library throws.
 */
export function exportWithMarks(schema: StandardSchema): LibraryExport {
  const { vendor = "its library" } = schema["~standard"];
  const converter = converterOf(schema);
  if (converter === undefined) {
    const cure = CURES_WITHOUT_CONVERTER.get(vendor) ?? "";
    throw new Error(`${vendor} offers no Standard JSON Schema${cure}`);
  }
  if (!hasLenientExport(vendor)) return { exported: strictExport(converter, vendor) };
  const loss = forgetsMarks(schema) ? OLD_ZOD_LOSS : undefined;
  const exported = orUndefined(() => strictExport(converter, vendor));
  if (!isObject(exported)) {
    return { exported: lenientExport(converter, vendor, checkOpaqueTypes), loss };
  }
  const lenient = orUndefined(() => lenientExport(converter, vendor, checkOpaqueTypes));
  const lost = markedPaths(lenient ?? {}, markedPaths(exported));
  return lost.size === 0
    ? { exported, equivalent: lenient, loss }
    : { exported, loss: loss ?? lossOf(lost, vendor) };
}

/** Returns true when a schema is known to have a mark, even if its export is refused. It never throws. */
export function isMarked(schema: StandardSchema): boolean {
  return orUndefined(() => {
    const { vendor } = schema["~standard"];
    const converter = converterOf(schema);
    if (converter === undefined) return vendor === "valibot" && holdsMark(schema);
    const exported = hasLenientExport(vendor)
      ? lenientExport(converter, vendor, (input) => input)
      : strictExport(converter, vendor);
    return isObject(exported) && hasMarks(exported);
  }) ?? false;
}

function converterOf(schema: StandardSchema): Converter | undefined {
  const { jsonSchema } = schema["~standard"] as { readonly jsonSchema?: Converter };
  return typeof jsonSchema?.input === "function" ? jsonSchema : undefined;
}

function hasLenientExport(vendor: string): vendor is "zod" | "valibot" {
  return vendor === "zod" || vendor === "valibot";
}

function strictExport(converter: Converter, vendor: string): unknown {
  if (vendor === "zod") return exportZod(converter, "strict");
  const input = converter.input({ target: TARGET });
  // One transform without an end would make valibot refuse the whole output.
  const options = {
    target: TARGET,
    ...(vendor === "valibot" && { libraryOptions: { errorMode: "ignore" } }),
  };
  const output = orUndefined(() => converter.output(options));
  return isObject(input) && isObject(output)
    ? withMarks(input, carried(() => input, output))
    : input;
}

function lenientExport(
  converter: Converter,
  vendor: "zod" | "valibot",
  check: (input: JsonSchema) => JsonSchema,
): JsonSchema {
  if (vendor === "zod") return check(exportZod(converter, "lenient"));
  return withLaterMarks(converter, check(exportValibot(converter)));
}

/** Lists the outermost marked fields, except those at or below the paths of `known`. */
function markedPaths(schema: JsonSchema, known: ReadonlySet<string> = new Set()): Set<string> {
  const graph = new MarkGraph(schema);
  const paths = new Set<string>();
  graph.list((at, path) => {
    if (known.has(path)) return false;
    if (markOf(at) !== null) paths.add(path);
    return !paths.has(path) && graph.leadsToMark(at);
  });
  return paths;
}

function lossOf(paths: ReadonlySet<string>, vendor: "zod" | "valibot"): string {
  const fields = [...paths].map((path) => path === "" ? "a transformed field" : `'${path}'`);
  const update = vendor === "valibot" ? "Use @valibot/to-json-schema 1.8 or later. " : "";
  return `the mark of ${
    fields.join(", ")
  } encrypts nothing, because ${vendor}'s converter drops it. ` +
    `${update}In a pipe, mark the first schema, before any transform`;
}

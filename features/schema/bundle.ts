/**
 * Combines a schema file and the files that it references into one schema, so that encryption marks
 * (`x-gdpr-sensitive`) in the referenced files are found too.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import { References } from "./references.ts";
import { subschemasOf } from "./subschemas.ts";

/**
 * Embeds every file that a `$ref` points to under the root's `$defs`, and rewrites the `$ref` to
 * match. Modifies the schemas that `readSchema` returns.
 *
 * A `$ref` is left unchanged if its file does not exist or is in another format.
 *
 * @param findFile Resolves a `$ref`'s file path relative to the file that contains the `$ref`.
 *   Returns `undefined` if there is no such file.
 */
export function bundle(
  rootPath: string,
  findFile: (referringPath: string, address: string) => string | undefined,
  readSchema: (path: string) => JsonSchema,
): JsonSchema {
  const root = readSchema(rootPath);
  // The root is not embedded, so it has no name. Both loops also visit the entries that they add.
  const files = new Map([[rootPath, { schema: root, name: "" }]]);
  for (const [path, { schema }] of files) {
    const references = new References(schema);
    const subschemas = new Set([schema]);
    for (const subschema of subschemas) {
      for (const inner of subschemasOf(subschema)) subschemas.add(inner.schema);
      const reference = subschema["$ref"];
      if (typeof reference !== "string" || references.resolve(subschema, reference)) continue;
      // Match `path` or `path#/pointer`. The path may not contain a colon, which excludes URLs.
      const [, address, pointer = ""] = /^([^#:]+)(?:#(\/.*)?)?$/s.exec(reference) ?? [];
      const targetPath = address &&
        findFile(path, orUndefined(() => decodeURIComponent(address)) ?? address);
      if (!targetPath) continue;
      if (!files.has(targetPath)) {
        // Other tools also follow references into YAML, so only a bad `.json` file is an error.
        const targetSchema = /\.json$/i.test(targetPath)
          ? readSchema(targetPath)
          : orUndefined(() => readSchema(targetPath));
        if (targetSchema === undefined) continue;
        files.set(targetPath, { schema: targetSchema, name: `file${files.size}` });
      }
      const targetFile = files.get(targetPath)!;
      // An `$id` keeps the file's own pointers (`#/…`) relative to that file. The root is `file0`.
      const { $id: id } = Object.assign(targetFile.schema, {
        $id: targetFile.schema["$id"] ?? (targetFile.name || "file0"),
      });
      Object.assign(subschema, { $ref: `${String(id).replace(/#$/, "")}#${pointer}` });
    }
  }
  if (files.size === 1) return root;
  const embeddedDefs = [...files.values()].slice(1).map(({ name, schema }) => [`$${name}`, schema]);
  const rootDefs = isObject(root["$defs"]) ? root["$defs"] : {};
  return { ...root, $defs: { ...rootDefs, ...Object.fromEntries(embeddedDefs) } };
}

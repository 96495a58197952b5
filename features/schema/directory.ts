/**
 * Loads schemas from a _registry_ on disk: a `registry.json` that lists one schema file per URN.
 * Requires a platform with a file system (Deno, Bun or Node).
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf, orUndefined } from "../../core/thrown.ts";
import { readJsonFile, readTextFile } from "../../internal/util/text_file.ts";
import { slipOf } from "../../internal/util/typed_text.ts";
import { bundle } from "./bundle.ts";
import { isObject, type JsonSchema } from "./json_schema.ts";
import {
  describeUrnTypo,
  hasLostKey,
  parseSchema,
  refuse,
  registerUrns,
  type SchemaProvider,
} from "./provider.ts";

/** The subset of `node:fs` that this module uses. */
interface FileSystem {
  readFileSync(path: string): Uint8Array;
  existsSync(path: string): boolean;
}

interface PathModule {
  resolve(...parts: string[]): string;
  dirname(path: string): string;
}

/** A provider that can list its URNs. */
export interface RegistryProvider extends SchemaProvider {
  /** The URNs, in the order in which the registry lists them. */
  readonly urns: readonly string[];
  /** Returns a URN's schema, reading its file on first use. */
  schemaFor(urn: string): JsonSchema | undefined;
}

/**
 * Creates a provider from a registry file. Each schema is read on first use and then cached. Files
 * must be UTF-8. If a `$ref` is a relative path, that file is embedded in the schema.
 *
 * @param path Path of `registry.json`. Its field `schemas` is a list of `{ urn, schema }`, where
 *   `schema` is a path relative to the registry's folder.
 * @returns The provider. An unlisted URN has no schema. If a listed file is missing or does not
 *   contain a JSON object, looking up its URN throws.
 * @throws {BabelQueueError} `invalid_option` if the file is missing or is not a registry, or if an
 *   entry has no URN or path, has whitespace in its URN, or lists a second file for a URN;
 *   `unsupported` on a platform without a file system.
 */
// Unlike other SDKs, this one rejects incomplete and conflicting entries. Contract: C289.
export function directoryProvider(path: string): RegistryProvider {
  const label = `the registry '${path}'`;
  const fs = loadBuiltin<FileSystem>("node:fs", label);
  const { dirname, resolve } = loadBuiltin<PathModule>("node:path", label);
  const filesByUrn = readRegistry(fs, path);
  const folder = resolve(dirname(path));
  const cache = new Map<string, JsonSchema>();
  const urns = [...filesByUrn.keys()];
  return registerUrns({
    urns,
    schemaFor(urn: string) {
      const cachedSchema = cache.get(urn);
      const file = filesByUrn.get(urn);
      if (cachedSchema !== undefined || file === undefined) return cachedSchema;
      const schema = readBundledSchema(
        resolve(folder, file),
        (filePath) => `'${urn}' in '${filePath}'`,
      );
      cache.set(urn, schema);
      return schema;
    },
  }, urns);
}

/**
 * Reads one schema file, together with the files that its `$ref`s point to by relative path.
 *
 * @param path Path of the file, which must be UTF-8.
 * @returns The schema, with the referenced files embedded under its `$defs`.
 * @throws {BabelQueueError} `invalid_option` if a file is missing or does not contain a JSON
 *   object; `unsupported` on a platform without a file system.
 * @internal Exported for the packages of this library.
 */
export function schemaFile(path: string): JsonSchema {
  return readBundledSchema(
    loadBuiltin<PathModule>("node:path", `the schema file '${path}'`).resolve(path),
    (filePath) => `'${filePath}'`,
  );
}

function readBundledSchema(path: string, describeFile: (path: string) => string): JsonSchema {
  const label = `the schema file '${path}'`;
  const fs = loadBuiltin<FileSystem>("node:fs", label);
  const { dirname, resolve } = loadBuiltin<PathModule>("node:path", label);
  const findFile = (referringPath: string, address: string): string | undefined => {
    const candidate = resolve(dirname(referringPath), address);
    // Deno throws for a path that the program may not read.
    return orUndefined(() => fs.existsSync(candidate)) ? candidate : undefined;
  };
  return bundle(
    path,
    findFile,
    (filePath) =>
      parseSchema(
        readText(fs, filePath, `the schema of ${describeFile(filePath)}`),
        describeFile(filePath),
      ),
  );
}

/** Reads and validates `registry.json`. Returns the relative path of each URN's schema file. */
function readRegistry(fs: FileSystem, path: string): ReadonlyMap<string, string> {
  const label = `the registry '${path}'`;
  const fail: (why: string) => never = (why) => refuse(label, why);
  const text = readText(fs, path, label);
  const registry = readJsonFile(text, fail);
  const entries = isObject(registry) ? registry["schemas"] : undefined;
  if (!Array.isArray(entries)) fail("its field 'schemas' is not an array");
  const filesByUrn = new Map<string, string>();
  for (const [index, entry] of entries.entries()) {
    const location = `schemas[${index}]`;
    const { urn, schema: schemaPath, ...otherFields } = isObject(entry) ? entry : {} as JsonSchema;
    if (typeof urn !== "string" || typeof schemaPath !== "string" || schemaPath === "") {
      const keys = Object.keys(otherFields).map((key) => `'${key}'`).join(", ");
      const hint = keys && `; found other keys: ${keys}`;
      fail(`${location} must have the string fields 'urn' and 'schema'${hint}`);
    }
    // `slipOf` describes a stray character, such as a trailing space or a line break.
    const typo = describeUrnTypo(urn) ?? (slipOf(schemaPath) && `the path ${slipOf(schemaPath)}`);
    if (typo !== undefined) fail(`in ${location}, ${typo}`);
    // Normalize the path, so that a registry written on Windows works everywhere.
    const file = schemaPath.replaceAll("\\", "/").replace(/^\.\//, "");
    const firstFile = filesByUrn.get(urn) ?? file;
    if (firstFile !== file) {
      fail(
        `${location} maps '${urn}' to '${file}', but an earlier entry maps it to '${firstFile}'`,
      );
    }
    filesByUrn.set(urn, file);
  }
  if (hasLostKey("urn", text, registry)) {
    fail("a JSON object has a duplicate key, so a schema entry would be lost");
  }
  return filesByUrn;
}

function readText(fs: FileSystem, path: string, label: string): string {
  let bytes: Uint8Array;
  try {
    bytes = fs.readFileSync(path);
  } catch (cause) {
    throw new BabelQueueError("invalid_option", `Cannot read ${label}: ${messageOf(cause)}`, {
      cause,
    });
  }
  return readTextFile(bytes, (why) => refuse(label, why));
}

/** Loads a Node module without an `import`, which would break platforms that do not have it. */
function loadBuiltin<T>(specifier: string, label: string): T {
  const { process } = globalThis as {
    process?: { getBuiltinModule?(name: string): T | undefined };
  };
  const builtin = process?.getBuiltinModule?.(specifier);
  if (builtin !== undefined) return builtin;
  throw new BabelQueueError(
    "unsupported",
    `Cannot read ${label}: this platform has no file system; ` +
      "use mapProvider instead",
  );
}

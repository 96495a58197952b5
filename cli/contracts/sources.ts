/**
 * Loads the schemas that a contract command works on: from a schema file, from a _registry_ (a
 * `registry.json` that lists a schema file for each URN), or from the config.
 *
 * @module
 */

import {
  definitionProvider,
  directoryProvider,
  type JsonSchema,
  schemaFile,
  type SchemaProvider,
} from "@bq/core/schema";
import { statSync } from "node:fs";
import { join, resolve } from "node:path";
import { UsageError } from "../terminal/exit.ts";
import { readErrorThrower, readJson } from "../files/files.ts";
import type { Io } from "../terminal/io.ts";
import type { Session } from "../setup/session.ts";
import { isSchema } from "./schema_tree.ts";

/** Schemas by URN, in sorted order. A standalone schema file has no URN, so its key is `""`. */
export type Schemas = ReadonlyMap<string, JsonSchema>;

/** Reads a schema file, a registry, or a folder with a `registry.json`. `-` is standard input. */
export async function schemasAt(io: Io, source: string): Promise<Schemas> {
  const isFolder = statSync(resolve(io.cwd, source), { throwIfNoEntry: false })?.isDirectory();
  const path = isFolder ? join(source, "registry.json") : source;
  const value = await readJson(io, path);
  if (!isSchema(value)) return readErrorThrower(path)("it is not a JSON object");
  if (!("schemas" in value)) {
    // Only a registry has the field `schemas`, so this is a standalone schema.
    // `schemaFile` reads the path again, and embeds the files that the schema refers to. Standard
    // input and pipes can be read only once, and have no neighbouring files.
    const isFile = path !== "-" && statSync(resolve(io.cwd, path)).isFile();
    return new Map([["", isFile ? schemaFile(resolve(io.cwd, path)) : value]]);
  }
  if (path === "-") {
    readErrorThrower(path)(
      "it contains a registry, which refers to other files relative to its own location. Pass " +
        "the registry's path instead",
    );
  }
  return await collectSchemas([directoryProvider(resolve(io.cwd, path))]);
}

/** Reads the registry at `path`. Without a path, uses the config's `definitions` and `schemas`. */
export async function messageSchemas(session: Session, path: string | undefined): Promise<Schemas> {
  if (path !== undefined) {
    const schemas = await schemasAt(session.io, path);
    return schemas.has("")
      ? readErrorThrower(path)("it is not a registry, because it has no 'schemas' field")
      : schemas;
  }
  const { definitions = [], schemas } = await session.config();
  if (schemas !== undefined && schemas.urns === undefined) {
    throw new UsageError(
      "Cannot list the config's 'schemas': the schema provider has no 'urns' list. " +
        "Pass a registry's path instead",
    );
  }
  // If both define a URN, `schemas` wins, because its annotations decide which fields to encrypt.
  const configured = await collectSchemas([definitionProvider(definitions), schemas ?? []].flat());
  if (configured.size > 0) return configured;
  throw new UsageError(
    "Cannot find any schemas: pass a registry's path, or set 'definitions' or 'schemas' in " +
      "bq.config.ts",
  );
}

/** If several providers have the same URN, the last one wins. */
async function collectSchemas(providers: readonly SchemaProvider[]): Promise<Schemas> {
  const byUrn = new Map<string, JsonSchema>();
  for (const provider of providers) {
    for (const urn of provider.urns ?? []) byUrn.set(urn, await provider.schemaFor(urn) ?? {});
  }
  return new Map([...byUrn].sort(([a], [b]) => a < b ? -1 : 1));
}

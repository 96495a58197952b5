/**
 * Finds the schemas that a command is about: in a file, a registry, or the config.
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
import { readJson, refusal } from "../files/files.ts";
import type { Io } from "../terminal/io.ts";
import type { Session } from "../setup/session.ts";
import { isSchema } from "./schema_tree.ts";

/** Schemas by URN, in the order of the URNs. A file with one schema has it under the empty URN. */
export type Schemas = ReadonlyMap<string, JsonSchema>;

/** Reads a schema, a `registry.json`, or a folder that has one. */
export async function schemasAt(io: Io, given: string): Promise<Schemas> {
  const isFolder = statSync(resolve(io.cwd, given), { throwIfNoEntry: false })?.isDirectory();
  const path = isFolder ? join(given, "registry.json") : given;
  const value = await readJson(io, path);
  if (!isSchema(value)) return refusal(path)("it is not a JSON object");
  if (!("schemas" in value)) {
    // Standard input and a pipe can be read only once, and have no files beside them.
    const isFile = path !== "-" && statSync(resolve(io.cwd, path)).isFile();
    return new Map([["", isFile ? schemaFile(resolve(io.cwd, path)) : value]]);
  }
  if (path === "-") refusal(path)("a registry refers to files beside it, so give its path");
  return await schemasOf([directoryProvider(resolve(io.cwd, path))]);
}

/** Reads the registry that is named, or else the config's definitions and schemas. */
export async function messageSchemas(session: Session, path: string | undefined): Promise<Schemas> {
  if (path !== undefined) {
    const schemas = await schemasAt(session.io, path);
    return schemas.has("")
      ? refusal(path)("it is not a registry: it has no field 'schemas'")
      : schemas;
  }
  const { definitions = [], schemas } = await session.config();
  if (schemas !== undefined && schemas.urns === undefined) {
    throw new UsageError(
      "Cannot list the config's 'schemas': the provider has no 'urns'; name a registry",
    );
  }
  // Where both have a URN, `schemas` counts: its marks say what is encrypted.
  const found = await schemasOf([definitionProvider(definitions), schemas ?? []].flat());
  if (found.size > 0) return found;
  throw new UsageError(
    "Cannot find a schema: name a registry, or give bq.config.ts 'definitions' or 'schemas'",
  );
}

async function schemasOf(providers: readonly SchemaProvider[]): Promise<Schemas> {
  const found = new Map<string, JsonSchema>();
  for (const provider of providers) {
    for (const urn of provider.urns ?? []) found.set(urn, await provider.schemaFor(urn) ?? {});
  }
  return new Map([...found].sort(([a], [b]) => a < b ? -1 : 1));
}

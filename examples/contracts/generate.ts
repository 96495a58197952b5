/**
 * Generates `contracts.ts` from `registry.json`. Run it with `deno task contracts`. With `--check`,
 * it writes nothing, and fails if `contracts.ts` is out of date.
 *
 * @module
 */

import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { contractsModule, directoryProvider } from "@bq/core/schema";

const localPath = (name: string): string => fileURLToPath(new URL(name, import.meta.url));

const registry = directoryProvider(localPath("registry.json"));
const schemas = Object.fromEntries(registry.urns.map((urn) => [urn, registry.schemaFor(urn)!]));
const source = contractsModule(schemas);

if (!process.argv.includes("--check")) writeFileSync(localPath("contracts.ts"), source);
else if (readFileSync(localPath("contracts.ts"), "utf8") !== source) {
  console.error("contracts.ts is not what the registry says: run 'deno task contracts'");
  process.exitCode = 1;
}
console.log(`${registry.urns.length} contracts`);

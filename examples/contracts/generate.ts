/**
 * Writes contracts.ts from registry.json: `deno task contracts`. With --check it only says whether it is up to date.
 *
 * @module
 */

import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { contractsModule, directoryProvider } from "@bq/core/schema";

const here = (name: string): string => fileURLToPath(new URL(name, import.meta.url));

const registry = directoryProvider(here("registry.json"));
const schemas = Object.fromEntries(registry.urns.map((urn) => [urn, registry.schemaFor(urn)!]));
const source = contractsModule(schemas);

if (!process.argv.includes("--check")) writeFileSync(here("contracts.ts"), source);
else if (readFileSync(here("contracts.ts"), "utf8") !== source) {
  console.error("contracts.ts is not what the registry says: run 'deno task contracts'");
  process.exitCode = 1;
}
console.log(`${registry.urns.length} contracts`);

/**
 * Loads a conformance _suite_: a folder with `manifest.json`, `CONFORMANCE_VERSION`, fixtures and
 * the schema of the results file.
 *
 * The manifest groups its test _cases_ into named _sections_, and a section may group them further
 * into _blocks_. The manifest's `sections` member declares each section's _scope_, which is `core`
 * or a _binding_: the part of the contract for one broker or integration, such as `kafka`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { text } from "../../fixtures/bytes.ts";
import { isRecord, type JsonRecord, member } from "./json.ts";

/** One case, with the enclosing object whose shared values it may use. */
export interface SuiteCase {
  /** Id in the results file. */
  readonly id: string;
  /** The name of the case's block, or `cases` if the case is in the section's own list. */
  readonly block: string;
  /** The case itself. */
  readonly value: JsonRecord;
  /** The section or block that contains the case. */
  readonly parent: JsonRecord;
}

/** One section of a manifest. */
export interface SuiteSection {
  /** Name in the manifest. */
  readonly name: string;
  /** `core` or a binding, or undefined if the manifest declares no scope. */
  readonly scope: string | undefined;
  /** The cases, or undefined if the manifest declares the section but does not contain it. */
  readonly cases: readonly SuiteCase[] | undefined;
}

/** A suite, ready to run. */
export interface Suite {
  /** The suite's folder, for use in messages. */
  readonly folder: string;
  /** Version of the suite. */
  readonly version: string;
  /** The sections, in the manifest's order. */
  readonly sections: readonly SuiteSection[];
  /** Schema of the results file. */
  readonly resultsSchema: JsonRecord;
  /** Reads a file that a case names, relative to the suite's folder. */
  read(path: string): Uint8Array;
}

/**
 * Loads the suite in a folder.
 *
 * @throws {Error} if the folder has no `manifest.json`.
 */
export function loadSuite(folder: string): Suite {
  if (!existsSync(resolve(folder, "manifest.json"))) {
    throw new Error(`Cannot read a conformance suite in '${folder}': it has no manifest.json`);
  }
  const read = (path: string): Uint8Array => new Uint8Array(readFileSync(resolve(folder, path)));
  const readJson = (path: string): JsonRecord => {
    const value: unknown = JSON.parse(text(read(path)));
    assert.ok(isRecord(value), `${path} is not a JSON object`);
    return value;
  };
  return {
    folder,
    version: text(read("CONFORMANCE_VERSION")).trim(),
    sections: sectionsOf(readJson("manifest.json")),
    resultsSchema: readJson("schema/results.schema.json"),
    read,
  };
}

/** The members of a manifest that are not sections. */
const METADATA_MEMBERS: ReadonlySet<string> = new Set([
  "schema_version",
  "conformance_version",
  "description",
  "sections",
  "exceptions",
]);

/** Returns every section that a manifest declares or contains. */
export function sectionsOf(manifest: JsonRecord): readonly SuiteSection[] {
  const declarations = member(manifest, "sections");
  assert.ok(isRecord(declarations), "the manifest has no 'sections'");
  const names = new Set([
    ...Object.keys(manifest).filter((name) => !METADATA_MEMBERS.has(name)),
    ...Object.keys(declarations),
  ]);
  return [...names].map((name) => {
    const declaration = member(declarations, name);
    const scope = isRecord(declaration) ? member(declaration, "scope") : undefined;
    return {
      name,
      scope: typeof scope === "string" ? scope : undefined,
      cases: Object.hasOwn(manifest, name) ? casesOf(name, manifest[name]) : undefined,
    };
  });
}

/** Returns a section's cases, with the ids that the results file requires. Contract: T3. */
export function casesOf(name: string, section: unknown): readonly SuiteCase[] {
  if (Array.isArray(section)) {
    return casesOfList(section, { cases: section }, "cases", `${name}#`, "");
  }
  assert.ok(isRecord(section), `section '${name}' is neither an object nor a list`);
  const cases: SuiteCase[] = [];
  const hasNoCaseList = !Array.isArray(section["cases"]);
  for (const [key, value] of Object.entries(section)) {
    if (key === "description" || key === "schema") continue;
    if (key === "cases" && Array.isArray(value)) {
      cases.push(...casesOfList(value, section, key, `${name}#`, ""));
    } else if (isRecord(value) && Array.isArray(value["cases"])) {
      cases.push(...casesOfList(value["cases"], value, key, `${key}/`, `${key}/`));
    } else if (isRecord(value)) {
      // A block without a `cases` list is itself one case.
      const caseName = hasNoCaseList ? nameOf(value) : undefined;
      cases.push({ id: caseName ?? key, block: key, value, parent: section });
    }
  }
  return cases;
}

function casesOfList(
  values: readonly unknown[],
  parent: JsonRecord,
  block: string,
  unnamedPrefix: string,
  namedPrefix: string,
): readonly SuiteCase[] {
  return values.map((value, index) => {
    assert.ok(isRecord(value), `case ${index} of '${block}' is not an object`);
    const name = nameOf(value);
    const id = name === undefined ? `${unnamedPrefix}${index}` : `${namedPrefix}${name}`;
    return { id, block, value, parent };
  });
}

function nameOf(value: JsonRecord): string | undefined {
  const name = member(value, "name");
  return typeof name === "string" ? name : undefined;
}

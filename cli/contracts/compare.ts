/**
 * Finds the changes of a schema that break a program which still has the old one. Contract: C298.
 *
 * @module
 */

import { isDeepStrictEqual } from "node:util";
import { sensitivePaths } from "@bq/core/gdpr";
import type { JsonSchema } from "@bq/core/schema";
import { isSchema, mapSchemas } from "./schema_tree.ts";

/** `producers`: the new schema refuses what they send. `consumers`: they refuse or miss what the new schema allows. */
export type Side = "producers" | "consumers";

/** A change that breaks a side. */
export interface BreakingChange {
  /** The member: `items[].sku`; empty for the payload itself. */
  readonly path: string;
  readonly change: string;
  readonly breaks: readonly Side[];
}

const PRODUCERS: readonly Side[] = ["producers"];
const CONSUMERS: readonly Side[] = ["consumers"];
const BOTH: readonly Side[] = ["producers", "consumers"];

const ANNOTATION =
  /^(x-.*|\$schema|\$id|\$comment|title|description|examples|default|deprecated|readOnly|writeOnly)$/;
const LOWER_BOUNDS = ["minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"];
const UPPER_BOUNDS = ["maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"];
/** The keywords that have a rule of their own. */
const KNOWN = ["type", "enum", "const", "required", "properties", "items", "additionalProperties"];

/** Lists the breaking changes, by path. A keyword whose meaning it does not compare counts as breaking when it changes. */
export function breakingChanges(before: JsonSchema, after: JsonSchema): BreakingChange[] {
  const [old, now] = [before, after].map(withoutAnnotations);
  return [...ofSchema(old, now, ""), ...ofMarks(before, after)]
    .sort((a, b) => a.path < b.path ? -1 : Number(a.path > b.path));
}

function withoutAnnotations(root: JsonSchema): unknown {
  return mapSchemas(
    root,
    (schema) =>
      Object.fromEntries(Object.entries(schema).filter(([keyword]) => !ANNOTATION.test(keyword))),
  );
}

function* ofSchema(before: unknown, after: unknown, path: string): Generator<BreakingChange> {
  const [old, now] = [asSchema(before), asSchema(after)];
  const types = lostAndGained(typesOf(old), typesOf(now));
  if (types.length > 0) {
    yield {
      path,
      change: `type changes from ${old["type"] ?? "any"} to ${now["type"] ?? "any"}`,
      breaks: types,
    };
    // The other keywords are about values of different types.
    if (types.length === 2) return;
  }
  yield* ofValues(valuesOf(old), valuesOf(now), path);
  for (const keyword of new Set([...Object.keys(old), ...Object.keys(now)])) {
    if (!KNOWN.includes(keyword)) yield* ofKeyword(keyword, old[keyword], now[keyword], path);
  }
  yield* ofMembers(old, now, path);
  if (Array.isArray(old["items"]) || Array.isArray(now["items"])) {
    yield* ofKeyword("items", old["items"], now["items"], path);
  } else if ("items" in old || "items" in now) {
    yield* ofSchema(old["items"], now["items"], `${path}[]`);
  }
}

/** `false` allows no value, and `true` or nothing every value. */
function asSchema(value: unknown): JsonSchema {
  return isSchema(value) ? value : value === false ? { enum: [] } : {};
}

/** The types that a schema allows; `number` stands for the numbers that are no integers. */
function typesOf(
  { type = ["object", "array", "string", "number", "boolean", "null"] }: JsonSchema,
): unknown[] {
  return [type].flat().flatMap((name) => name === "number" ? ["number", "integer"] : name);
}

function valuesOf(schema: JsonSchema): readonly unknown[] | undefined {
  return "const" in schema ? [schema["const"]] : [schema["enum"]].find(Array.isArray);
}

function missingIn(all: readonly unknown[], values: readonly unknown[]): unknown[] {
  return values.filter((value) => !all.some((other) => isDeepStrictEqual(value, other)));
}

function lostAndGained(old: readonly unknown[], now: readonly unknown[]): Side[] {
  return [
    ...(missingIn(now, old).length > 0 ? PRODUCERS : []),
    ...(missingIn(old, now).length > 0 ? CONSUMERS : []),
  ];
}

function* ofValues(
  old: readonly unknown[] | undefined,
  now: readonly unknown[] | undefined,
  path: string,
): Generator<BreakingChange> {
  if (old === undefined || now === undefined) {
    if (now) yield { path, change: `allows only ${JSON.stringify(now)} now`, breaks: PRODUCERS };
    if (old) {
      yield { path, change: `is no longer limited to ${JSON.stringify(old)}`, breaks: CONSUMERS };
    }
    return;
  }
  for (const value of missingIn(now, old)) {
    yield { path, change: `value ${JSON.stringify(value)} is removed`, breaks: PRODUCERS };
  }
  for (const value of missingIn(old, now)) {
    yield { path, change: `value ${JSON.stringify(value)} is added`, breaks: CONSUMERS };
  }
}

function* ofKeyword(
  keyword: string,
  old: unknown,
  now: unknown,
  path: string,
): Generator<BreakingChange> {
  if (isDeepStrictEqual(old, now)) return;
  if (old === undefined) return yield { path, change: `${keyword} is added`, breaks: PRODUCERS };
  if (now === undefined) return yield { path, change: `${keyword} is removed`, breaks: CONSUMERS };
  const isLower = LOWER_BOUNDS.includes(keyword);
  if (
    typeof old !== "number" || typeof now !== "number" ||
    !(isLower || UPPER_BOUNDS.includes(keyword))
  ) {
    return yield { path, change: `${keyword} changes; check it by hand`, breaks: BOTH };
  }
  const breaks = now > old === isLower ? PRODUCERS : CONSUMERS;
  yield { path, change: `${keyword} changes from ${old} to ${now}`, breaks };
}

function* ofMembers(old: JsonSchema, now: JsonSchema, path: string): Generator<BreakingChange> {
  const [was, is] = [membersOf(old), membersOf(now)];
  const below = (name: string): string => path === "" ? name : `${path}.${name}`;
  if (was.closed !== is.closed) {
    const change = `${is.closed ? "refuses" : "allows"} further members now`;
    yield { path, change, breaks: is.closed ? PRODUCERS : CONSUMERS };
  } else if (isSchema(was.further) || isSchema(is.further)) {
    yield* ofSchema(was.further, is.further, below("*"));
  }
  for (
    const name of new Set([
      ...was.schemas.keys(),
      ...is.schemas.keys(),
      ...was.required,
      ...is.required,
    ])
  ) {
    const at = below(name);
    if (was.schemas.has(name) && !is.schemas.has(name)) {
      yield { path: at, change: "is removed", breaks: is.closed ? BOTH : CONSUMERS };
      continue;
    }
    if (was.schemas.has(name)) yield* ofSchema(was.schemas.get(name), is.schemas.get(name), at);
    else if (is.schemas.has(name) && was.closed) {
      yield {
        path: at,
        change: "is new, and the old schema refuses further members",
        breaks: CONSUMERS,
      };
    }
    if (was.required.includes(name) === is.required.includes(name)) continue;
    yield is.required.includes(name)
      ? { path: at, change: "is required now", breaks: PRODUCERS }
      : { path: at, change: "is no longer required", breaks: CONSUMERS };
  }
}

interface Members {
  readonly schemas: ReadonlyMap<string, unknown>;
  readonly required: readonly string[];
  readonly further: unknown;
  readonly closed: boolean;
}

function membersOf({ properties, required, additionalProperties: further }: JsonSchema): Members {
  return {
    schemas: new Map(Object.entries(isSchema(properties) ? properties : {})),
    required: Array.isArray(required) ? required.map(String) : [],
    further,
    closed: further === false,
  };
}

/** One side would write ciphertext where the other expects clear text. A new member has no old readers. */
function* ofMarks(before: JsonSchema, after: JsonSchema): Generator<BreakingChange> {
  const marked = (schema: JsonSchema): string[] => sensitivePaths(schema).map(({ path }) => path);
  const declared = (schema: JsonSchema): string[] =>
    marked(mapSchemas(schema, (inner) => ({ ...inner, "x-gdpr-sensitive": true })) as JsonSchema);
  const [old, now, wasDeclared] = [marked(before), marked(after), declared(before)];
  for (const path of declared(after).filter((path) => wasDeclared.includes(path))) {
    if (old.includes(path) === now.includes(path)) continue;
    yield {
      path,
      change: now.includes(path) ? "is encrypted now" : "is no longer encrypted",
      breaks: BOTH,
    };
  }
}

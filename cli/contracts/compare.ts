/**
 * Finds the changes of a schema that break a program which still has the old one. Contract: C298.
 *
 * @module
 */

import { isDeepStrictEqual } from "node:util";
import { sensitivePaths } from "@bq/core/gdpr";
import type { JsonSchema } from "@bq/core/schema";
import { withoutReferences } from "./references.ts";
import {
  alternativesOf,
  asSchema,
  haveOwnTypes,
  looksAround,
  matches,
  Members,
  typesOf,
  valuesOf,
} from "./schema_parts.ts";
import { isSchema, mapSchemas } from "./schema_tree.ts";

/** `producers`: the new schema refuses what they send. `consumers`: they refuse or miss what the new schema allows. */
export type Side = "producers" | "consumers";

/** A change that breaks a side. */
export interface BreakingChange {
  /** The field: `items[].sku`; empty for the payload itself. */
  readonly path: string;
  readonly change: string;
  readonly breaks: readonly Side[];
  /** True where the comparison cannot tell; `breaks` then names the sides that may break. */
  readonly unknown?: true;
}

const PRODUCERS: readonly Side[] = ["producers"];
const CONSUMERS: readonly Side[] = ["consumers"];
const BOTH: readonly Side[] = ["producers", "consumers"];

const ANNOTATION =
  /^(x-.*|\$schema|\$id|\$comment|\$defs|definitions|title|description|examples|default|deprecated|readOnly|writeOnly)$/;
const LOWER_BOUNDS = ["minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"];
const UPPER_BOUNDS = ["maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"];
/** The keywords that have a rule of their own. */
const KNOWN =
  /^(type|enum|const|required|items|(additional|pattern|unevaluated)Properties|properties)$/;
/** Keywords that change the meaning of their neighbours, so that one more of them can also allow more. */
const TWO_WAY =
  /^(prefixItems|items|additionalItems|unevaluatedItems|contains|minContains|\$ref|\$dynamicRef)$/;

/** The pairs of schemas that were compared. References lead to a pair again, also in a circle. */
type Seen = (readonly [JsonSchema, JsonSchema])[];

/** Lists the breaking changes, by path. A change whose meaning it cannot judge is listed as `unknown`. */
export function breakingChanges(before: JsonSchema, after: JsonSchema): BreakingChange[] {
  const [old, now] = [graphOf(before), graphOf(after)];
  return [...ofSchema(old.graph, now.graph, "", []), ...ofMarks(before, after)]
    .sort((a, b) => a.path < b.path ? -1 : Number(a.path > b.path));
}

/** Lists the references of a schema whose targets it does not hold, so that they cannot be compared. */
export function unresolvedIn(schema: JsonSchema): readonly string[] {
  return graphOf(schema).unresolved;
}

function graphOf(schema: JsonSchema): ReturnType<typeof withoutReferences> {
  return withoutReferences(schema, (keyword) => !ANNOTATION.test(keyword));
}

function unjudged(path: string, what: string, breaks: readonly Side[] = BOTH): BreakingChange {
  return { path, change: `cannot judge: ${what}; check it by hand`, breaks, unknown: true };
}

function* ofSchema(
  before: unknown,
  after: unknown,
  path: string,
  seen: Seen,
): Generator<BreakingChange> {
  const [old, now] = [asSchema(before), asSchema(after)];
  if (seen.some(([a, b]) => a === old && b === now) || isDeepStrictEqual(old, now)) return;
  seen.push([old, now]);
  if (looksAround(old) || looksAround(now)) {
    return yield unjudged(path, "it changes beside unevaluated fields or items");
  }
  if (alternativesOf(old) || alternativesOf(now)) {
    return yield* ofAlternatives(old, now, path, seen);
  }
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
    if (!KNOWN.test(keyword)) yield* ofKeyword(keyword, old[keyword], now[keyword], path);
  }
  yield* ofMembers(new Members(old), new Members(now), path, seen);
  if ([old, now].some((one) => Array.isArray(one["items"]) || "unevaluatedItems" in one)) {
    yield* ofKeyword("items", old["items"], now["items"], path);
  } else if ("items" in old || "items" in now) {
    yield* ofSchema(old["items"], now["items"], `${path}[]`, seen);
  }
}

/** A side is safe when each alternative that it may meet has a counterpart that does not break it. */
function* ofAlternatives(
  old: JsonSchema,
  now: JsonSchema,
  path: string,
  seen: Seen,
): Generator<BreakingChange> {
  const [was, is] = [old, now].map((one) => alternativesOf(one) ?? byType(one)) as [
    JsonSchema[],
    JsonSchema[],
  ];
  if (haveOwnTypes(was) && haveOwnTypes(is)) {
    const share = (a: JsonSchema, b: JsonSchema): boolean =>
      typesOf(a).some((type) => typesOf(b).includes(type));
    const [pairs, lost, gained] = [
      was.flatMap((a) => is.flatMap((b) => share(a, b) ? [[a, b] as const] : [])),
      was.filter((a) => !is.some((b) => share(a, b))),
      is.filter((b) => !was.some((a) => share(a, b))),
    ];
    for (const [a, b] of pairs) yield* ofSchema(a, b, path, seen);
    for (const { type } of lost) {
      yield { path, change: `type ${type} is removed`, breaks: PRODUCERS };
    }
    for (const { type } of gained) {
      yield { path, change: `type ${type} is added`, breaks: CONSUMERS };
    }
    return;
  }
  const spares = (side: Side, a: JsonSchema, b: JsonSchema): boolean =>
    [...ofSchema(a, b, path, [...seen])].every(({ breaks }) => !breaks.includes(side));
  const sides = [
    ...(was.every((a) => is.some((b) => spares("producers", a, b))) ? [] : PRODUCERS),
    ...(is.every((b) => was.some((a) => spares("consumers", a, b))) ? [] : CONSUMERS),
  ];
  if (sides.length > 0) yield unjudged(path, "an alternative has no counterpart", sides);
}

/** The splits of schemas by type. They are kept, so that a circle is known when it comes again. */
const SPLITS: WeakMap<JsonSchema, JsonSchema[]> = new WeakMap();

function byType(schema: JsonSchema): JsonSchema[] {
  const { type: types } = schema;
  if (!Array.isArray(types)) return [schema];
  if (!SPLITS.has(schema)) {
    SPLITS.set(
      schema,
      types.map((type) => type === "null" ? { type } : { ...schema, type }),
    );
  }
  return SPLITS.get(schema)!;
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
  if (TWO_WAY.test(keyword)) return yield unjudged(path, `${keyword} changes`);
  if (old === undefined) return yield { path, change: `${keyword} is added`, breaks: PRODUCERS };
  if (now === undefined) return yield { path, change: `${keyword} is removed`, breaks: CONSUMERS };
  const isLower = LOWER_BOUNDS.includes(keyword);
  if (
    typeof old !== "number" || typeof now !== "number" ||
    !(isLower || UPPER_BOUNDS.includes(keyword))
  ) {
    return yield unjudged(path, `${keyword} changes`);
  }
  const breaks = now > old === isLower ? PRODUCERS : CONSUMERS;
  yield { path, change: `${keyword} changes from ${old} to ${now}`, breaks };
}

function* ofMembers(
  was: Members,
  is: Members,
  path: string,
  seen: Seen,
): Generator<BreakingChange> {
  const below = (name: string): string => path === "" ? name : `${path}.${name}`;
  if ((was.further === false) !== (is.further === false)) {
    const change = `${is.further === false ? "refuses" : "allows"} further fields now`;
    yield { path, change, breaks: is.further === false ? PRODUCERS : CONSUMERS };
  } else yield* ofSchema(was.further, is.further, below("*"), seen);
  const names = new Set(
    [was, is].flatMap(({ declared, required }) => [...declared.keys(), ...required]),
  );
  for (const pattern of new Set([...was.patterns.keys(), ...is.patterns.keys()])) {
    const at = below(`/${pattern}/`);
    // Without the pattern, its members are further ones, or have only the schema of their name or of another pattern.
    const overlaps = [...names].some((name) => matches(pattern, name)) ||
      was.patterns.size + is.patterns.size > 1;
    const instead = ({ patterns, further }: Members): unknown[] =>
      patterns.has(pattern)
        ? [patterns.get(pattern)]
        : overlaps && further !== undefined
        ? [further, true]
        : [further];
    for (const old of instead(was)) {
      for (const now of instead(is)) yield* ofMember(old, now, at, seen);
    }
  }
  for (const name of names) {
    yield* ofDeclaration(name, was, is, below(name), seen);
    if (was.required.includes(name) === is.required.includes(name)) continue;
    yield is.required.includes(name)
      ? { path: below(name), change: "is required now", breaks: PRODUCERS }
      : { path: below(name), change: "is no longer required", breaks: CONSUMERS };
  }
}

function* ofDeclaration(
  name: string,
  was: Members,
  is: Members,
  path: string,
  seen: Seen,
): Generator<BreakingChange> {
  const [old, now] = [was.declared.get(name), is.declared.get(name)];
  if (old !== undefined && now !== undefined) return yield* ofSchema(old, now, path, seen);
  if (old !== undefined) {
    const changes = is.undeclared(name).flatMap((
      other,
    ) => [...ofMember(old, other, path, [...seen])]);
    const isRefused = changes.some(({ breaks }) => breaks.includes("producers"));
    return yield { path, change: "is removed", breaks: isRefused ? BOTH : CONSUMERS };
  }
  for (const other of now === undefined ? [] : was.undeclared(name)) {
    // A new optional member of an open object is safe by the contract: old producers do not send it.
    const wasUnknown = !isSchema(other) ? other !== false : Object.keys(other).length === 0;
    if (!wasUnknown || was.required.includes(name)) yield* ofMember(other, now, path, seen);
  }
}

/** Compares the schemas of a field. `false` says that an object may not have it. */
function* ofMember(
  old: unknown,
  now: unknown,
  path: string,
  seen: Seen,
): Generator<BreakingChange> {
  if (old === false && now !== false) {
    yield { path, change: "is new, and the old schema refuses further fields", breaks: CONSUMERS };
  } else if (now === false && old !== false) {
    yield { path, change: "is refused now", breaks: PRODUCERS };
  } else yield* ofSchema(old, now, path, seen);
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

/**
 * Finds the breaking changes between two versions of a JSON Schema, for `bq contracts check`.
 *
 * A change is breaking if it breaks a program that still uses the old schema. Contract: C298. In
 * general, narrowing the allowed values breaks producers, and widening them breaks consumers.
 *
 * References are inlined first, so a recursive schema becomes a cyclic graph. The `compare…`
 * generators then walk both graphs in step, and yield each breaking change. Their parameters `old`
 * and `next` are the corresponding parts of the old and the new schema.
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
  dependsOnApplicators,
  haveDisjointTypes,
  matches,
  Members,
  typesOf,
  valuesOf,
} from "./schema_parts.ts";
import { isSchema, mapSchemas } from "./schema_tree.ts";

/**
 * Which users of the old schema a change breaks: `producers` if the new schema rejects what they
 * send, and `consumers` if it allows data that they reject, or drops a field that they expect.
 */
export type Side = "producers" | "consumers";

/** A change that breaks producers, consumers or both. */
export interface BreakingChange {
  /** The field's path, such as `items[].sku`. Empty for the payload itself. */
  readonly path: string;
  /** What changed, in words. */
  readonly change: string;
  readonly breaks: readonly Side[];
  /** True if the effect cannot be determined. `breaks` then lists the sides that may break. */
  readonly unknown?: true;
}

const PRODUCERS: readonly Side[] = ["producers"];
const CONSUMERS: readonly Side[] = ["consumers"];
const BOTH: readonly Side[] = ["producers", "consumers"];

/** Keywords that do not constrain a value. They are removed before the comparison. */
const ANNOTATION_KEYWORD =
  /^(x-.*|\$schema|\$id|\$comment|\$defs|definitions|title|description|examples|default|deprecated|readOnly|writeOnly)$/;
const LOWER_BOUNDS = ["minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties"];
const UPPER_BOUNDS = ["maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties"];
/** Keywords with a dedicated comparison. All others go through `compareKeyword`. */
const HAS_RULE =
  /^(type|enum|const|required|items|(additional|pattern|unevaluated)Properties|properties)$/;
/** Keywords that affect the meaning of their siblings, so adding one can also allow more values. */
const INTERACTING_KEYWORD =
  /^(prefixItems|items|additionalItems|unevaluatedItems|contains|minContains|\$ref|\$dynamicRef)$/;

/**
 * The pairs of old and new schemas that were already compared, by identity. References can lead to
 * the same pair again, and in a recursive schema the walk would otherwise never end.
 */
type SeenPairs = (readonly [JsonSchema, JsonSchema])[];

/** Lists the breaking changes, sorted by path. If the effect is unclear, `unknown` is true. */
export function breakingChanges(before: JsonSchema, after: JsonSchema): BreakingChange[] {
  const [old, next] = [inlineReferences(before), inlineReferences(after)];
  return [...compareSchemas(old.graph, next.graph, "", []), ...compareEncryption(before, after)]
    .sort((a, b) => a.path < b.path ? -1 : Number(a.path > b.path));
}

/** Lists the references whose targets are not in the schema, and so cannot be compared. */
export function unresolvedRefs(schema: JsonSchema): readonly string[] {
  return inlineReferences(schema).unresolved;
}

function inlineReferences(schema: JsonSchema): ReturnType<typeof withoutReferences> {
  return withoutReferences(schema, (keyword) => !ANNOTATION_KEYWORD.test(keyword));
}

function undecided(path: string, reason: string, breaks: readonly Side[] = BOTH): BreakingChange {
  return { path, change: `unknown effect: ${reason}; check manually`, breaks, unknown: true };
}

function* compareSchemas(
  rawOld: unknown,
  rawNext: unknown,
  path: string,
  seen: SeenPairs,
): Generator<BreakingChange> {
  const [old, next] = [asSchema(rawOld), asSchema(rawNext)];
  if (seen.some(([a, b]) => a === old && b === next) || isDeepStrictEqual(old, next)) return;
  seen.push([old, next]);
  // `dependsOnApplicators` is true if a schema combines `unevaluated…` with a keyword such as `allOf`. Which
  // fields or items count as unevaluated then depends on other schemas.
  if (dependsOnApplicators(old) || dependsOnApplicators(next)) {
    return yield undecided(path, "a schema with unevaluatedProperties or unevaluatedItems changes");
  }
  if (alternativesOf(old) || alternativesOf(next)) {
    return yield* compareAlternatives(old, next, path, seen);
  }
  const brokenByType = sidesBrokenBy(typesOf(old), typesOf(next));
  if (brokenByType.length > 0) {
    yield {
      path,
      change: `type changes from ${old["type"] ?? "any"} to ${next["type"] ?? "any"}`,
      breaks: brokenByType,
    };
    // The type change already breaks both sides, and the other keywords describe different types.
    if (brokenByType.length === 2) return;
  }
  yield* compareValues(valuesOf(old), valuesOf(next), path);
  for (const keyword of new Set([...Object.keys(old), ...Object.keys(next)])) {
    if (!HAS_RULE.test(keyword)) yield* compareKeyword(keyword, old[keyword], next[keyword], path);
  }
  yield* compareObjects(new Members(old), new Members(next), path, seen);
  // With a tuple or `unevaluatedItems`, `items` is not simply the schema of every element.
  if ([old, next].some((node) => Array.isArray(node["items"]) || "unevaluatedItems" in node)) {
    yield* compareKeyword("items", old["items"], next["items"], path);
  } else if ("items" in old || "items" in next) {
    yield* compareSchemas(old["items"], next["items"], `${path}[]`, seen);
  }
}

/**
 * Compares two schemas of which at least one is a union (`anyOf` or `oneOf`).
 *
 * If no two alternatives of the same schema share a type, old and new ones are paired by type.
 * Otherwise every combination is tried. Producers are safe if each old alternative has a compatible
 * new one, and consumers are safe if each new alternative has a compatible old one.
 */
function* compareAlternatives(
  old: JsonSchema,
  next: JsonSchema,
  path: string,
  seen: SeenPairs,
): Generator<BreakingChange> {
  const [oldAlts, nextAlts] = [old, next].map((schema) =>
    alternativesOf(schema) ?? splitByType(schema)
  ) as [
    JsonSchema[],
    JsonSchema[],
  ];
  if (haveDisjointTypes(oldAlts) && haveDisjointTypes(nextAlts)) {
    const shareType = (a: JsonSchema, b: JsonSchema): boolean =>
      typesOf(a).some((type) => typesOf(b).includes(type));
    const [pairs, removedAlts, addedAlts] = [
      oldAlts.flatMap((a) => nextAlts.flatMap((b) => shareType(a, b) ? [[a, b] as const] : [])),
      oldAlts.filter((a) => !nextAlts.some((b) => shareType(a, b))),
      nextAlts.filter((b) => !oldAlts.some((a) => shareType(a, b))),
    ];
    for (const [a, b] of pairs) yield* compareSchemas(a, b, path, seen);
    for (const { type } of removedAlts) {
      yield { path, change: `type ${type} is removed`, breaks: PRODUCERS };
    }
    for (const { type } of addedAlts) {
      yield { path, change: `type ${type} is added`, breaks: CONSUMERS };
    }
    return;
  }
  // Each trial comparison gets a copy of `seen`, so that later comparisons do not skip its pairs.
  const isSafeFor = (side: Side, a: JsonSchema, b: JsonSchema): boolean =>
    [...compareSchemas(a, b, path, [...seen])].every(({ breaks }) => !breaks.includes(side));
  const sides = [
    ...(oldAlts.every((a) => nextAlts.some((b) => isSafeFor("producers", a, b))) ? [] : PRODUCERS),
    ...(nextAlts.every((b) => oldAlts.some((a) => isSafeFor("consumers", a, b))) ? [] : CONSUMERS),
  ];
  if (sides.length > 0) {
    yield undecided(path, "the old and new alternatives (anyOf or oneOf) do not all match", sides);
  }
}

/** Cycles are detected by identity, so `splitByType` must return the same objects on every call. */
const SPLIT_CACHE: WeakMap<JsonSchema, JsonSchema[]> = new WeakMap();

/** Turns a schema with a list of types into one alternative per type. */
function splitByType(schema: JsonSchema): JsonSchema[] {
  const { type: types } = schema;
  if (!Array.isArray(types)) return [schema];
  if (!SPLIT_CACHE.has(schema)) {
    SPLIT_CACHE.set(
      schema,
      types.map((type) => type === "null" ? { type } : { ...schema, type }),
    );
  }
  return SPLIT_CACHE.get(schema)!;
}

function valuesNotIn(list: readonly unknown[], values: readonly unknown[]): unknown[] {
  return values.filter((value) => !list.some((other) => isDeepStrictEqual(value, other)));
}

/** Compares two lists of allowed types. Removing one breaks producers; adding one, consumers. */
function sidesBrokenBy(old: readonly unknown[], next: readonly unknown[]): Side[] {
  return [
    ...(valuesNotIn(next, old).length > 0 ? PRODUCERS : []),
    ...(valuesNotIn(old, next).length > 0 ? CONSUMERS : []),
  ];
}

/** Compares the values allowed by `enum` or `const`. Undefined means that there is no list. */
function* compareValues(
  old: readonly unknown[] | undefined,
  next: readonly unknown[] | undefined,
  path: string,
): Generator<BreakingChange> {
  if (old === undefined || next === undefined) {
    if (next) yield { path, change: `now allows only ${JSON.stringify(next)}`, breaks: PRODUCERS };
    if (old) {
      yield { path, change: `is no longer limited to ${JSON.stringify(old)}`, breaks: CONSUMERS };
    }
    return;
  }
  for (const value of valuesNotIn(next, old)) {
    yield { path, change: `value ${JSON.stringify(value)} is removed`, breaks: PRODUCERS };
  }
  for (const value of valuesNotIn(old, next)) {
    yield { path, change: `value ${JSON.stringify(value)} is added`, breaks: CONSUMERS };
  }
}

function* compareKeyword(
  keyword: string,
  old: unknown,
  next: unknown,
  path: string,
): Generator<BreakingChange> {
  if (isDeepStrictEqual(old, next)) return;
  if (INTERACTING_KEYWORD.test(keyword)) return yield undecided(path, `${keyword} changes`);
  if (old === undefined) return yield { path, change: `${keyword} is added`, breaks: PRODUCERS };
  if (next === undefined) return yield { path, change: `${keyword} is removed`, breaks: CONSUMERS };
  const isLowerBound = LOWER_BOUNDS.includes(keyword);
  if (
    typeof old !== "number" || typeof next !== "number" ||
    !(isLowerBound || UPPER_BOUNDS.includes(keyword))
  ) {
    return yield undecided(path, `${keyword} changes`);
  }
  // Raising a lower bound, or lowering an upper bound, narrows the allowed values.
  const breaks = next > old === isLowerBound ? PRODUCERS : CONSUMERS;
  yield { path, change: `${keyword} changes from ${old} to ${next}`, breaks };
}

/**
 * Compares the fields of two object schemas: first the additional fields (`additional` is their
 * schema, and `false` forbids them), then the pattern fields, then the named fields.
 */
function* compareObjects(
  old: Members,
  next: Members,
  path: string,
  seen: SeenPairs,
): Generator<BreakingChange> {
  const childPath = (name: string): string => path === "" ? name : `${path}.${name}`;
  if ((old.additional === false) !== (next.additional === false)) {
    const change = `now ${next.additional === false ? "rejects" : "allows"} additional fields`;
    yield { path, change, breaks: next.additional === false ? PRODUCERS : CONSUMERS };
  } else yield* compareSchemas(old.additional, next.additional, childPath("*"), seen);
  const names = new Set(
    [old, next].flatMap(({ declared, required }) => [...declared.keys(), ...required]),
  );
  for (const pattern of new Set([...old.patterns.keys(), ...next.patterns.keys()])) {
    const patternPath = childPath(`/${pattern}/`);
    // In a version without this pattern, the fields that match it count as additional fields, so
    // `additional` applies. But a declared name or another pattern may also cover such a field, which
    // exempts it from `additional`. If that is possible, compare with `true` (any value) as well.
    const mayOverlap = [...names].some((name) => matches(pattern, name)) ||
      old.patterns.size + next.patterns.size > 1;
    const schemasForPattern = ({ patterns, additional: further }: Members): unknown[] =>
      patterns.has(pattern)
        ? [patterns.get(pattern)]
        : mayOverlap && further !== undefined
        ? [further, true]
        : [further];
    for (const oldField of schemasForPattern(old)) {
      for (const nextField of schemasForPattern(next)) {
        yield* compareField(oldField, nextField, patternPath, seen);
      }
    }
  }
  for (const name of names) {
    yield* compareDeclarations(name, old, next, childPath(name), seen);
    if (old.required.includes(name) === next.required.includes(name)) continue;
    yield next.required.includes(name)
      ? { path: childPath(name), change: "is now required", breaks: PRODUCERS }
      : { path: childPath(name), change: "is no longer required", breaks: CONSUMERS };
  }
}

/**
 * Compares a field's entries in `properties`. If one version does not declare the field, the
 * schemas that apply instead are used: those of its matching patterns, or else the schema for
 * additional fields.
 */
function* compareDeclarations(
  name: string,
  old: Members,
  next: Members,
  path: string,
  seen: SeenPairs,
): Generator<BreakingChange> {
  const [oldField, nextField] = [old.declared.get(name), next.declared.get(name)];
  if (oldField !== undefined && nextField !== undefined) {
    return yield* compareSchemas(oldField, nextField, path, seen);
  }
  if (oldField !== undefined) {
    // Removing a field always breaks consumers. It also breaks producers if the schemas that now
    // apply to that name reject a value that the old declaration allowed.
    const changes = next.undeclared(name).flatMap((
      fallback,
    ) => [...compareField(oldField, fallback, path, [...seen])]);
    const breaksProducers = changes.some(({ breaks }) => breaks.includes("producers"));
    return yield { path, change: "is removed", breaks: breaksProducers ? BOTH : CONSUMERS };
  }
  for (const fallback of nextField === undefined ? [] : old.undeclared(name)) {
    // By definition, adding an optional field is safe if the old schema allowed any value under
    // that name, because old producers do not send the field.
    const allowedAnyValue = !isSchema(fallback)
      ? fallback !== false
      : Object.keys(fallback).length === 0;
    if (!allowedAnyValue || old.required.includes(name)) {
      yield* compareField(fallback, nextField, path, seen);
    }
  }
}

/** Compares two schemas of a field. The schema `false` means that the field is forbidden. */
function* compareField(
  old: unknown,
  next: unknown,
  path: string,
  seen: SeenPairs,
): Generator<BreakingChange> {
  if (old === false && next !== false) {
    yield {
      path,
      change: "is new, and the old schema rejects additional fields",
      breaks: CONSUMERS,
    };
  } else if (next === false && old !== false) {
    yield { path, change: "is no longer allowed", breaks: PRODUCERS };
  } else yield* compareSchemas(old, next, path, seen);
}

/**
 * Finds the fields that gained or lost the `x-gdpr-sensitive` mark, which turns on encryption. That
 * breaks both sides, because one program would write ciphertext where another expects plaintext.
 * Only fields in both versions count: a new field has no old readers.
 */
function* compareEncryption(before: JsonSchema, after: JsonSchema): Generator<BreakingChange> {
  const markedIn = (schema: JsonSchema): string[] => sensitivePaths(schema).map(({ path }) => path);
  // Lists every field's path, by marking all subschemas of a copy.
  const pathsIn = (schema: JsonSchema): string[] =>
    markedIn(mapSchemas(schema, (inner) => ({ ...inner, "x-gdpr-sensitive": true })) as JsonSchema);
  const [oldMarks, newMarks, oldPaths] = [markedIn(before), markedIn(after), pathsIn(before)];
  for (const path of pathsIn(after).filter((path) => oldPaths.includes(path))) {
    if (oldMarks.includes(path) === newMarks.includes(path)) continue;
    yield {
      path,
      change: newMarks.includes(path) ? "is now encrypted" : "is no longer encrypted",
      breaks: BOTH,
    };
  }
}

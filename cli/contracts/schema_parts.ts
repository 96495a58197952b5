/**
 * Reads the parts of a JSON Schema that `compare.ts` checks for breaking changes: the allowed types
 * and values, the members of an object, and the alternatives of a union.
 *
 * @module
 */

import type { JsonSchema } from "@bq/core/schema";
import { isSchema } from "./schema_tree.ts";

const ANY_VALUE: JsonSchema = {};
const NO_VALUE: JsonSchema = { enum: [] };

/** An _applicator_ is a keyword that applies other schemas to the same value. */
const APPLICATORS = [
  "allOf",
  "anyOf",
  "oneOf",
  "if",
  "dependentSchemas",
  "dependencies",
  "$ref",
  "$dynamicRef",
];

/** Converts a schema to object form. `false` allows no value; `true` or undefined allows any. */
export function asSchema(value: unknown): JsonSchema {
  return isSchema(value) ? value : value === false ? NO_VALUE : ANY_VALUE;
}

/** Lists the allowed types without overlap: in the result, `number` means only non-integers. */
export function typesOf(
  { type = ["object", "array", "string", "number", "boolean", "null"] }: JsonSchema,
): unknown[] {
  return [type].flat().flatMap((name) => name === "number" ? ["number", "integer"] : name);
}

/** Returns the values that `const` or `enum` allows, or undefined if the schema has neither. */
export function valuesOf(schema: JsonSchema): readonly unknown[] | undefined {
  return "const" in schema ? [schema["const"]] : [schema["enum"]].find(Array.isArray);
}

/**
 * Returns true if `unevaluatedProperties` or `unevaluatedItems` appears next to an applicator such
 * as `allOf`. Its meaning then depends on other schemas, so this one cannot be judged alone.
 */
export function dependsOnApplicators(schema: JsonSchema): boolean {
  const hasUnevaluated = "unevaluatedProperties" in schema || "unevaluatedItems" in schema;
  return hasUnevaluated && APPLICATORS.some((keyword) => keyword in schema);
}

/** Returns the branches of a schema that is only an `anyOf`, or a `oneOf` of disjoint types. */
export function alternativesOf(schema: JsonSchema): readonly JsonSchema[] | undefined {
  const [keyword = "", ...others] = Object.keys(schema);
  const list = schema[keyword];
  if (others.length > 0 || !/^(any|one)Of$/.test(keyword) || !Array.isArray(list)) return undefined;
  const alternatives = list.map(asSchema);
  return keyword === "anyOf" || haveDisjointTypes(alternatives) ? alternatives : undefined;
}

export function haveDisjointTypes(schemas: readonly JsonSchema[]): boolean {
  const types = schemas.flatMap(typesOf);
  return new Set(types).size === types.length;
}

/** A schema's constraints on the members (properties) of an object. */
export class Members {
  /** The schemas in `properties`, by member name. */
  readonly declared: ReadonlyMap<string, unknown>;
  /** The schemas in `patternProperties`, by pattern. */
  readonly patterns: ReadonlyMap<string, unknown>;
  readonly required: readonly string[];
  /** The schema for additional members: those that match no declared name and no pattern. */
  readonly additional: unknown;

  constructor(schema: JsonSchema) {
    const { properties, patternProperties, required, additionalProperties, unevaluatedProperties } =
      schema;
    this.declared = new Map(Object.entries(isSchema(properties) ? properties : {}));
    this.patterns = new Map(Object.entries(isSchema(patternProperties) ? patternProperties : {}));
    this.required = Array.isArray(required) ? required.map(String) : [];
    this.additional = additionalProperties ?? unevaluatedProperties;
  }

  /** Returns the schemas that would apply to a member if it were not in `properties`. */
  undeclared(name: string): unknown[] {
    const matching = [...this.patterns].filter(([pattern]) => matches(pattern, name));
    return matching.length > 0 ? matching.map(([, schema]) => schema) : [this.additional];
  }
}

/**
 * Tests a name against a pattern. A pattern that does not compile may be written in another regex
 * dialect, so it is assumed to match.
 */
export function matches(pattern: string, name: string): boolean {
  try {
    return new RegExp(pattern, "u").test(name);
  } catch {
    return true;
  }
}

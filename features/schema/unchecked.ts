/**
 * Builds the warning about schema rules that have no effect. The validator supports only a fixed
 * subset of JSON Schema, and every other rule must be reported with its location. Contract: C278.
 *
 * @module
 */

import { escapePointerKey } from "../../core/json.ts";
import { isObject, isTypeName, type JsonSchema, TYPE_REASONS, typesOf } from "./json_schema.ts";
import { subschemasOf } from "./subschemas.ts";

/** Annotation keywords, which need no warning. Keywords that begin with `x-` need none either. */
const ANNOTATIONS: readonly string[] = [
  "$schema",
  "$id",
  "$comment",
  "title",
  "description",
  "default",
  "examples",
];

interface KeywordRule {
  /** The schema's `type` must include one of these. Absent if the keyword needs no `type`. */
  readonly types?: readonly unknown[];
  /** Returns true if the value is valid for this keyword. */
  readonly accepts: (value: unknown) => boolean;
  /** Describes the valid values, for the warning. */
  readonly expected: string;
}

const isNumber = (value: unknown): boolean => typeof value === "number";
const isSchema = (value: unknown): boolean => isObject(value) || value === true;

const RULES: ReadonlyMap<string, KeywordRule> = new Map<string, KeywordRule>([
  ["type", {
    accepts: (value) =>
      isTypeName(value) || Array.isArray(value) && value.length > 0 && value.every(isTypeName),
    expected: `one of ${Object.keys(TYPE_REASONS).join(", ")}, or a list of them`,
  }],
  ["const", { accepts: () => true, expected: "a value" }],
  ["enum", { accepts: Array.isArray, expected: "a list" }],
  ["required", {
    types: ["object"],
    accepts: (value) => Array.isArray(value) && value.every((name) => typeof name === "string"),
    expected: "a list of names",
  }],
  ["properties", {
    types: ["object"],
    accepts: (value) => isObject(value) && Object.values(value).every(isSchema),
    expected: "an object with a schema object for each field",
  }],
  ["additionalProperties", {
    types: ["object"],
    accepts: (value) => value === false || isSchema(value),
    expected: "false or a schema object",
  }],
  ["items", { types: ["array"], accepts: isSchema, expected: "one schema object" }],
  ["minLength", { types: ["string"], accepts: isNumber, expected: "a number" }],
  ["maxLength", { types: ["string"], accepts: isNumber, expected: "a number" }],
  ["minimum", { types: ["integer", "number"], accepts: isNumber, expected: "a number" }],
]);

const MAX_RULES_PER_WARNING = 20;

/**
 * Returns a warning with a JSON pointer to each rule that the validator ignores, or `undefined` if
 * there are none.
 *
 * @param label How to refer to the schema in the warning.
 */
export function uncheckedWarning(schema: JsonSchema, label: string): string | undefined {
  const findings: string[] = [];
  // Breadth-first search: the loop also visits the entries that it adds.
  const pointers = new Map([[schema, "#"]]);
  for (const [subschema, pointer] of pointers) {
    for (const [keyword, value] of Object.entries(subschema)) {
      const reason = whyUnchecked(subschema, keyword, value);
      if (reason !== undefined) findings.push(`${pointer}/${escapePointerKey(keyword)} ${reason}`);
    }
    for (const { keyword, key, schema: inner } of subschemasOf(subschema)) {
      // An unsupported keyword or a tuple is already reported as a whole, so do not descend.
      if (!RULES.has(keyword) || Array.isArray(subschema[keyword]) || pointers.has(inner)) continue;
      pointers.set(
        inner,
        `${pointer}/${keyword}${key === undefined ? "" : `/${escapePointerKey(`${key}`)}`}`,
      );
    }
  }
  if (findings.length === 0) return undefined;
  const overflowSuffix = findings.length > MAX_RULES_PER_WARNING
    ? `; and ${findings.length - MAX_RULES_PER_WARNING} more`
    : "";
  return `The schema of ${label} has rules that are not checked: ${
    findings.slice(0, MAX_RULES_PER_WARNING).join("; ")
  }${overflowSuffix}`;
}

function whyUnchecked(schema: JsonSchema, keyword: string, value: unknown): string | undefined {
  if (ANNOTATIONS.includes(keyword) || keyword.startsWith("x-") || isTrivialRule(keyword, value)) {
    return undefined;
  }
  const rule = RULES.get(keyword);
  if (rule === undefined) return "is not supported";
  if (!rule.accepts(value)) {
    const actualValueClause = typeof value === "string" ? ` is "${value}" and` : "";
    return `${actualValueClause} must be ${rule.expected}`.trimStart();
  }
  const { types } = rule;
  if (types === undefined || typesOf(schema).some((type) => types.includes(type))) return undefined;
  return `requires 'type' to be ${types.join(" or ")}`;
}

/** Returns true for a rule that is not worth a warning, although the validator ignores it. */
function isTrivialRule(keyword: string, value: unknown): boolean {
  // zod emits this bound for every integer.
  if (keyword === "maximum") return value === Number.MAX_SAFE_INTEGER;
  const acceptsAnything = value === true || (isObject(value) && Object.keys(value).length === 0);
  return value === undefined || (keyword === "additionalProperties" && acceptsAnything);
}

/**
 * A minimal JSON Schema validator for the conformance results file. It supports only the keywords
 * that the results schema uses, and throws on any other, so that no constraint is silently ignored.
 *
 * @module
 */

import assert from "node:assert/strict";
import { follow, isRecord, type JsonRecord, sameJson } from "./json.ts";

type Rule = (argument: unknown, value: unknown, context: RuleContext) => readonly string[];

interface RuleContext {
  readonly path: string;
  readonly schema: JsonRecord;
  readonly root: JsonRecord;
}

/** Returns every violation as `<path>: <problem>`, or an empty array if the value is valid. */
export function violations(
  value: unknown,
  schema: JsonRecord,
  root: JsonRecord = schema,
  path: string = "",
): readonly string[] {
  const context = { path, schema, root };
  return Object.entries(schema).flatMap(([keyword, argument]) => {
    const rule = RULES.get(keyword);
    assert.ok(rule !== undefined, `Cannot validate: the schema keyword '${keyword}' is unknown`);
    return rule(argument, value, context);
  });
}

const ignoreKeyword: Rule = () => [];
const violation = (
  context: RuleContext,
  what: string,
): readonly string[] => [`${context.path || "/"}: ${what}`];

function childViolations(
  value: unknown,
  schema: unknown,
  context: RuleContext,
  name: string | number,
): readonly string[] {
  assert.ok(isRecord(schema), "a schema is not an object");
  return violations(value, schema, context.root, `${context.path}/${name}`);
}

const RULES: ReadonlyMap<string, Rule> = new Map<string, Rule>([
  ["$schema", ignoreKeyword],
  ["$id", ignoreKeyword],
  ["$defs", ignoreKeyword],
  ["title", ignoreKeyword],
  ["description", ignoreKeyword],
  ["format", ignoreKeyword], // The schema's only format, a date and time, also has a `pattern`.
  ["then", ignoreKeyword], // The rule for `if` applies it.
  [
    "type",
    (type, value, context) =>
      typeOf(value) === type ? [] : violation(context, `not of type ${String(type)}`),
  ],
  [
    "enum",
    (allowed, value, context) =>
      (allowed as readonly unknown[]).includes(value)
        ? []
        : violation(context, "not an allowed value"),
  ],
  [
    "const",
    (only, value, context) =>
      sameJson(value, only) ? [] : violation(context, "not the required value"),
  ],
  [
    "minLength",
    (min, value, context) =>
      typeof value !== "string" || [...value].length >= (min as number)
        ? []
        : violation(context, "too short"),
  ],
  [
    "pattern",
    (pattern, value, context) =>
      typeof value !== "string" || new RegExp(pattern as string, "u").test(value)
        ? []
        : violation(context, `does not match ${String(pattern)}`),
  ],
  ["required", (names, value, context) =>
    (names as readonly string[])
      .filter((name) => isRecord(value) && !Object.hasOwn(value, name))
      .flatMap((name) => violation(context, `no member '${name}'`))],
  ["properties", (schemas, value, context) =>
    Object.entries(schemas as JsonRecord)
      .filter(([name]) => isRecord(value) && Object.hasOwn(value, name))
      .flatMap(([name, schema]) =>
        childViolations((value as JsonRecord)[name], schema, context, name)
      )],
  ["additionalProperties", (schema, value, context) => {
    const known = Object.keys((context.schema["properties"] ?? {}) as JsonRecord);
    return Object.entries(isRecord(value) ? value : {})
      .filter(([name]) => !known.includes(name))
      .flatMap(([name, extra]) =>
        schema === false
          ? violation(context, `unknown member '${name}'`)
          : childViolations(extra, schema, context, name)
      );
  }],
  ["items", (schema, value, context) =>
    (Array.isArray(value) ? value : [])
      .flatMap((item, index) => childViolations(item, schema, context, index))],
  [
    "uniqueItems",
    (_, value, context) =>
      Array.isArray(value) && new Set(value).size < value.length
        ? violation(context, "a repeated item")
        : [],
  ],
  ["$ref", (reference, value, context) => {
    const target = follow(context.root, String(reference).replace(/^#/, ""));
    assert.ok(target.found && isRecord(target.value), `no schema at ${String(reference)}`);
    return violations(value, target.value, context.root, context.path);
  }],
  ["if", (condition, value, context) => {
    const then = context.schema["then"];
    const isConditionMet =
      violations(value, condition as JsonRecord, context.root, context.path).length === 0;
    return isConditionMet && isRecord(then)
      ? violations(value, then, context.root, context.path)
      : [];
  }],
]);

function typeOf(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}

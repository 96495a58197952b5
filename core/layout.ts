/**
 * Finds the _layout_ of a body, that is, the positions of the known envelope fields in its JSON
 * text, and checks the fields' types. The codec uses it to validate and edit bodies of any shape.
 *
 * The check works on the text because `JSON.parse` hides two things that the wire contract forbids
 * in these fields: an integer that is written as `1.0`, and a duplicate key whose earlier value has
 * the wrong type. Contract: C46, C65, C68.
 *
 * @module
 */

import { FORBIDDEN_META, MAX_NESTING } from "./contract.ts";
import {
  groupNamesByLength,
  MALFORMED,
  type Member,
  type NamesByLength,
  type ObjectSpan,
  scanObject,
  skipSpace,
  stringAt,
  TOO_DEEP,
} from "./scan.ts";

/** A field's required type, worded for error messages. `null` is always allowed, as "absent". */
type FieldType = "a string" | "an object" | "a 64-bit integer";

/** Maps the names of an object's fields to their required types. */
export type FieldTypes = ReadonlyMap<string, FieldType>;

export const ROOT_TYPES: FieldTypes = new Map<string, FieldType>([
  ["trace_id", "a string"],
  ["data", "an object"],
  ["meta", "an object"],
  ["attempts", "a 64-bit integer"],
  ["dead_letter", "an object"],
]);

const META_TYPES: FieldTypes = new Map<string, FieldType>([
  ["id", "a string"],
  ["queue", "a string"],
  ["lang", "a string"],
  ["schema_version", "a 64-bit integer"],
  ["created_at", "a 64-bit integer"],
]);

const DEAD_LETTER_TYPES: FieldTypes = new Map<string, FieldType>([
  ["reason", "a string"],
  ["error", "a string"],
  ["exception", "a string"],
  ["failed_at", "a 64-bit integer"],
  ["original_queue", "a string"],
  ["attempts", "a 64-bit integer"],
  ["lang", "a string"],
]);

// The fields whose positions a scan records. It skips all others.
const ROOT_NAMES = /* @__PURE__ */ groupNamesByLength([
  ...ROOT_TYPES.keys(),
  "job",
  "urn",
  "timestamp",
]);
const META_NAMES = /* @__PURE__ */ groupNamesByLength([...META_TYPES.keys(), ...FORBIDDEN_META]);
const DEAD_LETTER_NAMES = /* @__PURE__ */ groupNamesByLength([...DEAD_LETTER_TYPES.keys()]);

/** PHP encodes an empty associative array as `[]`, where the envelope needs `{}`. */
const EMPTY_ARRAY_HINT = " but []; PHP's json_encode writes {} for (object) []";

const OPEN_BRACE = 0x7b;
const QUOTE = 0x22;

/**
 * Locates the known top-level fields of a body. If the body is not a single JSON object, returns
 * the reason as a string. Values are not parsed, so success does not prove that the JSON is valid.
 */
export function scanLayout(text: string): ObjectSpan | string {
  const start = skipSpace(text, 0);
  if (start === text.length) return "the body is empty";
  if (text.charCodeAt(start) === 0xfeff) return "the body begins with a byte order mark";
  if (text.charCodeAt(start) !== OPEN_BRACE) return "the body is no JSON object";
  const root = scanObject(text, start, ROOT_NAMES, MAX_NESTING);
  if (root === TOO_DEEP) return `the body nests deeper than ${MAX_NESTING} levels`;
  if (root === MALFORMED || skipSpace(text, root.end) !== text.length) {
    return "the body is no valid JSON";
  }
  return root;
}

/** Locates the known fields inside `meta`. Returns null if `meta` is not an object. */
export function metaSpan(text: string, meta: Member): ObjectSpan | null {
  return scanNestedObject(text, meta, META_NAMES);
}

function scanNestedObject(text: string, member: Member, names: NamesByLength): ObjectSpan | null {
  if (text.charCodeAt(member.valueStart) !== OPEN_BRACE) return null;
  const span = scanObject(text, member.valueStart, names, MAX_NESTING);
  // A number is one of the error codes `MALFORMED` and `TOO_DEEP`.
  return typeof span === "number" ? null : span;
}

/** Finds a field. If its key is duplicated, the last occurrence wins. */
export function lastMember(span: ObjectSpan, name: string): Member | undefined {
  return span.members.findLast((member) => member.name === name);
}

/** Reads a field's value as a string. Returns undefined if it is absent or not a string. */
export function readStringField(text: string, member: Member | undefined): string | undefined {
  return member && stringAt(text, member.valueStart, member.valueEnd);
}

/** Reads a field's value as an integer. Returns null if it is absent or not an int64 literal. */
export function readIntegerField(text: string, member: Member | undefined): number | null {
  if (member === undefined) return null;
  const literal = text.slice(member.valueStart, member.valueEnd);
  return isInt64(literal) ? Number(literal) : null;
}

/** Describes the first field that has the wrong type, or returns null. Contract: C46, C65. */
export function findTypeError(text: string, root: ObjectSpan): string | null {
  for (const member of root.members) {
    const expected = ROOT_TYPES.get(member.name);
    if (expected !== undefined && !matchesType(text, member, expected)) {
      const isEmptyArray = expected === "an object" && text[member.valueStart] === "[" &&
        text[skipSpace(text, member.valueStart + 1)] === "]";
      return `${member.name} is not ${expected}${isEmptyArray ? EMPTY_ARRAY_HINT : ""}`;
    }
    const nestedFieldTypes = typesInside(member.name);
    const problem = nestedFieldTypes && findNestedTypeError(text, member, nestedFieldTypes);
    if (problem) return problem;
  }
  return null;
}

/** Returns the required types inside the top-level field `name`, if it has any. */
export function typesInside(name: string): FieldTypes | undefined {
  return name === "meta" ? META_TYPES : name === "dead_letter" ? DEAD_LETTER_TYPES : undefined;
}

function findNestedTypeError(text: string, parent: Member, fieldTypes: FieldTypes): string | null {
  const names = fieldTypes === META_TYPES ? META_NAMES : DEAD_LETTER_NAMES;
  for (const member of scanNestedObject(text, parent, names)?.members ?? []) {
    const expected = fieldTypes.get(member.name);
    if (expected !== undefined && !matchesType(text, member, expected)) {
      return `${parent.name}.${member.name} is not ${expected}`;
    }
  }
  return null;
}

function matchesType(text: string, { valueStart, valueEnd }: Member, expected: FieldType): boolean {
  if (text.startsWith("null", valueStart)) return true;
  const firstCode = text.charCodeAt(valueStart);
  if (expected === "a string") return firstCode === QUOTE;
  if (expected === "an object") return firstCode === OPEN_BRACE;
  return isInt64(text.slice(valueStart, valueEnd));
}

/** Returns true if a literal has no fraction or exponent, and fits in a signed 64-bit integer. */
function isInt64(literal: string): boolean {
  // An int64 has at most 19 digits and a sign. JSON has no leading zeros, so nothing longer fits.
  if (literal.length > 20 || !/^-?[0-9]+$/.test(literal)) return false;
  if (literal.length < 19) return true;
  const value = BigInt(literal);
  return value >= -(2n ** 63n) && value < 2n ** 63n;
}

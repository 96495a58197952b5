/**
 * Two helpers for schemas that mark personal data with `x-gdpr-sensitive`. `mask` hides the marked
 * fields for logging, and `audit` lists fields that may need a mark.
 *
 * @module
 */

import { isObject } from "../features/schema/json_schema.ts";
import { MarkGraph, markOf } from "../features/schema/marks.ts";
import { parseSchema } from "../features/schema/provider.ts";
import {
  checkNesting,
  type MarkedSchema,
  markedValues,
  readField,
  refuseFaults,
  writeField,
} from "./marked_values.ts";
import { Marks } from "./places.ts";

/** Field names that suggest personal data, as in the BabelQueue contract's own audit. */
// An audit lists unmarked fields whose names sound personal. Contract: C276.
const PERSONAL_NAMES: RegExp =
  /email|e_mail|mail|ssn|phone|msisdn|tckn|national_id|passport|iban|credit_card|card_number|cvv|address|birth|dob/i;

/**
 * Copies a payload with its marked fields masked, for logging. A string keeps its first character,
 * as in `a***`, and any other value becomes `***`. A marked root is masked as a whole. For an ORM
 * model, pass the result of its `toJSON`.
 *
 * @param data The unencrypted payload.
 * @param schema The JSON Schema of the message's URN.
 * @returns The masked copy.
 * @throws {BabelQueueError} `invalid_option` for a mark that cannot be applied; `invalid_data` for
 *   a payload that nests deeper than an envelope may.
 *
 * @example
 * ```ts
 * import { mask } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const schema = { properties: { email: { "x-gdpr-sensitive": true } } };
 * assert.deepEqual(mask({ id: 7, email: "ada@example.com" }, schema), { id: 7, email: "a***" });
 * ```
 */
// A mask is `***`, after the first character if the value is a string. Contract: C275.
export function mask(data: unknown, schema: MarkedSchema): unknown {
  const { root, faults } = new Marks(parseSchema(schema, "a payload"));
  if (root?.marked) return maskValue(data);
  refuseFaults(faults, "mask a payload");
  checkNesting(data);
  // Called only for its check: it throws if a marked field is hidden behind a `toJSON`. That must
  // happen on the original, because the clone has no `toJSON`.
  markedValues(root, data);
  const copy: unknown = structuredClone(data);
  for (const field of markedValues(root, copy)) writeField(field, maskValue(readField(field)));
  return copy;
}

function maskValue(value: unknown): string {
  if (typeof value !== "string") return "***";
  const [firstCharacter = ""] = value;
  return `${firstCharacter}***`;
}

/**
 * Lists the fields whose names suggest personal data, but that no mark covers. An object or array
 * is not listed itself, but its fields are checked.
 *
 * @param schema The JSON Schema.
 * @param names Matches the names that suggest personal data. The default matches names such as
 *   `email`, `phone`, `iban` and `address`.
 * @returns The paths of these fields, sorted. Some can be missing if the schema has more than
 *   10,000 paths.
 *
 * @example
 * ```ts
 * import { audit } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * assert.deepEqual(audit({ properties: { email: { type: "string" }, id: {} } }), ["email"]);
 * ```
 */
// An audit lists unmarked fields whose names sound personal. Contract: C276.
export function audit(schema: MarkedSchema, names: RegExp = PERSONAL_NAMES): string[] {
  const graph = new MarkGraph(schema);
  // The flags `g` and `y` would make `test` stateful.
  const namePattern = new RegExp(names.source, names.flags.replace(/[gy]/g, ""));
  const [personalPaths, markedPaths] = [new Set<string>(), new Set<string>()];
  graph.list((subschema, path, steps) => {
    // A mark may be on any schema that describes the same value, such as the target of a `$ref`.
    const fieldSchemas = graph.together([subschema]);
    if (fieldSchemas.some((candidate) => markOf(candidate) !== null)) markedPaths.add(path);
    const lastStep = steps.at(-1);
    const hasPersonalName = lastStep?.target === "member" &&
      namePattern.test(lastStep.key as string);
    if (hasPersonalName && !fieldSchemas.some(isContainer)) personalPaths.add(path);
    // Descend only into unmarked fields, because a mark covers everything below it.
    return !markedPaths.has(path);
  });
  return [...personalPaths].filter((path) => !markedPaths.has(path)).sort();
}

function isContainer(schema: MarkedSchema): boolean {
  return schema["type"] === "object" || schema["type"] === "array" ||
    isObject(schema["properties"]) || schema["items"] !== undefined;
}

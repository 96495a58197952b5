/**
 * Checks payload schemas: the sections `payload_schema`, `payload_schema_unicode` and `payload_schema_keywords`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { mapProvider, schema, validateSchema } from "../../../../features/schema/mod.ts";
import { record } from "../json.ts";
import type { CaseCheck } from "../run.ts";

/** The two sections with one schema for all cases. Contract: C281, C286. */
export const checkPayloadSchema: CaseCheck = (item) => {
  const violation = validateSchema(record(item.parent, "schema"), item.value["data"]);
  assert.equal(violation === null, item.value["valid"], `the violation is ${violation}`);
};

/** `payload_schema_keywords`: the verdict, and the places that the plugin warns of. Contract: C278, C281. */
export const checkPayloadKeywords: CaseCheck = ({ value }) => {
  const rules = record(value, "schema");
  const violation = validateSchema(rules, value["data"]);
  assert.equal(violation === null, value["valid"], `the violation is ${violation}`);
  const warned: string[] = [];
  schema(mapProvider({ "urn:babel:conformance": rules }), {
    onWarning: (message) => void warned.push(...message.match(/(?<=[:;] )#\S+/g) ?? [message]),
  });
  const expected = (value["warnings"] ?? []) as readonly { pointer: string; keyword: string }[];
  assert.deepEqual(
    warned.sort(),
    expected.map(({ pointer, keyword }) => `#${pointer}/${keyword}`).sort(),
  );
};

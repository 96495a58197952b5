/**
 * Checks the conformance sections `payload_schema`, `payload_schema_unicode` and
 * `payload_schema_keywords` against the JSON Schema validator in `features/schema/`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { mapProvider, schema, validateSchema } from "../../../../features/schema/mod.ts";
import { record } from "../json.ts";
import type { CaseCheck } from "../run.ts";

/**
 * Sections `payload_schema` and `payload_schema_unicode`: only valid data passes the schema that
 * the section's cases share. Contract: C281, C286.
 */
export const checkPayloadSchema: CaseCheck = (item) => {
  const violation = validateSchema(record(item.parent, "schema"), item.value["data"]);
  assert.equal(
    violation === null,
    item.value["valid"],
    `unexpected validation result: ${violation ?? "valid"}`,
  );
};

/**
 * Section `payload_schema_keywords`: only valid data passes the case's schema, and the plugin warns
 * about exactly the expected keywords. Contract: C278, C281.
 */
export const checkPayloadKeywords: CaseCheck = ({ value }) => {
  const rules = record(value, "schema");
  const violation = validateSchema(rules, value["data"]);
  assert.equal(
    violation === null,
    value["valid"],
    `unexpected validation result: ${violation ?? "valid"}`,
  );

  const warnedKeywords: string[] = [];
  schema(mapProvider({ "urn:babel:conformance": rules }), {
    // A warning may list several ignored keywords, each as `#<pointer>/<keyword>`.
    onWarning: (message) =>
      void warnedKeywords.push(...message.match(/(?<=[:;] )#\S+/g) ?? [message]),
  });
  const expected = (value["warnings"] ?? []) as readonly { pointer: string; keyword: string }[];
  assert.deepEqual(
    warnedKeywords.sort(),
    expected.map(({ pointer, keyword }) => `#${pointer}/${keyword}`).sort(),
  );
};

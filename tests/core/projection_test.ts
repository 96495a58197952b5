/**
 * Tests `projectionOf()` (`core/projection.ts`). A body's _projection_ is the set of envelope
 * fields that a transport copies into the broker's native metadata. A _canonical_ body is laid out
 * exactly as the encoder writes it.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { projectionOf } from "../../core/projection.ts";
import { test } from "../fixtures/harness.ts";

const CANONICAL = '{"job":"urn:babel:shop:paid","trace_id":"t-1","data":{"id":7},' +
  '"meta":{"id":"i-1","queue":"shop","lang":"go","schema_version":1,"created_at":1760000000123},' +
  '"attempts":2}';
const PROJECTION = {
  urn: "urn:babel:shop:paid",
  traceId: "t-1",
  messageId: "i-1",
  queue: "shop",
  lang: "go",
  schemaVersion: 1,
  createdAtMs: 1_760_000_000_123,
  attempts: 2,
};

const projectionOfText = (text: string): unknown => projectionOf(bytes(text));

test("a body has the same projection whether it is canonical, reordered or indented", () => {
  assert.deepEqual(projectionOfText(CANONICAL), PROJECTION);
  const { data, ...rest } = JSON.parse(CANONICAL);
  assert.deepEqual(projectionOfText(JSON.stringify({ data, ...rest })), PROJECTION);
  assert.deepEqual(projectionOfText(JSON.stringify(JSON.parse(CANONICAL), null, 1)), PROJECTION);
});

test("a dead letter has the same projection as the original message", () => {
  assert.deepEqual(
    projectionOfText(CANONICAL.replace(/}$/, ',"dead_letter":{"reason":"failed"}}')),
    PROJECTION,
  );
});

// Contract: G4.
test("the projection leaves missing fields empty, and reads the alias urn", () => {
  assert.deepEqual(projectionOfText('{"urn":"u"}'), {
    urn: "u",
    traceId: null,
    messageId: "",
    queue: null,
    lang: "",
    schemaVersion: null,
    createdAtMs: null,
    attempts: 0,
  });
});

// Contract: G4.
test("the projection clamps attempts to the range 0 to 2^53-1", () => {
  const cases = [
    { written: -4, projected: 0 },
    { written: "9223372036854775807", projected: Number.MAX_SAFE_INTEGER },
  ];
  for (const { written, projected } of cases) {
    const projection = projectionOf(bytes(CANONICAL.replace(/2}$/, `${written}}`)));
    assert.equal(projection?.attempts, projected);
  }
});

test("the projection keeps an unsupported schema_version unchanged", () => {
  const other = CANONICAL.replace('"schema_version":1', '"schema_version":2');
  assert.equal(projectionOf(bytes(other))?.schemaVersion, 2);
});

test("an invalid body has no projection, even if its start and end are canonical", () => {
  const infinite = CANONICAL.replace('"id":7', '"id":1e400');
  const broken = CANONICAL.replace('"id":7', '"id":7}');
  const bodies = [
    "",
    "no",
    "[1]",
    "{}",
    '{"job":7}',
    '{"job":"u","attempts":"1"}',
    infinite,
    broken,
  ];
  for (const body of bodies) {
    assert.equal(projectionOfText(body), null, `'${body}' has a projection`);
  }
});

test("a body that is not UTF-8 has no projection", () => {
  assert.equal(projectionOf(Uint8Array.of(0x7b, 0xff, 0x7d)), null);
});

test("the projection takes the last value of a field that is repeated after data", () => {
  const withSecondJob = CANONICAL.replace(',"meta":', ',"job":"urn:babel:shop:sent","meta":');
  assert.equal(projectionOf(bytes(withSecondJob))?.urn, "urn:babel:shop:sent");
});

test("projectionOf() does not read data if the caller says that the body is canonical", () => {
  assert.deepEqual(projectionOf(bytes(CANONICAL), true), PROJECTION);
  const withInvalidData = CANONICAL.replace('"id":7', '"id":1e400');
  assert.deepEqual(projectionOf(bytes(withInvalidData), true), PROJECTION);
});

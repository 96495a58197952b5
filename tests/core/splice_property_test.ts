/**
 * Tests `reemit()` and `reemitText()` (`core/splice.ts`) on generated bodies, against a model of
 * the wire contract. An _edit_ sets `attempts`, or sets or removes `dead_letter`. A _member_ is a
 * field's name and the exact text of its value.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, text } from "../fixtures/bytes.ts";
import type { DeadLetter } from "../../core/envelope.ts";
import { readEnvelope } from "../../core/reading.ts";
import { type Edit, reemit, reemitText } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { acceptedBodies, canonicalBodies, documents } from "./documents.ts";
import { type Node, parseJson, referenceRead } from "./reference.ts";

const BLOCK: DeadLetter = {
  reason: "failed",
  error: 'no "stock"',
  exception: "Error",
  failed_at: 1760000005000,
  original_queue: "shop",
  attempts: 3,
  lang: "node",
};

type Member = readonly [name: string, raw: string];

const FORBIDDEN_META = ["max_retries", "attempts", "source", "ts"];

/** Returns the members that the contract requires after an edit. `urn` is `""` if there is none. */
function expectedMembers(root: Node, urn: string, edit: Edit): Member[] {
  const members = root.members ?? [];
  const lastIndexOf = (name: string): number => members.findLastIndex(([key]) => key === name);
  const jobIndex = lastIndexOf("job");
  const usesAlias = urn !== "" && members[jobIndex]?.[1].text !== urn;
  const alias = members[lastIndexOf("urn")]?.[1].raw ?? "";
  const result: Member[] = [];
  if (usesAlias && jobIndex < 0) result.push(["job", alias]);
  const count: Member | null = edit.attempts === undefined
    ? null
    : ["attempts", String(edit.attempts)];
  const block: Member | null = edit.deadLetter
    ? ["dead_letter", JSON.stringify(edit.deadLetter)]
    : null;
  const keepsDeadLetter = lastIndexOf("dead_letter") >= 0 && edit.deadLetter !== null;
  members.forEach(([name, value], index) => {
    if (name === "timestamp" || (name === "urn" && urn !== "")) return;
    if (name === "dead_letter" && edit.deadLetter === null) return;
    if (name === "job" && usesAlias && index === jobIndex) result.push(["job", alias]);
    else if (name === "attempts" && count && index === lastIndexOf("attempts")) result.push(count);
    else if (name === "dead_letter" && index === lastIndexOf("dead_letter")) {
      if (count && lastIndexOf("attempts") < 0) result.push(count);
      result.push(block ?? [name, value.raw]);
    } else if (name === "meta" && value.kind === "object") result.push([name, expectedMeta(value)]);
    else result.push([name, value.raw]);
  });
  if (!keepsDeadLetter) {
    if (count && lastIndexOf("attempts") < 0) result.push(count);
    if (block) result.push(block);
  }
  return result;
}

/** Returns the exact text of `meta`, or a list of its remaining members if any is forbidden. */
function expectedMeta(meta: Node): string {
  const kept = (meta.members ?? []).filter(([name]) => !FORBIDDEN_META.includes(name));
  return kept.length === meta.members?.length ? meta.raw : formatMemberList(kept);
}

/** Formats members so that they can be compared regardless of the whitespace between them. */
function formatMemberList(members: readonly (readonly [string, Node])[]): string {
  return `list ${JSON.stringify(members.map(([name, value]) => [name, value.raw]))}`;
}

/** Returns an edited body's members, formatted as a list wherever the expected member is. */
function actualMembers(text: string, expected: readonly Member[]): Member[] {
  return (parseJson(text).members ?? []).map(([name, value], index) => [
    name,
    expected[index]?.[1].startsWith("list ") ? formatMemberList(value.members ?? []) : value.raw,
  ]);
}

const edits: fc.Arbitrary<Edit> = fc.record({
  attempts: fc.nat({ max: 20 }),
  deadLetter: fc.constantFrom(null, BLOCK),
}, { requiredKeys: [] });

test("reemit() applies the edit, removes forbidden fields and preserves the text of all other values", async () => {
  await fc.assert(
    fc.property(documents, edits, (json, edit) => {
      const reference = referenceRead(json);
      if (reference === null) {
        assert.throws(() => reemitText(json, edit), { code: "invalid_envelope" });
        return;
      }
      const root = parseJson(json);
      const result = reemitText(json, edit);
      const expected = expectedMembers(root, reference.urn, edit);
      assert.deepEqual(actualMembers(result, expected), expected, json);
      assert.equal(text(reemit(bytes(json), edit)), result);
      if (readEnvelope(json).validate().canonical) {
        const canonicalEdit = { ...edit, canonical: true };
        assert.equal(reemitText(json, canonicalEdit), result);
        assert.equal(text(reemit(bytes(json), canonicalEdit)), result);
      }
    }),
    { numRuns: 4000 },
  );
});

const jsonObjects = fc.dictionary(
  fc.string({ unit: "grapheme" }),
  fc.jsonValue({ stringUnit: "grapheme" }),
);

test("reemit() preserves any JSON in data or in an unknown field, byte for byte", async () => {
  await fc.assert(
    fc.property(jsonObjects, fc.nat({ max: 1_000_000 }), (data, attempts) => {
      const payload = JSON.stringify(data);
      const before = bytes(canonicalBodies(payload, "0"));
      const after = bytes(canonicalBodies(payload, String(attempts)));
      assert.deepEqual(reemit(before, { attempts }), after);
      assert.deepEqual(reemit(before, { attempts, canonical: true }), after);
      const withUnknownField = `{"x":${payload},"job":"u","attempts":1}`;
      assert.equal(reemitText(withUnknownField, { attempts: 1 }), withUnknownField);
    }),
  );
});

test("reemit() with an unchanged count returns a compact body byte for byte", async () => {
  await fc.assert(
    fc.property(acceptedBodies, ({ body, attempts }) => {
      assert.equal(readEnvelope(body).validate().status, "ok");
      assert.equal(reemitText(body, { attempts }), body);
      assert.equal(reemitText(body, {}), body);
    }),
    { numRuns: 500 },
  );
});

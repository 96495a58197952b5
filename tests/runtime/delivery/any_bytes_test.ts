/**
 * A property test of how the worker reads bodies (`runtime/delivery/examine.ts`).
 *
 * Any body either reaches its handler or is dead-lettered. The dead letter of a _poison_ body,
 * which is not a valid envelope, preserves that body's bytes. So does the dead letter of an unknown
 * URN, except for the members that every republish edits, such as `attempts`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { reemit } from "../../../core/splice.ts";
import * as fc from "fast-check";
import { bytes, text } from "../../fixtures/bytes.ts";
import { canonicalBodies, documents } from "../../core/documents.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  envelope,
  parseBody,
  queuedBodies,
  withClient,
} from "../../fixtures/client.ts";

/** Two of the URNs that the generated documents have. */
const HANDLED_URNS = ["urn:babel:shop:paid", "u"];

const document = documents.map(bytes);
/** Random bytes, a JSON document, another schema version, or a document with one byte changed. */
const anyBody: fc.Arbitrary<Uint8Array> = fc.oneof(
  fc.uint8Array({ maxLength: 64 }),
  document,
  document,
  fc.constantFrom("0", "2", "null").map((version) =>
    bytes(canonicalBodies().replace('"schema_version":1', `"schema_version":${version}`))
  ),
  fc.tuple(document, fc.nat(), fc.nat(255)).map(([whole, position, value]) => {
    const changed = whole.slice();
    if (changed.length > 0) changed[position % changed.length] = value;
    return changed;
  }),
);

/** Returns the URN by which a body is routed, or null if the body is poison. */
function urnOf(sent: Uint8Array, strict: boolean): string | null {
  const { status, versionSupported } = readEnvelope(sent).validate();
  if (status !== "ok" || !versionSupported) return null;
  const decoded = EnvelopeCodec.decode(sent);
  return strict && !EnvelopeCodec.accepts(decoded) ? null : EnvelopeCodec.urn(decoded);
}

/** Asserts that a dead letter has the sent body in `raw`, or is that body plus `dead_letter`. */
function assertPreservesBody(record: string, sent: Uint8Array): void {
  const { raw, raw_encoding } = parseBody(record);
  if (raw_encoding === "base64") {
    assert.deepEqual(Uint8Array.from(atob(String(raw)), (byte) => byte.charCodeAt(0)), sent);
  } else if (typeof raw === "string") {
    assert.deepEqual(bytes(raw), sent);
  } else {
    const deadLetterIndex = record.lastIndexOf('"dead_letter":{"reason"');
    const withoutDeadLetter = record.slice(0, deadLetterIndex).replace(/,$/, "") + "}";
    const trimmed = text(sent).replace(/^[ \t\r\n]+|[ \t\r\n]+$/g, "");
    // Whitespace is kept around members, but not inside an empty object. Contract: C116, C327.
    assert.equal(withoutDeadLetter, trimmed.replace(/^\{[ \t\r\n]+\}$/, "{}"));
  }
}

for (const strict of [false, true]) {
  const mode = strict ? "with strict" : "without strict";
  test(`any body is handled or dead-lettered, and the worker continues, ${mode}`, async () => {
    const assertHandledOrDeadLettered = async (sent: Uint8Array[]): Promise<void> => {
      await withClient({ maxAttempts: 1, deadLetter: true, strict }, async (fixture) => {
        const { bq, transport, clock } = fixture;
        const handledUrns: string[] = [];
        for (const urn of [...HANDLED_URNS, "last"]) {
          bq.handle(urn, (_, ctx) => void handledUrns.push(ctx.urn));
        }
        for (const body of sent) await bq.publishRaw("shop", body);
        // This valid message shows that the worker has survived the others.
        await bq.publishRaw("shop", bytes(envelope({ job: '"last"' })));
        await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);

        const urns = sent.map((body) => urnOf(body, strict));
        assert.deepEqual(handledUrns, [
          ...urns.filter((urn) => HANDLED_URNS.includes(urn ?? "")),
          "last",
        ]);
        const records = await queuedBodies(transport, "shop.dlq");
        assert.equal(handledUrns.length + records.length, sent.length + 1);
        const poisonRecords = records.filter((record) =>
          /"dead_letter":\{"reason":"poison"/.test(record)
        );
        const poisonBodies = sent.filter((_, n) => urns[n] === null);
        assert.equal(poisonRecords.length, poisonBodies.length);
        for (const [n, body] of poisonBodies.entries()) {
          assertPreservesBody(poisonRecords[n]!, body);
        }

        const unknownRecords = records.filter((record) => !poisonRecords.includes(record));
        const unknownBodies = sent.filter((_, n) =>
          urns[n] !== null && !HANDLED_URNS.includes(urns[n]!)
        );
        for (const [n, body] of unknownBodies.entries()) {
          // `reemit` edits these two members, and preserves the payload byte for byte. Contract: C56.
          const { attempts, dead_letter: deadLetter } = JSON.parse(unknownRecords[n]!);
          assert.equal(unknownRecords[n], text(reemit(body, { attempts, deadLetter })));
        }
      });
    };
    const batches = fc.array(anyBody, { minLength: 30, maxLength: 30 });
    await fc.assert(fc.property(batches, assertHandledOrDeadLettered), { numRuns: 20 });
  });
}

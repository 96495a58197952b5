/**
 * Checks which members of an envelope survive a hop, for the conformance sections `roundtrip`,
 * `forbidden_keys` and `extension_write`, and the `reemit` mode of `trim`.
 *
 * A _hop_ reads a message and writes it again, as a retry does. Every hop runs twice: by encoding
 * the decoded object like an application (`core/codec.ts`), and by editing the bytes like a worker
 * (`core/splice.ts`).
 *
 * @module
 */

import assert from "node:assert/strict";
import { bytes, strictText } from "../../../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../../../core/codec.ts";
import { annotate, deadLetterBlock } from "../../../../core/dead_letter.ts";
import type { Envelope, IncomingEnvelope, JsonObject } from "../../../../core/envelope.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { reemit } from "../../../../core/splice.ts";
import {
  assertAbsent,
  assertPreserved,
  assertSameJson,
  follow,
  isRecord,
  list,
  member,
  record,
  string,
} from "../json.ts";
import type { CaseCheck } from "../run.ts";
import { bodyOf, decodeBoth, pointers, UUID_V4 } from "./codec.ts";

interface DeadLetterStep {
  readonly reason: string;
  readonly originalQueue: string;
}

interface Hop {
  /** The value of `attempts` after the hop. By default it is unchanged. */
  readonly attempts?: number;
  /** If set, the hop also adds a `dead_letter` member. */
  readonly deadLetter?: DeadLetterStep | undefined;
}

/** Runs a hop with `encode()` and with `reemit()`, and returns each parsed output with a label. */
function hop(
  body: Uint8Array,
  envelope: IncomingEnvelope,
  { attempts, deadLetter }: Hop,
): readonly (readonly [label: string, document: unknown])[] {
  const withAttempts = { ...envelope, ...(attempts === undefined ? {} : { attempts }) } as Envelope;
  const object = deadLetter === undefined
    ? withAttempts
    : annotate(withAttempts, deadLetter.reason, deadLetter.originalQueue, { error: "boom" });
  const block = deadLetter === undefined ? undefined : deadLetterBlock({
    reason: deadLetter.reason,
    error: new Error("boom"),
    originalQueue: deadLetter.originalQueue,
    attempts: attempts ?? 0,
    failedAtMs: 1_790_000_000_000,
  });
  const reemitted = reemit(body, {
    ...(attempts === undefined ? {} : { attempts }),
    ...(block === undefined ? {} : { deadLetter: block }),
  });
  const written = strictText(reemitted);
  return [
    ["after encode()", JSON.parse(EnvelopeCodec.encode(object))],
    ["after reemit()", JSON.parse(written)],
  ];
}

/**
 * Sections `roundtrip` and `trim` (mode `reemit`): a hop that increments `attempts` keeps and drops
 * the expected members. Contract: C31, C55–C57, C83.
 */
export const checkReemit: CaseCheck = (item, suite) => {
  const body = bodyOf(item, suite);
  const { envelope, warnings } = decodeBoth(body);
  assert.ok(envelope !== undefined, "decode threw");
  if (item.block === "cases" && item.value["mode"] === undefined) {
    assert.ok(EnvelopeCodec.accepts(envelope), "the codec does not accept the envelope");
    assert.equal(
      warnings.length,
      0,
      `unexpected warnings: ${warnings.map(({ pointer }) => pointer)}`,
    );
  }
  const attempts = (readEnvelope(body).attempts ?? 0) + 1;
  const deadLetter = deadLetterStep(member(item.value, "apply_dead_letter"));
  for (const [label, document] of hop(body, envelope, { attempts, deadLetter })) {
    const expected = member(item.value, "expect_attempts");
    if (expected !== undefined) assertPreserved(document, { "/attempts": expected }, label);
    assertPreserved(document, member(item.value, "expect_preserved") ?? {}, label);
    assertAbsent(document, list(item.value, "expect_absent_after_reencode"), label);
    if (deadLetter === undefined) continue;
    const block = follow(document, "/dead_letter");
    assert.ok(block.found && isRecord(block.value), `${label}: no dead_letter object`);
    const expectedBlock = member(item.value, "expect_dead_letter") ?? {};
    assert.ok(isRecord(expectedBlock), "expect_dead_letter is not an object");
    for (const [name, value] of Object.entries(expectedBlock)) {
      assertSameJson(block.value[name], value, `${label}: dead_letter.${name}`);
    }
  }
};

function deadLetterStep(value: unknown): DeadLetterStep | undefined {
  if (value === undefined) return undefined;
  assert.ok(isRecord(value), "apply_dead_letter is not an object");
  return { reason: string(value, "reason"), originalQueue: string(value, "original_queue") };
}

/**
 * Section `forbidden_keys`: a body with a forbidden key is accepted with a warning, and a hop drops
 * the key. Contract: C32, C85.
 */
export const checkForbiddenKey: CaseCheck = (item, suite) => {
  assert.equal(item.value["expect"], "warn", `unknown expectation '${item.value["expect"]}'`);
  const body = bodyOf(item, suite);
  const decoded = decodeBoth(body);
  assert.ok(decoded.envelope !== undefined, "decode threw");
  assert.ok(EnvelopeCodec.accepts(decoded.envelope), "the codec does not accept the envelope");
  const key = string(item.value, "forbidden_key");
  assert.ok(pointers(decoded).includes(key), `no warning names ${key}: ${pointers(decoded)}`);
  const warning = decoded.warnings.find(({ pointer }) => pointer === key);
  assert.ok(
    warning!.message.includes(key),
    `the warning does not name ${key}: ${warning!.message}`,
  );
  const validation = readEnvelope(body).validate();
  assert.ok(
    validation.warnings.some(({ pointer }) => pointer === key),
    `the worker has no warning for ${key}: ${JSON.stringify(validation.warnings)}`,
  );
  for (const [label, document] of hop(body, decoded.envelope, {})) {
    assertAbsent(document, list(item.value, "expect_absent_after_reencode"), label);
    assertPreserved(document, member(item.value, "expect_preserved") ?? {}, label);
  }
};

/**
 * Section `extension_write`: extra `meta` members passed to `make()` are encoded, decode without
 * warnings, and survive a hop. Contract: C51, C85.
 */
export const checkExtensionWrite: CaseCheck = (item) => {
  const meta = record(item.value, "meta");
  const queue = string(item.value, "queue");
  const newEnvelope = EnvelopeCodec.make(
    string(item.value, "urn"),
    record(item.value, "data") as JsonObject,
    { queue, meta },
  );
  const encoded = EnvelopeCodec.encode(newEnvelope);
  const expected = member(item.value, "expect_envelope");
  const document: unknown = JSON.parse(encoded);
  assertPreserved(document, expected, "the first encode");
  assertCoreMeta(document, queue, "the first encode");

  const body = bytes(encoded);
  const { envelope, warnings } = decodeBoth(body);
  assert.ok(
    envelope !== undefined && EnvelopeCodec.accepts(envelope),
    "the codec does not accept the envelope",
  );
  assert.equal(
    warnings.length,
    0,
    `unexpected warnings: ${warnings.map(({ pointer }) => pointer)}`,
  );
  for (const [label, afterHop] of hop(body, envelope, { attempts: 1 })) {
    assertPreserved(afterHop, expected, label);
    assertPreserved(afterHop, { "/attempts": 1 }, label);
    assertSameJson(follow(afterHop, "/meta"), follow(document, "/meta"), `${label}: meta`);
  }
};

/** Asserts that a new envelope has the standard `meta` members, and that `attempts` is 0. */
function assertCoreMeta(document: unknown, queue: string, what: string): void {
  assertPreserved(
    document,
    { "/meta/queue": queue, "/meta/lang": "node", "/meta/schema_version": 1, "/attempts": 0 },
    what,
  );
  const id = follow(document, "/meta/id");
  assert.ok(
    id.found && UUID_V4.test(String(id.value)),
    `${what}: meta.id is not a UUID: ${JSON.stringify(id)}`,
  );
  const created = follow(document, "/meta/created_at");
  assert.ok(
    created.found && Number.isSafeInteger(created.value),
    `${what}: meta.created_at is not an integer: ${JSON.stringify(created)}`,
  );
}

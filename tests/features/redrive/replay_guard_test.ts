/**
 * Tests signed replay markers (`features/redrive/marker.ts` and `guard.ts`).
 *
 * A _marker_ is the header `bq-replay-bypass`, which makes a handler skip its `ctx.effect()` calls.
 * `redrive()` signs it as `v1.<key id>.<expiry>.<signature>`, and `replayGuard()` verifies it. The
 * guard's _policy_ decides whether effects run if the marker is invalid.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { BabelQueue, memory } from "@bq/core";
import {
  isReplay,
  redrive,
  replayGuard,
  type ReplayGuardOptions,
  type SignedBypassOptions,
  stripReplay,
} from "@bq/core/redrive";
import { fakeClock, recorder } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

const NOW_MS = 1_760_000_000_000;
/** A marker is valid for one day by default. */
const EXPIRY_MS = NOW_MS + 86_400_000;
const k1 = Uint8Array.from({ length: 32 }, (_, index) => index);
const k2 = btoa("2".repeat(32));
const BODY = '{"job":"u","trace_id":"t/1","data":{},"meta":{"id":"é-1"},"attempts":0}';

/** Both markers were computed independently, with Python's `hmac` module. */
const MARKER = "v1.k1.1760086400000.ef/XOheJ1IFNFdlrlZ/xpo0VmptfOy/fWYse/fZcpwc=";
const MARKER_WITHOUT_IDS = "v1.k1.1760086400000.MXYpulPyKyPbzMdjnKiM0Lmzzm8d4TLhO/NitFvc82U=";

/** Redrives `body` to "orders", and returns the marker that it was given. */
async function sign(body: string, bypass: SignedBypassOptions): Promise<string> {
  const bq = new BabelQueue(memory(), { clock: fakeClock(NOW_MS) });
  await bq.publishRaw("dlq", bytes(body));
  await redrive(bq, "dlq", { toQueue: "orders", bypass });
  const [moved] = await Array.fromAsync(bq.peek("orders"));
  await bq.close();
  return moved!.headers["bq-replay-bypass"]!;
}

interface DeliveryOptions extends ReplayGuardOptions {
  readonly marker?: string;
  readonly body?: string;
  readonly queue?: string;
  readonly nowMs?: number;
}

interface Outcome {
  /** Whether the handler's effect was "run" or "skipped". */
  readonly effects: string;
  /** The key id of each `replayVerified` event. */
  readonly keyIds: readonly string[];
  /** The problem of each `replayUnverified` event. */
  readonly problems: readonly string[];
}

/** The expected outcome for a valid marker. */
function verifiedWith(keyId: string): Outcome {
  return { effects: "skipped", keyIds: [keyId], problems: [] };
}

/**
 * Delivers one message through the guard. Asserts that an earlier plugin and the guard's warnings
 * agree with what happened to the handler's effect.
 */
async function deliver(given: DeliveryOptions): Promise<Outcome> {
  const { marker = MARKER, body = BODY, queue = "orders", nowMs = NOW_MS, ...guard } = given;
  const seen = recorder();
  const bq = new BabelQueue(memory(), { queue, clock: fakeClock(nowMs), onEvent: seen });
  let effects = "skipped";
  let seenByEarlierPlugin: { replay: boolean; hasMarker: boolean } | undefined;
  bq.use((ctx, next) => {
    seenByEarlierPlugin = { replay: ctx.replay, hasMarker: isReplay(ctx.headers) };
    return next();
  });
  bq.use(replayGuard({ keys: { k1 }, ...guard }));
  bq.handle("u", (_, ctx) => ctx.effect(() => effects = "run"));
  await bq.publishRaw(queue, bytes(body), { headers: { "bq-replay-bypass": marker } });
  assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
  await bq.close();

  const wasSkipped = effects === "skipped";
  assert.deepEqual(seenByEarlierPlugin, { replay: wasSkipped, hasMarker: wasSkipped });
  const unverified = seen.of("replayUnverified");
  for (const event of unverified) {
    assert.equal(event.level, "warn");
    assert.equal(event.effects, effects);
  }
  const keyIds = seen.of("replayVerified").map(({ keyId }) => keyId);
  return { effects, keyIds, problems: unverified.map(({ problem }) => problem) };
}

const DOCUMENTED_MARKERS = [
  { what: "a message with ids", body: BODY, marker: MARKER },
  { what: "a message without ids", body: '{"job":"u"}', marker: MARKER_WITHOUT_IDS },
];

for (const { what, body, marker } of DOCUMENTED_MARKERS) {
  test(`redrive() writes the documented marker for ${what}, and replayGuard() accepts it (C204)`, async () => {
    const page = readFileSync(new URL("../../../docs/contract/tools.md", import.meta.url), "utf8");
    assert.ok(page.includes(marker), `docs/contract/tools.md does not contain ${marker}`);
    assert.equal(await sign(body, { keys: { k1 } }), marker);
    assert.deepEqual(await deliver({ body, marker, nowMs: EXPIRY_MS - 1 }), verifiedWith("k1"));
  });
}

const INVALID_MARKERS: readonly { what: string; given: DeliveryOptions; problem: string }[] = [
  { what: "is unsigned", given: { marker: "1" }, problem: "unsigned" },
  { what: "is truncated", given: { marker: MARKER.slice(0, -4) }, problem: "unsigned" },
  {
    what: "has another version",
    given: { marker: MARKER.replace("v1", "v2") },
    problem: "unsigned",
  },
  {
    what: "names an unknown key",
    given: { marker: MARKER.replace("k1", "constructor") },
    problem: "unknownKey",
  },
  {
    what: "has a changed key id",
    given: { marker: MARKER.replace("k1", "x"), keys: { x: k1 } },
    problem: "badSignature",
  },
  {
    what: "has a changed expiry",
    given: { marker: MARKER.replace(".17", ".27") },
    problem: "badSignature",
  },
  { what: "was signed with another secret", given: { keys: { k1: k2 } }, problem: "badSignature" },
  {
    what: "is on another message",
    given: { body: BODY.replace("é-1", "é-2") },
    problem: "badSignature",
  },
  {
    what: "is in another trace",
    given: { body: BODY.replace("t/1", "t/2") },
    problem: "badSignature",
  },
  { what: "is on another queue", given: { queue: "billing" }, problem: "badSignature" },
  {
    what: "has a character moved from its queue to its trace id",
    given: { body: BODY.replace("t/1", "t/1o"), queue: "rders" },
    problem: "badSignature",
  },
  { what: "has expired", given: { nowMs: EXPIRY_MS }, problem: "expired" },
];

for (const { what, given, problem } of INVALID_MARKERS) {
  test(`if a marker ${what}, replayGuard() runs effects unless its policy is 'warn' or 'off'`, async () => {
    assert.deepEqual(await deliver(given), { effects: "run", keyIds: [], problems: [problem] });
    assert.deepEqual(await deliver({ ...given, policy: "warn" }), {
      effects: "skipped",
      keyIds: [],
      problems: [problem],
    });
    assert.deepEqual(await deliver({ ...given, policy: "off" }), {
      effects: "skipped",
      keyIds: [],
      problems: [],
    });
  });
}

test("replayGuard() ignores a message without a marker", async () => {
  assert.deepEqual(await deliver({ marker: "" }), { effects: "run", keyIds: [], problems: [] });
});

test("replayGuard() accepts a body that PHP escaped and another SDK reordered", async () => {
  const body = '{"attempts":1, "meta":{"id":"\\u00e9-1"}, "trace_id":"t\\/1", "job":"u"}';
  assert.deepEqual(await deliver({ body }), verifiedWith("k1"));
});

test("replayGuard() accepts both keys during a rotation, each until its ttlMs", async () => {
  const keys = { k1, k2 };
  const marker = await sign(BODY, { keys, current: "k2", ttlMs: 10 });
  assert.deepEqual(await deliver({ keys }), verifiedWith("k1"));
  assert.deepEqual(await deliver({ keys, marker }), verifiedWith("k2"));
  assert.deepEqual(await deliver({ keys, marker, nowMs: NOW_MS + 10 }), {
    effects: "run",
    keyIds: [],
    problems: ["expired"],
  });
});

/** If a row has a secret, its pattern matches the whole message, to prove the secret absent. */
const INVALID_KEYS = [
  { what: "missing keys", keys: undefined, message: /at least one id to a key/ },
  {
    what: "a key without an id",
    keys: k2,
    message:
      /^Cannot verify replay markers: 'keys' must be an object that maps at least one id to a key$/,
  },
  { what: "an undefined key", keys: { a: undefined }, message: /must be bytes or base64$/ },
  {
    what: "a key that is not base64",
    keys: { a: "a secret" },
    message: /^Cannot use the replay key 'a': it is not base64: character 2 is a space$/,
  },
  {
    what: "a short key",
    keys: { a: k1.slice(1) },
    message: /^Cannot use the replay key 'a': it is 31 bytes long, but the minimum is 32$/,
  },
  {
    what: "a key id with a dot",
    keys: { "a.b": k1 },
    message:
      /^Cannot use the replay key 'a\.b': its id must be 1 to 64 letters, digits, '-' or '_'$/,
  },
];

for (const { what, keys, message } of INVALID_KEYS) {
  test(`replayGuard() throws for ${what}, without revealing a secret`, () => {
    assert.throws(() => replayGuard({ keys: keys as never }), { code: "invalid_option", message });
  });
}

test("stripReplay() returns a copy of the headers without any spelling of the marker (C203)", () => {
  const headers = Object.freeze({ "BQ-Replay-Bypass": "1", bq_replay_bypass: "1", tenant: "7" });
  assert.deepEqual(stripReplay(headers), { tenant: "7" });
  assert.deepEqual(stripReplay(new Headers(headers)), { tenant: "7" });
  assert.deepEqual(stripReplay(undefined), {});
});

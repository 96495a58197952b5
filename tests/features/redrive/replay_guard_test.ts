/**
 * The signed replay marker: its vectors, the policies of the guard, and the filter for gateways.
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
const EXPIRY_MS = NOW_MS + 86_400_000;
const k1 = Uint8Array.from({ length: 32 }, (_, index) => index);
const k2 = btoa("2".repeat(32));
const BODY = '{"job":"u","trace_id":"t/1","data":{},"meta":{"id":"é-1"},"attempts":0}';

/** Both markers come from the `hmac` module of Python. */
const MARKER = "v1.k1.1760086400000.ef/XOheJ1IFNFdlrlZ/xpo0VmptfOy/fWYse/fZcpwc=";
const MARKER_WITHOUT_IDS = "v1.k1.1760086400000.MXYpulPyKyPbzMdjnKiM0Lmzzm8d4TLhO/NitFvc82U=";

async function sign(body: string, bypass: SignedBypassOptions): Promise<string> {
  const bq = new BabelQueue(memory(), { clock: fakeClock(NOW_MS) });
  await bq.publishRaw("dlq", bytes(body));
  await redrive(bq, "dlq", { toQueue: "orders", bypass });
  const [moved] = await Array.fromAsync(bq.peek("orders"));
  await bq.close();
  return moved!.headers["bq-replay-bypass"]!;
}

interface Case extends ReplayGuardOptions {
  readonly marker?: string;
  readonly body?: string;
  readonly queue?: string;
  readonly nowMs?: number;
}

/** Delivers one message; returns `run` or `skipped` for its effect, then the reports of the guard. */
async function deliver(given: Case): Promise<string[]> {
  const { marker = MARKER, body = BODY, queue = "orders", nowMs = NOW_MS, ...guard } = given;
  const seen = recorder();
  const bq = new BabelQueue(memory(), { queue, clock: fakeClock(nowMs), onEvent: seen });
  let effects = "skipped";
  let outer: boolean[] = [];
  bq.use((ctx, next) => {
    outer = [ctx.replay, isReplay(ctx.headers)];
    return next();
  });
  bq.use(replayGuard({ keys: { k1 }, ...guard }));
  bq.handle("u", (_, ctx) => ctx.effect(() => effects = "run"));
  await bq.publishRaw(queue, bytes(body), { headers: { "bq-replay-bypass": marker } });
  assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
  await bq.close();
  assert.deepEqual(outer, Array(2).fill(effects === "skipped"), "an earlier plugin sees the same");
  const unverified = seen.of("replayUnverified");
  for (const event of unverified) assert.deepEqual([event.level, event.effects], ["warn", effects]);
  const keyIds = seen.of("replayVerified").map(({ keyId }) => keyId);
  return [effects, ...keyIds, ...unverified.map(({ problem }) => problem)];
}

test("redrive() writes the documented markers, and replayGuard() accepts them (C204)", async () => {
  const page = readFileSync(new URL("../../../docs/contract/tools.md", import.meta.url), "utf8");
  for (const [body, marker] of [[BODY, MARKER], ['{"job":"u"}', MARKER_WITHOUT_IDS]] as const) {
    assert.ok(page.includes(marker));
    assert.equal(await sign(body, { keys: { k1 } }), marker);
    assert.deepEqual(await deliver({ body, marker, nowMs: EXPIRY_MS - 1 }), ["skipped", "k1"]);
  }
});

const INVALID: readonly [title: string, given: Case, problem: string][] = [
  ["is unsigned", { marker: "1" }, "unsigned"],
  ["is cut", { marker: MARKER.slice(0, -4) }, "unsigned"],
  ["has another version", { marker: MARKER.replace("v1", "v2") }, "unsigned"],
  ["names an unknown key", { marker: MARKER.replace("k1", "constructor") }, "unknownKey"],
  ["has a changed key id", { marker: MARKER.replace("k1", "x"), keys: { x: k1 } }, "badSignature"],
  ["has a changed expiry", { marker: MARKER.replace(".17", ".27") }, "badSignature"],
  ["was signed with another secret", { keys: { k1: k2 } }, "badSignature"],
  ["is on another message", { body: BODY.replace("é-1", "é-2") }, "badSignature"],
  ["is in another trace", { body: BODY.replace("t/1", "t/2") }, "badSignature"],
  ["is on another queue", { queue: "billing" }, "badSignature"],
  ["has shifted fields", { body: BODY.replace("t/1", "t/1o"), queue: "rders" }, "badSignature"],
  ["has expired", { nowMs: EXPIRY_MS }, "expired"],
];

for (const [title, given, problem] of INVALID) {
  test(`replayGuard() applies its policy to a marker that ${title}`, async () => {
    assert.deepEqual(await deliver(given), ["run", problem]);
    assert.deepEqual(await deliver({ ...given, policy: "warn" }), ["skipped", problem]);
    assert.deepEqual(await deliver({ ...given, policy: "off" }), ["skipped"]);
  });
}

test("replayGuard() ignores a message without a marker", async () => {
  assert.deepEqual(await deliver({ marker: "" }), ["run"]);
});

test("replayGuard() accepts a body that PHP escaped and another SDK reordered", async () => {
  const body = '{"attempts":1, "meta":{"id":"\\u00e9-1"}, "trace_id":"t\\/1", "job":"u"}';
  assert.deepEqual(await deliver({ body }), ["skipped", "k1"]);
});

test("replayGuard() accepts both keys during a rotation, each until its ttlMs", async () => {
  const keys = { k1, k2 };
  const marker = await sign(BODY, { keys, current: "k2", ttlMs: 10 });
  assert.deepEqual(await deliver({ keys }), ["skipped", "k1"]);
  assert.deepEqual(await deliver({ keys, marker }), ["skipped", "k2"]);
  assert.deepEqual(await deliver({ keys, marker, nowMs: NOW_MS + 10 }), ["run", "expired"]);
});

test("replayGuard() rejects wrong keys without showing them", () => {
  const cases: [unknown, RegExp][] = [
    [undefined, /at least one id to a key/],
    [
      k2,
      /^Cannot verify replay markers: 'keys' must be an object that maps at least one id to a key$/,
    ],
    [{ a: undefined }, /must be bytes or base64$/],
    [
      { a: "a secret" },
      /^Cannot use the replay key 'a': it is not base64: character 2 is a space$/,
    ],
    [{ a: k1.slice(1) }, /31 bytes long, but the minimum is 32/],
    [{ "a.b": k1 }, /its id must be/],
  ];
  for (const [keys, message] of cases) {
    assert.throws(() => replayGuard({ keys: keys as never }), { code: "invalid_option", message });
  }
});

test("stripReplay() removes each spelling of the marker from a copy (C203)", () => {
  const headers = Object.freeze({ "BQ-Replay-Bypass": "1", bq_replay_bypass: "1", tenant: "7" });
  assert.deepEqual(stripReplay(headers), { tenant: "7" });
  assert.deepEqual(stripReplay(new Headers(headers)), { tenant: "7" });
  assert.deepEqual(stripReplay(undefined), {});
});

/**
 * Worked cases of the contract on the legacy layout.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { BabelQueue } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { reemit } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  sampleBodyWith,
} from "../../../contract/vectors.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, type FixtureOptions, utf8 } from "../fixture.ts";
import { TokenPin } from "../token_pin.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const NOW = 1_760_000_000;
const T1 = "0123456789abcdef0123456789abcdef";
const T2 = "fedcba9876543210fedcba9876543210";
const FB0 = JSON.stringify({
  __bq_frame: 1,
  headers: { traceparent: SAMPLE_TRACEPARENT },
  body: SAMPLE_BODY,
});

function vector(
  name: string,
  run: (fixture: Fixture, tokens: TokenPin) => Promise<void>,
  options: Partial<FixtureOptions> = {},
): void {
  test(name, async () => {
    const tokens = new TokenPin();
    const fixture = await Fixture.open(broker().port, {
      layout: "legacy",
      bytes: tokens.bytes,
      ...options,
    });
    try {
      await run(fixture, tokens);
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

async function ack(fixture: Fixture, delivery: Delivery): Promise<string> {
  return await settleOne(await fixture.subscription(), delivery, { kind: "ack" });
}

async function retry(fixture: Fixture, delivery: Delivery, attempts: number): Promise<string> {
  const body = reemit(delivery.body, { attempts });
  return await settleOne(await fixture.subscription(), delivery, {
    kind: "retry",
    body,
    attempts,
    delayMs: 60_000,
  });
}

async function deadLetter(fixture: Fixture, delivery: Delivery, record: string): Promise<string> {
  return await settleOne(await fixture.subscription(), delivery, {
    kind: "deadLetter",
    record: bytes(record),
    queue: fixture.transport.policy.deadLetterQueue(fixture.queue),
    reason: "failed",
  });
}

// Contract: C306, C310, R80.
vector("a publish appends the body, framed when there are headers", async (fixture) => {
  const headers = { traceparent: SAMPLE_TRACEPARENT };
  await fixture.transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
    body: bytes(SAMPLE_BODY),
    headers,
  }]);
  assert.deepEqual((await fixture.readKeys()).ready, [SAMPLE_BODY, FB0]);
  assert.equal(FB0.length, 388);
});

// Contract: C162, R62.
vector("a delayed publish is refused and writes nothing", async (fixture) => {
  const messages = [{ body: bytes(SAMPLE_BODY) }, { body: bytes(SAMPLE_BODY), delayMs: 1 }];
  await assert.rejects(fixture.transport.publish(fixture.queue, messages), { code: "unsupported" });
  assert.deepEqual((await fixture.readKeys()).ready, []);
});

// Contract: C321, R60.
vector("a reserve moves the job and writes its deadline", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  fixture.now = NOW + 0.9;
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), SAMPLE_BODY);
  const { ready, processing, deadlines } = await fixture.readKeys();
  assert.deepEqual(ready, []);
  assert.deepEqual(processing, [SAMPLE_BODY]);
  assert.match(deadlines[0]!.member, /^[0-9a-f]{32}:/);
  assert.deepEqual(deadlines.map(({ member, score }) => [member.slice(33), score]), [
    [SAMPLE_BODY, NOW + 90],
  ]);
});

vector("a reserve on an empty queue writes nothing", async (fixture) => {
  assert.deepEqual(await fixture.reserve(5), []);
  const { processing, deadlines } = await fixture.readKeys();
  assert.deepEqual([processing, deadlines], [[], []]);
});

// Contract: R63.
vector("first in, first out", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY, "X", "Y"] });
  assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
  assert.deepEqual((await fixture.reserve(5)).map(({ body }) => latinText(body)), ["X", "Y"]);
  assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY, "X", "Y"]);
});

vector("the second ack touches nothing", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  assert.equal(await ack(fixture, delivery), "settled");
  const { processing, deadlines } = await fixture.readKeys();
  assert.deepEqual([processing, deadlines], [[], []]);
  assert.equal(await ack(fixture, delivery), "expired");
});

// Contract: R85.
vector("a late ack leaves another worker's identical copy", async (fixture, tokens) => {
  const late = await tokens.reserve(fixture, T1, SAMPLE_BODY);
  await fixture.writeKeys({
    processing: [SAMPLE_BODY],
    deadlines: [{ member: `${T2}:${SAMPLE_BODY}`, score: NOW + 90 }],
  });
  const before = await fixture.readKeys();
  assert.equal(await ack(fixture, late), "expired");
  assert.deepEqual(await fixture.readKeys(), before);
});

vector("malformed members only lose their deadline", async (fixture) => {
  const malformed = [`zz:${SAMPLE_BODY}`, `${T1}${SAMPLE_BODY}`, `${T1.slice(1)}:${SAMPLE_BODY}`];
  await fixture.writeKeys({
    processing: [SAMPLE_BODY],
    deadlines: malformed.map((member) => ({ member, score: 1 })),
  });
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), {
    ...EMPTY,
    processing: [SAMPLE_BODY],
  });
});

vector("the sweep accepts any characters in a token", async (fixture) => {
  const token = "Z".repeat(32);
  await fixture.writeKeys({
    processing: [SAMPLE_BODY],
    deadlines: [{ member: `${token}:${SAMPLE_BODY}`, score: 1 }],
  });
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), { ...EMPTY, ready: [SAMPLE_BODY] });
});

vector("the sweep removes an orphan and requeues nothing", async (fixture) => {
  await fixture.writeKeys({ deadlines: [{ member: `${T1}:GONE`, score: 1 }] });
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), EMPTY);
});

// Contract: R68, R77.
vector("the sweep moves a message to the tail, unchanged and uncounted", async (fixture) => {
  await fixture.writeKeys({
    ready: ["X"],
    processing: [BODY_AFTER_ONE_ATTEMPT],
    deadlines: [{ member: `${T1}:${BODY_AFTER_ONE_ATTEMPT}`, score: 1 }],
  });
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), { ...EMPTY, ready: ["X", BODY_AFTER_ONE_ATTEMPT] });
  await fixture.reserveOne();
  assert.deepEqual({ ...(await fixture.reserveOne()).counting }, {});
});

vector("the batch size bounds one sweep", async (fixture) => {
  const members = ["a", "b", "c"];
  await fixture.writeKeys({
    processing: members,
    deadlines: members.map((raw, at) => ({ member: `${T1}:${raw}`, score: at + 1 })),
  });
  const back: number[] = [];
  for (let n = 0; n < 3; n++) {
    await fixture.migrateOnce();
    back.push((await fixture.readKeys()).ready.length);
  }
  assert.deepEqual(back, [1, 2, 3]);
}, { migrationBatchSize: 1 });

vector("a raw value begins behind the first colon", async (fixture) => {
  await fixture.writeKeys({
    processing: ["a:b:c"],
    deadlines: [{ member: `${T1}:a:b:c`, score: 1 }],
  });
  await fixture.migrate();
  assert.deepEqual((await fixture.readKeys()).ready, ["a:b:c"]);
});

vector("a retry goes to the tail, whatever delay it has", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY, "X"] });
  const delivery = await fixture.reserveOne();
  assert.equal(await retry(fixture, delivery, 1), "settled");
  assert.deepEqual(await fixture.readKeys(), { ...EMPTY, ready: ["X", BODY_AFTER_ONE_ATTEMPT] });
});

// Contract: C308, R82, R83.
vector("a retry keeps its headers, a return keeps every byte", async (fixture) => {
  const spaced = FB0.replace('"headers":', '"headers": ');
  await fixture.writeKeys({ ready: [spaced] });
  const delivery = await fixture.reserveOne();
  assert.deepEqual({ ...delivery.headers }, { traceparent: SAMPLE_TRACEPARENT });
  assert.equal(latinText(delivery.body), SAMPLE_BODY);
  assert.equal(
    await settleOne(await fixture.subscription(), delivery, { kind: "return" }),
    "settled",
  );
  assert.deepEqual((await fixture.readKeys()).ready, [spaced]);
  await retry(fixture, await fixture.reserveOne(), 1);
  const framed = JSON.stringify({
    __bq_frame: 1,
    headers: { traceparent: SAMPLE_TRACEPARENT },
    body: BODY_AFTER_ONE_ATTEMPT,
  });
  assert.deepEqual((await fixture.readKeys()).ready, [framed]);
});

vector(
  "only the owner of the reservation writes the record, once",
  async (fixture, tokens) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    assert.equal(await deadLetter(fixture, delivery, '{"record":1}'), "settled");
    assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
    assert.deepEqual(await fixture.readKeys(), EMPTY);
    const late = await tokens.reserve(fixture, T1, SAMPLE_BODY);
    assert.equal(await deadLetter(fixture, late, '{"record":2}'), "expired");
    assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
  },
);

// Contract: R76.
vector("the sweep recovers a message whose record cannot be written", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  const before = await fixture.readKeys();
  await fixture.server.call("SET", fixture.deadLetterKey, "no list");
  await assert.rejects(deadLetter(fixture, delivery, "{}"), { code: "settle_write_failed" });
  assert.deepEqual(await fixture.readKeys(), before);
  fixture.now = NOW + 90;
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), { ...EMPTY, ready: [SAMPLE_BODY] });
});

for (
  const [label, set] of [
    ["by default", {}],
    ["with dead-lettering", { deadLetter: true }],
    ["where unknown URNs are deleted", { onUnknownUrn: "delete" }],
    ["switched off", { deadLetter: false }],
  ] as const
) {
  // Contract: R78, R83.
  test(`poison becomes a record ${label}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "legacy" });
    const bq = new BabelQueue(redis(broker().url), {
      queue: fixture.queue,
      onEvent: () => {},
      ...set,
    });
    try {
      await bq.publishRaw(fixture.queue, bytes("not json"));
      await bq.publishRaw(fixture.queue, bytes('{"x":1}'), { headers: { tenant: "7" } });
      await bq.consume();
      const [plain, framed] = await fixture.deadLetters();
      assert.match(plain!, /^\{"raw":"not json","dead_letter":\{"reason":"poison",/);
      const { __bq_frame, headers, body } = JSON.parse(framed!);
      assert.deepEqual([__bq_frame, headers], [1, { tenant: "7" }]);
      assert.match(body, /^\{"x":1,"dead_letter":\{"reason":"poison",/);
      assert.deepEqual(await fixture.readKeys(), EMPTY);
    } finally {
      await bq.close();
      await fixture.close();
    }
  }, { ignore });
}

// Contract: R79.
vector("requeueUnexpiring() requeues messages without a deadline", async (fixture) => {
  await fixture.writeKeys({
    processing: [SAMPLE_BODY, "kept"],
    deadlines: [
      { member: `${T2}:${SAMPLE_BODY}`, score: Infinity },
      { member: `${T1}:GONE`, score: Infinity },
      { member: `${T1}:kept`, score: NOW + 90 },
    ],
  });
  assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 2);
  assert.deepEqual(await fixture.readKeys(), {
    ...EMPTY,
    ready: [SAMPLE_BODY],
    processing: ["kept"],
    deadlines: [{ member: `${T1}:kept`, score: NOW + 90 }],
  });
});

vector("10,000 tokens are 32 lowercase hex characters, none twice", async (fixture) => {
  const bodies = Array.from({ length: 10_000 }, (_, at) => `job-${at}`);
  await fixture.writeKeys({ ready: bodies });
  while ((await fixture.reserve(500)).length > 0);
  const { deadlines } = await fixture.readKeys();
  const tokens = deadlines.map(({ member }) => member.slice(0, 33));
  assert.ok(tokens.every((token) => /^[0-9a-f]{32}:$/.test(token)));
  assert.equal(new Set(tokens).size, 10_000);
}, { batchSize: 500 });

vector("a token that the server did not use serves the next reservation", async (fixture) => {
  const drawn: number[] = [];
  const pin = new TokenPin();
  const counted = await Fixture.open(broker().port, {
    layout: "legacy",
    bytes: (length) => {
      drawn.push(length);
      return pin.bytes(length);
    },
  });
  try {
    for (let n = 0; n < 5; n++) assert.deepEqual(await counted.reserve(10), []);
    assert.deepEqual(drawn, [160]);
  } finally {
    await counted.close();
  }
  await fixture.migrate();
});

vector("retryAfterMs null writes +inf, and that is never swept", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  assert.equal(delivery.leaseUntilMs, undefined);
  assert.equal((await fixture.readKeys()).deadlines[0]!.score, Infinity);
  fixture.now = 9_999_999_999;
  await fixture.migrate();
  assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY]);
  assert.equal((await fixture.subscription()).extend, undefined);
  assert.equal(await ack(fixture, delivery), "settled");
}, { retryAfterMs: null });

vector("bytes that are no UTF-8 pass through every step", async (fixture) => {
  const raw = "\xff\x00\xfe:\x80";
  await fixture.writeKeys({ ready: [raw] });
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), raw);
  fixture.now = NOW + 90;
  assert.equal(latinText((await fixture.reserveOne()).body), raw);
  assert.equal(await ack(fixture, delivery), "expired");
});

vector("two copies of one message are two reservations", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY, SAMPLE_BODY] });
  const [first, second] = await fixture.reserve(2);
  assert.equal(await ack(fixture, first!), "settled");
  assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY]);
  assert.equal(await ack(fixture, second!), "settled");
  assert.deepEqual(await fixture.readKeys(), EMPTY);
});

vector("non-ASCII bodies keep their bytes inside a frame", async (fixture) => {
  const body = sampleBodyWith({ data: '"data":{"name":"größe/\u2028✓"}' });
  await fixture.transport.publish(fixture.queue, [{ body: bytes(body), headers: { t: "ü" } }]);
  assert.deepEqual((await fixture.readKeys()).ready, [
    utf8(JSON.stringify({ __bq_frame: 1, headers: { t: "ü" }, body })),
  ]);
  assert.equal(latinText((await fixture.reserveOne()).body), utf8(body));
});

const EMPTY: Awaited<ReturnType<Fixture["readKeys"]>> = {
  ready: [],
  processing: [],
  delayed: [],
  reserved: [],
  deadlines: [],
  notify: 0,
};

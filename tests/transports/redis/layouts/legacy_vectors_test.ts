/**
 * Tests the legacy layout (`transports/redis/layouts/legacy.ts` and its Lua scripts) against the
 * worked examples of the contract, by reading and writing a queue's keys directly.
 *
 * A _reserve_ moves a value from the `ready` list to the `processing` list, and adds the _member_
 * `token:value` to the sorted set `deadlines`. The score is the second at which the lease expires,
 * so a score of 1 expired long ago. The _sweep_ (`fixture.migrate()`) requeues expired messages.
 * A _frame_ is the JSON object that wraps a body and its headers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { BabelQueue } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { reemit } from "../../../../core/splice.ts";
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
/** The initial time of the fixture's clock, in seconds. */
const NOW = 1_760_000_000;
/** The default of `retryAfterMs`, in seconds. */
const LEASE_SECONDS = 90;
/** A member starts with a 32-character token and a colon. */
const TOKEN_PREFIX_LENGTH = 33;
const TOKEN_1 = "0123456789abcdef0123456789abcdef";
const TOKEN_2 = "fedcba9876543210fedcba9876543210";
const SAMPLE_FRAME = JSON.stringify({
  __bq_frame: 1,
  headers: { traceparent: SAMPLE_TRACEPARENT },
  body: SAMPLE_BODY,
});

const EMPTY_KEYS: Awaited<ReturnType<Fixture["readKeys"]>> = {
  ready: [],
  processing: [],
  delayed: [],
  reserved: [],
  deadlines: [],
  notify: 0,
};

/** Registers a test that runs on a new queue with the legacy layout. */
function legacyTest(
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
legacyTest("a publish appends the body, framed when there are headers", async (fixture) => {
  const headers = { traceparent: SAMPLE_TRACEPARENT };
  await fixture.transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
    body: bytes(SAMPLE_BODY),
    headers,
  }]);
  assert.deepEqual((await fixture.readKeys()).ready, [SAMPLE_BODY, SAMPLE_FRAME]);
  // The length pins the sample frame, which this file builds from shared constants.
  assert.equal(SAMPLE_FRAME.length, 388);
});

// Contract: C162, R62.
legacyTest(
  "publish() rejects a batch with a delayed message, and writes nothing",
  async (fixture) => {
    const messages = [{ body: bytes(SAMPLE_BODY) }, { body: bytes(SAMPLE_BODY), delayMs: 1 }];
    await assert.rejects(fixture.transport.publish(fixture.queue, messages), {
      code: "unsupported",
    });
    assert.deepEqual((await fixture.readKeys()).ready, []);
  },
);

// Contract: C321, R60.
legacyTest(
  "a reserve moves the message to processing, and rounds its deadline down to a second",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    fixture.now = NOW + 0.9;
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), SAMPLE_BODY);
    const { ready, processing, deadlines } = await fixture.readKeys();
    assert.deepEqual(ready, []);
    assert.deepEqual(processing, [SAMPLE_BODY]);
    assert.match(deadlines[0]!.member, /^[0-9a-f]{32}:/);
    assert.deepEqual(
      deadlines.map(({ member, score }) => ({ value: member.slice(TOKEN_PREFIX_LENGTH), score })),
      [{ value: SAMPLE_BODY, score: NOW + LEASE_SECONDS }],
    );
  },
);

legacyTest("a reserve on an empty queue writes nothing", async (fixture) => {
  assert.deepEqual(await fixture.reserve(5), []);
  const { processing, deadlines } = await fixture.readKeys();
  assert.deepEqual({ processing, deadlines }, { processing: [], deadlines: [] });
});

// Contract: R63.
legacyTest("messages are reserved first in, first out", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY, "X", "Y"] });
  assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
  assert.deepEqual((await fixture.reserve(5)).map(({ body }) => latinText(body)), ["X", "Y"]);
  assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY, "X", "Y"]);
});

legacyTest(
  "an ack removes the reservation, and a second ack returns 'expired' and changes nothing",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    assert.equal(await ack(fixture, delivery), "settled");
    const { processing, deadlines } = await fixture.readKeys();
    assert.deepEqual({ processing, deadlines }, { processing: [], deadlines: [] });
    assert.equal(await ack(fixture, delivery), "expired");
    assert.deepEqual(await fixture.readKeys(), EMPTY_KEYS);
  },
);

// Contract: R85.
legacyTest(
  "a late ack does not remove an identical message that another worker has reserved",
  async (fixture, tokens) => {
    const late = await tokens.reserve(fixture, TOKEN_1, SAMPLE_BODY);
    await fixture.writeKeys({
      processing: [SAMPLE_BODY],
      deadlines: [{ member: `${TOKEN_2}:${SAMPLE_BODY}`, score: NOW + LEASE_SECONDS }],
    });
    const before = await fixture.readKeys();
    assert.equal(await ack(fixture, late), "expired");
    assert.deepEqual(await fixture.readKeys(), before);
  },
);

legacyTest(
  "the sweep removes malformed members, and leaves the processing list unchanged",
  async (fixture) => {
    const malformed = [
      `zz:${SAMPLE_BODY}`, // The token is far too short.
      `${TOKEN_1}${SAMPLE_BODY}`, // The colon is missing.
      `${TOKEN_1.slice(1)}:${SAMPLE_BODY}`, // The token is one character too short.
    ];
    await fixture.writeKeys({
      processing: [SAMPLE_BODY],
      deadlines: malformed.map((member) => ({ member, score: 1 })),
    });
    await fixture.migrate();
    assert.deepEqual(await fixture.readKeys(), {
      ...EMPTY_KEYS,
      processing: [SAMPLE_BODY],
    });
  },
);

legacyTest("the sweep accepts any characters in a token", async (fixture) => {
  const token = "Z".repeat(32);
  await fixture.writeKeys({
    processing: [SAMPLE_BODY],
    deadlines: [{ member: `${token}:${SAMPLE_BODY}`, score: 1 }],
  });
  await fixture.migrate();
  assert.deepEqual(await fixture.readKeys(), { ...EMPTY_KEYS, ready: [SAMPLE_BODY] });
});

legacyTest(
  "the sweep removes a deadline whose message is gone, and requeues nothing",
  async (fixture) => {
    await fixture.writeKeys({ deadlines: [{ member: `${TOKEN_1}:GONE`, score: 1 }] });
    await fixture.migrate();
    assert.deepEqual(await fixture.readKeys(), EMPTY_KEYS);
  },
);

// Contract: R68, R77.
legacyTest(
  "the sweep requeues an expired message at the tail, and does not count an attempt",
  async (fixture) => {
    await fixture.writeKeys({
      ready: ["X"],
      processing: [BODY_AFTER_ONE_ATTEMPT],
      deadlines: [{ member: `${TOKEN_1}:${BODY_AFTER_ONE_ATTEMPT}`, score: 1 }],
    });
    await fixture.migrate();
    assert.deepEqual(await fixture.readKeys(), {
      ...EMPTY_KEYS,
      ready: ["X", BODY_AFTER_ONE_ATTEMPT],
    });
    await fixture.reserveOne();
    assert.deepEqual({ ...(await fixture.reserveOne()).counting }, {});
  },
);

legacyTest("with a migrationBatchSize of 1, each sweep requeues one message", async (fixture) => {
  const values = ["a", "b", "c"];
  await fixture.writeKeys({
    processing: values,
    deadlines: values.map((value, index) => ({ member: `${TOKEN_1}:${value}`, score: index + 1 })),
  });
  const readyCounts: number[] = [];
  for (let n = 0; n < 3; n++) {
    await fixture.migrateOnce();
    readyCounts.push((await fixture.readKeys()).ready.length);
  }
  assert.deepEqual(readyCounts, [1, 2, 3]);
}, { migrationBatchSize: 1 });

legacyTest("the sweep requeues the whole value if the value contains colons", async (fixture) => {
  await fixture.writeKeys({
    processing: ["a:b:c"],
    deadlines: [{ member: `${TOKEN_1}:a:b:c`, score: 1 }],
  });
  await fixture.migrate();
  assert.deepEqual((await fixture.readKeys()).ready, ["a:b:c"]);
});

legacyTest(
  "a retry is requeued at the tail immediately, even if it has a delay",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY, "X"] });
    const delivery = await fixture.reserveOne();
    assert.equal(await retry(fixture, delivery, 1), "settled");
    assert.deepEqual(await fixture.readKeys(), {
      ...EMPTY_KEYS,
      ready: ["X", BODY_AFTER_ONE_ATTEMPT],
    });
  },
);

// Contract: C308, R82, R83.
legacyTest(
  "a returned frame keeps every byte, and a retried frame keeps its headers",
  async (fixture) => {
    // The extra space would disappear if the frame were encoded again.
    const spaced = SAMPLE_FRAME.replace('"headers":', '"headers": ');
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
  },
);

legacyTest(
  "dead-lettering writes one record, and writes none if the reservation is gone",
  async (fixture, tokens) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    assert.equal(await deadLetter(fixture, delivery, '{"record":1}'), "settled");
    assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
    assert.deepEqual(await fixture.readKeys(), EMPTY_KEYS);

    const late = await tokens.reserve(fixture, TOKEN_1, SAMPLE_BODY);
    assert.equal(await deadLetter(fixture, late, '{"record":2}'), "expired");
    assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
  },
);

// Contract: R76.
legacyTest(
  "the sweep recovers a message whose dead-letter record cannot be written",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    const before = await fixture.readKeys();
    await fixture.server.call("SET", fixture.deadLetterKey, "no list");
    await assert.rejects(deadLetter(fixture, delivery, "{}"), { code: "settle_write_failed" });
    assert.deepEqual(await fixture.readKeys(), before);
    fixture.now = NOW + LEASE_SECONDS;
    await fixture.migrate();
    assert.deepEqual(await fixture.readKeys(), { ...EMPTY_KEYS, ready: [SAMPLE_BODY] });
  },
);

const POISON_SETTINGS = [
  { when: "by default", options: {} },
  { when: "if deadLetter is true", options: { deadLetter: true } },
  { when: "even if onUnknownUrn is 'delete'", options: { onUnknownUrn: "delete" } },
  { when: "even if deadLetter is false", options: { deadLetter: false } },
] as const;
for (const { when, options } of POISON_SETTINGS) {
  // Contract: R78, R83.
  test(`a poison message is dead-lettered with its headers ${when}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "legacy" });
    const bq = new BabelQueue(redis(broker().url), {
      queue: fixture.queue,
      onEvent: () => {},
      ...options,
    });
    try {
      await bq.publishRaw(fixture.queue, bytes("not json"));
      await bq.publishRaw(fixture.queue, bytes('{"x":1}'), { headers: { tenant: "7" } });
      await bq.consume();
      const [plain, framed] = await fixture.deadLetters();
      assert.match(plain!, /^\{"raw":"not json","dead_letter":\{"reason":"poison",/);
      const { __bq_frame, headers, body } = JSON.parse(framed!);
      assert.equal(__bq_frame, 1);
      assert.deepEqual(headers, { tenant: "7" });
      assert.match(body, /^\{"x":1,"dead_letter":\{"reason":"poison",/);
      assert.deepEqual(await fixture.readKeys(), EMPTY_KEYS);
    } finally {
      await bq.close();
      await fixture.close();
    }
  }, { ignore });
}

// Contract: R79.
legacyTest(
  "requeueUnexpiring() requeues only messages whose leases never expire",
  async (fixture) => {
    await fixture.writeKeys({
      processing: [SAMPLE_BODY, "kept"],
      deadlines: [
        { member: `${TOKEN_2}:${SAMPLE_BODY}`, score: Infinity },
        { member: `${TOKEN_1}:GONE`, score: Infinity },
        { member: `${TOKEN_1}:kept`, score: NOW + LEASE_SECONDS },
      ],
    });
    // The count includes the member whose message is gone.
    assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 2);
    assert.deepEqual(await fixture.readKeys(), {
      ...EMPTY_KEYS,
      ready: [SAMPLE_BODY],
      processing: ["kept"],
      deadlines: [{ member: `${TOKEN_1}:kept`, score: NOW + LEASE_SECONDS }],
    });
  },
);

legacyTest(
  "10,000 reservations get distinct tokens of 32 lowercase hex characters",
  async (fixture) => {
    const bodies = Array.from({ length: 10_000 }, (_, at) => `job-${at}`);
    await fixture.writeKeys({ ready: bodies });
    let batch: readonly Delivery[];
    do {
      batch = await fixture.reserve(500);
    } while (batch.length > 0);
    const { deadlines } = await fixture.readKeys();
    const tokens = deadlines.map(({ member }) => member.slice(0, TOKEN_PREFIX_LENGTH));
    for (const token of tokens) assert.match(token, /^[0-9a-f]{32}:$/);
    assert.equal(new Set(tokens).size, 10_000);
  },
  { batchSize: 500 },
);

legacyTest(
  "a reserve that finds no message keeps its tokens for the next reserve",
  async (fixture) => {
    const requestedLengths: number[] = [];
    const pin = new TokenPin();
    const countingFixture = await Fixture.open(broker().port, {
      layout: "legacy",
      bytes: (length) => {
        requestedLengths.push(length);
        return pin.bytes(length);
      },
    });
    try {
      for (let n = 0; n < 5; n++) assert.deepEqual(await countingFixture.reserve(10), []);
      // Only the first reserve requests random bytes: 12 for each of its 10 tokens.
      assert.deepEqual(requestedLengths, [120]);
    } finally {
      await countingFixture.close();
    }
    await fixture.migrate();
  },
);

legacyTest(
  "with retryAfterMs null, the deadline is +inf and the sweep never requeues the message",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    assert.equal(delivery.leaseUntilMs, undefined);
    assert.equal((await fixture.readKeys()).deadlines[0]!.score, Infinity);
    fixture.now = 9_999_999_999;
    await fixture.migrate();
    assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY]);
    assert.equal((await fixture.subscription()).extend, undefined);
    assert.equal(await ack(fixture, delivery), "settled");
  },
  { retryAfterMs: null },
);

legacyTest(
  "a body that is not UTF-8 is delivered unchanged, also after its lease expires",
  async (fixture) => {
    const raw = "\xff\x00\xfe:\x80";
    await fixture.writeKeys({ ready: [raw] });
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), raw);
    fixture.now = NOW + LEASE_SECONDS;
    assert.equal(latinText((await fixture.reserveOne()).body), raw);
    assert.equal(await ack(fixture, delivery), "expired");
  },
);

legacyTest("two identical messages are reserved and acknowledged separately", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY, SAMPLE_BODY] });
  const [first, second] = await fixture.reserve(2);
  assert.equal(await ack(fixture, first!), "settled");
  assert.deepEqual((await fixture.readKeys()).processing, [SAMPLE_BODY]);
  assert.equal(await ack(fixture, second!), "settled");
  assert.deepEqual(await fixture.readKeys(), EMPTY_KEYS);
});

legacyTest("non-ASCII bodies keep their bytes inside a frame", async (fixture) => {
  const body = sampleBodyWith({ data: '"data":{"name":"größe/\u2028✓"}' });
  await fixture.transport.publish(fixture.queue, [{ body: bytes(body), headers: { t: "ü" } }]);
  assert.deepEqual((await fixture.readKeys()).ready, [
    utf8(JSON.stringify({ __bq_frame: 1, headers: { t: "ü" }, body })),
  ]);
  assert.equal(latinText((await fixture.reserveOne()).body), utf8(body));
});

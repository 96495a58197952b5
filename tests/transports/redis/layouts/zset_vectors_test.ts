/**
 * Tests the zset layout (`transports/redis/layouts/zset.ts` and its Lua scripts) against worked
 * examples of the contract.
 *
 * Reserving a _job_ moves it from the ready list to the reserved set. Its entry there, the
 * _member_, has `attempts` raised by one. The script either re-encodes the job with _cjson_,
 * Redis's JSON library, or _splices_ in the new digits. A _migration_ moves due jobs to the ready
 * list. `notify` is the number of wake-up tokens for idle workers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { reemit } from "../../../../core/splice.ts";
import { recorder } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { redis } from "@bq/redis";
import { delayedScore } from "../../../../transports/redis/layouts/layout.ts";
import { zsetKeys } from "../../../../transports/redis/layouts/zset.ts";
import { bytes, latin, latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  sampleBodyWith,
} from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { Fixture, type FixtureOptions, utf8 } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
/** The fixture's initial time, in Unix seconds. */
const NOW = 1_760_000_000;
const DEFAULT_LEASE_SECONDS = 90;

/** Registers a test with its own queue. By default it reserves with cjson, as Laravel does. */
function testOnQueue(
  name: string,
  run: (fixture: Fixture) => Promise<void>,
  options: Partial<FixtureOptions> = {},
): void {
  test(name, async () => {
    const fixture = await Fixture.open(broker().port, {
      layout: "zset",
      reserve: "cjson",
      ...options,
    });
    try {
      await run(fixture);
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

async function retry(fixture: Fixture, delivery: Delivery, attempts: number): Promise<string> {
  return await settleOne(await fixture.subscription(), delivery, {
    kind: "retry",
    body: reemit(delivery.body, { attempts }),
    attempts,
    delayMs: 0,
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

// Contract: G1.
testOnQueue("publish() appends the body and one wake-up token", async (fixture) => {
  await fixture.transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  const { ready, notify } = await fixture.readKeys();
  assert.deepEqual(ready, [SAMPLE_BODY]);
  assert.equal(notify, 1);
});

// Contract: R5.
testOnQueue("publish() drops headers without an error", async (fixture) => {
  const headers = { traceparent: SAMPLE_TRACEPARENT };
  const [outcome] = await fixture.transport.publish(fixture.queue, [{
    body: bytes(SAMPLE_BODY),
    headers,
  }]);
  assert.equal(outcome!.status, "confirmed");
  assert.deepEqual((await fixture.readKeys()).ready, [SAMPLE_BODY]);
});

// Contract: C163.
test("delayedScore() rounds a delay up, and the current time down, to whole seconds", () => {
  assert.equal(delayedScore(NOW * 1_000, 200), NOW + 1);
  assert.equal(delayedScore(NOW * 1_000, 1_000), NOW + 1);
  assert.equal(delayedScore(NOW * 1_000, 1_010), NOW + 2);
  assert.equal(delayedScore(NOW * 1_000 + 999, 1_000), NOW + 1);
});

// Contract: G55.
testOnQueue(
  "a delayed job is delivered once the clock reaches its score, and not before",
  async (fixture) => {
    await fixture.writeKeys({ delayed: [{ member: SAMPLE_BODY, score: NOW + 2 }] });
    fixture.now = NOW + 1.999;
    assert.deepEqual(await fixture.reserve(), []);
    assert.deepEqual((await fixture.readKeys()).delayed, [{ member: SAMPLE_BODY, score: NOW + 2 }]);
    fixture.now = NOW + 2;
    assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
  },
);

testOnQueue(
  "a reserve delivers the job unchanged, and stores a member with one more attempt",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY], notify: 1 });
    fixture.now = NOW + 0.9;
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), SAMPLE_BODY);
    const { ready, reserved, notify } = await fixture.readKeys();
    assert.deepEqual(ready, []);
    assert.equal(notify, 0);
    assert.equal(reserved[0]!.score, NOW + DEFAULT_LEASE_SECONDS);
    const member = JSON.parse(reserved[0]!.member);
    // cjson re-encodes the empty array `tags` as an empty object.
    assert.deepEqual(member, {
      ...JSON.parse(SAMPLE_BODY),
      attempts: 1,
      data: { id: 7, tags: {} },
    });
  },
);

testOnQueue("a spliced member differs from its job only in attempts", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY], notify: 1 });
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), SAMPLE_BODY);
  assert.deepEqual((await fixture.readKeys()).reserved, [{
    member: BODY_AFTER_ONE_ATTEMPT,
    score: NOW + DEFAULT_LEASE_SECONDS,
  }]);
}, { reserve: "splice" });

// Contract: R40.
testOnQueue("acknowledging a delivery a second time returns 'expired'", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  const subscription = await fixture.subscription();
  assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
  assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "expired");
  assert.deepEqual((await fixture.readKeys()).reserved, []);
});

// Contract: R18.
testOnQueue(
  "a delivery can be acknowledged even if cjson changed other bytes of its member",
  async (fixture) => {
    const body = sampleBodyWith({ data: '"data":{"id":7,"tags":[],"path":"a/b"}' });
    await fixture.writeKeys({ ready: [body] });
    const delivery = await fixture.reserveOne();
    const [reservation] = (await fixture.readKeys()).reserved;
    assert.notEqual(reservation!.member, body.replace('"attempts":0', '"attempts":1'));
    assert.equal(
      await settleOne(await fixture.subscription(), delivery, { kind: "ack" }),
      "settled",
    );
  },
);

testOnQueue(
  "a retry stores its body unchanged in the delayed set, and is delivered from there",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    fixture.now = NOW + 5.1;
    assert.equal(await retry(fixture, delivery, 1), "settled");
    const { reserved, delayed } = await fixture.readKeys();
    assert.deepEqual(reserved, []);
    assert.deepEqual(delayed, [{ member: BODY_AFTER_ONE_ATTEMPT, score: NOW + 5 }]);
    assert.equal(latinText((await fixture.reserveOne()).body), BODY_AFTER_ONE_ATTEMPT);
  },
);

test(
  "a job that fails three times is dead-lettered with 3 attempts in body and dead_letter",
  async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    const seen = recorder();
    const bq = new BabelQueue(
      redis({ url: broker().url, layout: "zset" }),
      { queue: fixture.queue, deadLetter: true, maxAttempts: 3, onEvent: seen },
    );
    try {
      const runs: { attemptsInBody: number; attempt: number }[] = [];
      bq.handle("urn:babel:shop:paid", (_, ctx) => {
        runs.push({ attemptsInBody: ctx.envelope.attempts, attempt: ctx.attempt });
        throw new Error("fails always");
      });
      await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
      await bq.consume();
      await bq.close();

      assert.deepEqual(runs, [
        { attemptsInBody: 0, attempt: 1 },
        { attemptsInBody: 1, attempt: 2 },
        { attemptsInBody: 2, attempt: 3 },
      ]);
      const [record] = await fixture.deadLetters();
      const { attempts, dead_letter } = JSON.parse(record!);
      assert.equal(attempts, 3);
      assert.equal(dead_letter.attempts, 3);
      assert.equal(await fixture.server.call("LLEN", `${fixture.deadLetterKey}:notify`), 1);
    } finally {
      await bq.close();
      await fixture.close();
    }
  },
  { ignore },
);

// Contract: R41.
testOnQueue(
  "a retry returns 'expired' and writes nothing if the reservation is gone",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    await fixture.writeKeys({});
    assert.equal(await retry(fixture, delivery, 1), "expired");
    assert.deepEqual((await fixture.readKeys()).delayed, []);
  },
);

// Contract: R45.
testOnQueue(
  "dead-lettering returns 'expired' and writes nothing if the reservation is gone",
  async (fixture) => {
    await fixture.writeKeys({ ready: [SAMPLE_BODY] });
    const delivery = await fixture.reserveOne();
    await fixture.writeKeys({});
    assert.equal(await deadLetter(fixture, delivery, "{}"), "expired");
    assert.deepEqual(await fixture.deadLetters(), []);
  },
);

for (
  const { when, options } of [
    { when: "by default", options: {} },
    { when: "with deadLetter: true", options: { deadLetter: true } },
    { when: "even with onUnknownUrn: 'delete'", options: { onUnknownUrn: "delete" } },
    { when: "even with deadLetter: false", options: { deadLetter: false } },
  ] as const
) {
  // Contract: R44, R50.
  test(`a poison message is dead-lettered ${when}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset", reserve: "cjson" });
    const bq = new BabelQueue(
      redis({ url: broker().url, layout: "zset", reserve: "cjson" }),
      { queue: fixture.queue, onEvent: () => {}, ...options },
    );
    try {
      let calls = 0;
      bq.handle("urn:babel:shop:paid", () => void calls++);
      await bq.publishRaw(fixture.queue, bytes("not json"));
      await bq.consume();
      assert.equal(calls, 0);
      const records = await fixture.deadLetters();
      assert.equal(records.length, 1);
      assert.match(records[0]!, /^\{"raw":"not json","dead_letter":\{"reason":"poison",/);
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    } finally {
      await bq.close();
      await fixture.close();
    }
  }, { ignore });
}

/** Bodies whose `attempts` the script cannot raise, by description. */
const UNCOUNTABLE_BODIES: Readonly<Record<string, string>> = {
  "plain text": "not json",
  "an empty body": "",
  "a body without attempts": sampleBodyWith({ attempts: "" }),
  "a body whose attempts is null": sampleBodyWith({ attempts: '"attempts":null' }),
  "a body whose attempts is true": sampleBodyWith({ attempts: '"attempts":true' }),
  "a body whose attempts is a string": sampleBodyWith({ attempts: '"attempts":"abc"' }),
  "a body whose attempts is an array": sampleBodyWith({ attempts: '"attempts":[1]' }),
  "a body whose attempts is a numeric string (R36)": sampleBodyWith({ attempts: '"attempts":"3"' }),
  "a body with a number too large for a double": sampleBodyWith({ data: '"data":{"n":1e400}' }),
  "a body nested 1,001 levels deep": `${'{"attempts":0,"a":'}${"[".repeat(1_000)}${
    "]".repeat(1_000)
  }}`,
  "a body whose attempts is so large that adding 1 changes nothing": '{"attempts":1e+17}',
  "a header frame": JSON.stringify({
    __bq_frame: 1,
    headers: { traceparent: SAMPLE_TRACEPARENT },
    body: SAMPLE_BODY,
  }),
  "a body with half a surrogate pair (R33)": sampleBodyWith({ data: '"data":{"n":"\\ud800"}' }),
};
for (const [label, body] of Object.entries(UNCOUNTABLE_BODIES)) {
  // Contract: C49.
  testOnQueue(
    `${label} is reserved unchanged as poison, and can be dead-lettered`,
    async (fixture) => {
      await fixture.writeKeys({ ready: [utf8(body)] });
      const delivery = await fixture.reserveOne();
      assert.equal(delivery.undecodable, true);
      assert.equal(latinText(delivery.body), utf8(body));
      assert.deepEqual((await fixture.readKeys()).reserved, [{
        member: utf8(body),
        score: NOW + DEFAULT_LEASE_SECONDS,
      }]);
      assert.equal(await deadLetter(fixture, delivery, '{"record":1}'), "settled");
      assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    },
  );
}

testOnQueue(
  "a poison job can be dead-lettered even if the script raised its attempts",
  async (fixture) => {
    await fixture.writeKeys({ ready: ['{"x":1,"attempts":0}', '{"attempts":0x10}'] });
    for (const expected of ['{"x":1,"attempts":0}', '{"attempts":0x10}']) {
      const delivery = await fixture.reserveOne();
      assert.equal(latinText(delivery.body), expected);
      const [reserved] = (await fixture.readKeys()).reserved;
      assert.notEqual(reserved!.member, expected);
      assert.equal(await deadLetter(fixture, delivery, "{}"), "settled");
      assert.deepEqual((await fixture.readKeys()).reserved, []);
    }
  },
);

testOnQueue(
  "a body with 999 nested arrays is decoded, and its attempt is counted",
  async (fixture) => {
    const body = `{"attempts":0,"a":${"[".repeat(999)}${"]".repeat(999)}}`;
    await fixture.writeKeys({ ready: [body] });
    assert.equal((await fixture.reserveOne()).undecodable, undefined);
    const { reserved } = await fixture.readKeys();
    assert.deepEqual(reserved.map(({ member }) => JSON.parse(member).attempts), [1]);
  },
);

// Contract: C59, R32.
testOnQueue(
  "cjson rounds a 15-digit number in the member, but a retry keeps every digit",
  async (fixture) => {
    const body = sampleBodyWith({ data: '"data":{"n":123456789012345}' });
    await fixture.writeKeys({ ready: [body] });
    const delivery = await fixture.reserveOne();
    assert.match((await fixture.readKeys()).reserved[0]!.member, /1\.2345678901234e\+14/);
    await retry(fixture, delivery, 1);
    assert.match((await fixture.readKeys()).delayed[0]!.member, /"n":123456789012345\}/);
  },
);

testOnQueue(
  "a spliced job keeps every digit when it is redelivered after its lease expires",
  async (fixture) => {
    const body = sampleBodyWith({ data: '"data":{"n":123456789012345678,"m":1.0,"path":"a/b"}' });
    await fixture.writeKeys({ ready: [body] });
    await fixture.reserveOne();
    fixture.now = NOW + DEFAULT_LEASE_SECONDS;
    const redelivery = await fixture.reserveOne();
    assert.equal(latinText(redelivery.body), body.replace('"attempts":0', '"attempts":1'));
  },
  { reserve: "splice" },
);

testOnQueue(
  "a migration moves only the due jobs, in score order, with one wake-up token each",
  async (fixture) => {
    const due = Array.from({ length: 250 }, (_, index) => ({
      member: `item-${String(index).padStart(3, "0")}`,
      score: 1000 + (index % 3),
    }));
    const later = [{ member: "later", score: 1003 }, { member: "never", score: Infinity }];
    await fixture.writeKeys({ delayed: [...due, ...later] });
    fixture.now = 1002;
    await fixture.migrate();
    const { ready, delayed, notify } = await fixture.readKeys();
    const sorted = due.toSorted((left, right) =>
      left.score - right.score || (left.member < right.member ? -1 : 1)
    );
    assert.deepEqual(ready, sorted.map(({ member }) => member));
    assert.deepEqual(delayed, later);
    assert.equal(notify, 250);
  },
);

testOnQueue("one migration moves at most migrationBatchSize jobs", async (fixture) => {
  const due = Array.from({ length: 25 }, (_, at) => ({ member: `item-${at}`, score: 1000 }));
  await fixture.writeKeys({ delayed: due });
  const readyCounts: number[] = [];
  for (let n = 0; n < 3; n++) {
    await fixture.migrateOnce();
    readyCounts.push((await fixture.readKeys()).ready.length);
  }
  assert.deepEqual(readyCounts, [10, 20, 25]);
}, { migrationBatchSize: 10 });

// Contract: R46.
testOnQueue("a job stays reserved if its dead letter cannot be written", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  const before = await fixture.readKeys();

  // The write fails while the dead-letter key has the wrong type.
  await fixture.server.call("SET", fixture.deadLetterKey, "no list");
  await assert.rejects(deadLetter(fixture, delivery, "{}"), { code: "settle_write_failed" });
  assert.deepEqual(await fixture.readKeys(), before);

  await fixture.server.call("DEL", fixture.deadLetterKey);
  assert.equal(await deadLetter(fixture, delivery, "{}"), "settled");
});

// Contract: R20.
test("a blocked receive() gets a delayed job that becomes due", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const transport = redis({ url: broker().url, layout: "zset" });
  try {
    await transport.open({
      clock: fixture.clock,
      random: () => 0,
      bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
      emit: () => {},
    });
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), delayMs: 1_200 }]);
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 1,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    const waiting = subscription.receive(1, 30_000);
    await eventually(async () => / cmd=blpop /.test(await fixture.server.text("CLIENT", "LIST")));
    fixture.now += 2;
    const [delivery] = await waiting;
    assert.equal(latinText(delivery!.body), SAMPLE_BODY);
    const commandStats = await fixture.server.text("INFO", "commandstats");
    assert.match(commandStats, /cmdstat_blpop/);
    await settleOne(subscription, delivery!, { kind: "ack" });
  } finally {
    await transport.close();
    await fixture.close();
  }
}, { ignore });

test("onUnknownUrn: 'dead_letter' drops the message if deadLetter.queue is null", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const bq = new BabelQueue(redis({ url: broker().url, layout: "zset" }), {
    queue: fixture.queue,
    onUnknownUrn: "dead_letter",
    deadLetter: { queue: null },
    onEvent: () => {},
  });
  try {
    await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
    await bq.consume();
    assert.deepEqual(await fixture.deadLetters(), []);
    const { ready, delayed, reserved } = await fixture.readKeys();
    assert.deepEqual({ ready, delayed, reserved }, { ready: [], delayed: [], reserved: [] });
  } finally {
    await bq.close();
    await fixture.close();
  }
}, { ignore });

// Contract: R3.
test("a queue's hash tag appears in all of its keys, and in its dead-letter queue's key", () => {
  assert.deepEqual(zsetKeys("{shop}"), {
    ready: "queues:{shop}",
    delayed: "queues:{shop}:delayed",
    reserved: "queues:{shop}:reserved",
    notify: "queues:{shop}:notify",
  });
  const { deadLetterQueue } = redis({ layout: "zset" }).policy;
  assert.equal(zsetKeys(deadLetterQueue("{shop}")).ready, "queues:{shop}.dlq");
});

// Contract: C175, R7, R43.
testOnQueue(
  "a body that is not valid UTF-8 is reserved and requeued unchanged",
  async (fixture) => {
    const body = '{"a":"\xff\x00\xfe","attempts":0}';
    await fixture.writeKeys({ ready: [body] });
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), body);
    assert.equal(
      await settleOne(await fixture.subscription(), delivery, { kind: "return" }),
      "settled",
    );
    assert.deepEqual((await fixture.readKeys()).delayed.map(({ member }) => member), [body]);
  },
  { reserve: "splice" },
);

testOnQueue(
  "a batch of spliced, re-encoded and poison jobs is reserved as single jobs would be",
  async (fixture) => {
    const bodies = [
      SAMPLE_BODY,
      "not json",
      BODY_AFTER_TWO_ATTEMPTS,
      sampleBodyWith({ attempts: '"attempts":9' }),
      `${SAMPLE_BODY} `,
    ];
    await fixture.writeKeys({ ready: bodies, notify: 7 });
    const deliveries = await fixture.reserve(10);
    assert.deepEqual(deliveries.map(({ body }) => latinText(body)), bodies);
    const { ready, reserved, notify } = await fixture.readKeys();
    assert.deepEqual(ready, []);
    // Each of the five jobs consumes one of the seven wake-up tokens.
    assert.equal(notify, 2);
    assert.equal(reserved.length, 5);
    assert.ok(
      reserved.some(({ member }) => member.endsWith('"attempts":10}')),
      `no member has 10 attempts: ${JSON.stringify(reserved)}`,
    );

    for (const delivery of deliveries) {
      assert.equal(
        await settleOne(await fixture.subscription(), delivery, { kind: "ack" }),
        "settled",
      );
    }
    assert.deepEqual((await fixture.readKeys()).reserved, []);
  },
  { reserve: "splice" },
);

testOnQueue("bytes that are not UTF-8 are published and settled unchanged", async (fixture) => {
  await fixture.transport.publish(fixture.queue, [{ body: latin("\xff\x00\xfe\x80\n\r") }]);
  assert.deepEqual((await fixture.readKeys()).ready, ["\xff\x00\xfe\x80\n\r"]);

  const delivery = await fixture.reserveOne();
  const subscription = await fixture.subscription();
  assert.equal(await settleOne(subscription, delivery, { kind: "return" }), "settled");
  assert.equal(latinText((await fixture.reserveOne()).body), "\xff\x00\xfe\x80\n\r");
});

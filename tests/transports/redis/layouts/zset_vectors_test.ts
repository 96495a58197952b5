/**
 * Worked cases of the contract on the zset layout.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Delivery } from "@bq/core/transport";
import { reemit } from "@bq/core/codec";
import { recorder, settleOne } from "@bq/core/testing";
import { delayedScore, redis, zsetKeys } from "@bq/redis";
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
const NOW = 1_760_000_000;

/** Tests a vector on its own queue, by default with Laravel's exact members. */
function vector(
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
vector("a publish appends the body and one wake-up token", async (fixture) => {
  await fixture.transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  const { ready, notify } = await fixture.readKeys();
  assert.deepEqual(ready, [SAMPLE_BODY]);
  assert.equal(notify, 1);
});

// Contract: R5.
vector("headers are dropped without an error", async (fixture) => {
  const headers = { traceparent: SAMPLE_TRACEPARENT };
  const [outcome] = await fixture.transport.publish(fixture.queue, [{
    body: bytes(SAMPLE_BODY),
    headers,
  }]);
  assert.equal(outcome!.status, "confirmed");
  assert.deepEqual((await fixture.readKeys()).ready, [SAMPLE_BODY]);
});

// Contract: C163.
test("a delay is rounded up, now is rounded down", () => {
  assert.equal(delayedScore(NOW * 1_000, 200), NOW + 1);
  assert.equal(delayedScore(NOW * 1_000, 1_000), NOW + 1);
  assert.equal(delayedScore(NOW * 1_000, 1_010), NOW + 2);
});

// Contract: G55.
vector("a delayed member is due at its second and not before", async (fixture) => {
  await fixture.writeKeys({ delayed: [{ member: SAMPLE_BODY, score: NOW + 2 }] });
  fixture.now = NOW + 1.999;
  assert.deepEqual(await fixture.reserve(), []);
  assert.deepEqual((await fixture.readKeys()).delayed, [{ member: SAMPLE_BODY, score: NOW + 2 }]);
  fixture.now = NOW + 2;
  assert.equal(latinText((await fixture.reserveOne()).body), SAMPLE_BODY);
});

vector("a pop gives the raw job and reserves it counted", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY], notify: 1 });
  fixture.now = NOW + 0.9;
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), SAMPLE_BODY);
  const { ready, reserved, notify } = await fixture.readKeys();
  assert.deepEqual(ready, []);
  assert.equal(notify, 0);
  assert.equal(reserved[0]!.score, NOW + 90);
  const member = JSON.parse(reserved[0]!.member);
  assert.deepEqual(member, { ...JSON.parse(SAMPLE_BODY), attempts: 1, data: { id: 7, tags: {} } });
});

vector("the spliced member differs from the job in its count alone", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY], notify: 1 });
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), SAMPLE_BODY);
  assert.deepEqual((await fixture.readKeys()).reserved, [{
    member: BODY_AFTER_ONE_ATTEMPT,
    score: NOW + 90,
  }]);
}, { reserve: "splice" });

// Contract: R40.
vector("the second ack of a delivery is expired", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  const subscription = await fixture.subscription();
  assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
  assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "expired");
  assert.deepEqual((await fixture.readKeys()).reserved, []);
});

// Contract: R18.
vector(
  "a settle names the member exactly as the script returned it",
  async (fixture) => {
    const body = sampleBodyWith({ data: '"data":{"id":7,"tags":[],"path":"a/b"}' });
    await fixture.writeKeys({ ready: [body] });
    const delivery = await fixture.reserveOne();
    const [member] = (await fixture.readKeys()).reserved;
    assert.notEqual(member!.member, body.replace('"attempts":0', '"attempts":1'));
    assert.equal(
      await settleOne(await fixture.subscription(), delivery, { kind: "ack" }),
      "settled",
    );
  },
);

vector("a failure below the cap waits in :delayed, with its own bytes", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  fixture.now = NOW + 5.1;
  assert.equal(await retry(fixture, delivery, 1), "settled");
  const { reserved, delayed } = await fixture.readKeys();
  assert.deepEqual(reserved, []);
  assert.deepEqual(delayed, [{ member: BODY_AFTER_ONE_ATTEMPT, score: NOW + 5 }]);
  assert.equal(latinText((await fixture.reserveOne()).body), BODY_AFTER_ONE_ATTEMPT);
});

test("three failures, then the record with both counts at 3", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  const seen = recorder();
  const bq = new BabelQueue(
    redis({ url: broker().url, layout: "zset" }),
    { queue: fixture.queue, deadLetter: true, maxAttempts: 3, onEvent: seen },
  );
  try {
    const counts: [number, number][] = [];
    bq.handle("urn:babel:shop:paid", (_, ctx) => {
      counts.push([ctx.envelope.attempts, ctx.attempt]);
      throw new Error("fails always");
    });
    await bq.publishRaw(fixture.queue, bytes(SAMPLE_BODY));
    await bq.consume();
    await bq.close();
    assert.deepEqual(counts, [[0, 1], [1, 2], [2, 3]]);
    const [record] = await fixture.deadLetters();
    const { attempts, dead_letter } = JSON.parse(record!);
    assert.equal(attempts, 3);
    assert.equal(dead_letter.attempts, 3);
    assert.equal(await fixture.server.call("LLEN", `${fixture.deadLetterKey}:notify`), 1);
  } finally {
    await bq.close();
    await fixture.close();
  }
}, { ignore });

// Contract: R41.
vector("a release whose reservation is gone writes nothing", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  await fixture.writeKeys({});
  assert.equal(await retry(fixture, delivery, 1), "expired");
  assert.deepEqual((await fixture.readKeys()).delayed, []);
});

// Contract: R45.
vector("a record whose reservation is gone is not written", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  await fixture.writeKeys({});
  assert.equal(await deadLetter(fixture, delivery, "{}"), "expired");
  assert.deepEqual(await fixture.deadLetters(), []);
});

for (
  const [label, set] of [
    ["by default", {}],
    ["with dead-lettering", { deadLetter: true }],
    ["where unknown URNs are deleted", { onUnknownUrn: "delete" }],
    ["switched off", { deadLetter: false }],
  ] as const
) {
  // Contract: R44, R50.
  test(`poison becomes a record ${label}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset", reserve: "cjson" });
    const bq = new BabelQueue(
      redis({ url: broker().url, layout: "zset", reserve: "cjson" }),
      { queue: fixture.queue, onEvent: () => {}, ...set },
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

/** Bodies of which the pop makes an equal pair: what the script cannot count is poison. */
const EQUAL_PAIRS: Readonly<Record<string, string>> = {
  "text": "not json",
  "an empty element": "",
  "no attempts": sampleBodyWith({ attempts: "" }),
  "attempts null": sampleBodyWith({ attempts: '"attempts":null' }),
  "attempts true": sampleBodyWith({ attempts: '"attempts":true' }),
  "attempts as text": sampleBodyWith({ attempts: '"attempts":"abc"' }),
  "attempts as a list": sampleBodyWith({ attempts: '"attempts":[1]' }),
  "R36 attempts as a numeric text": sampleBodyWith({ attempts: '"attempts":"3"' }),
  "a number beyond every double": sampleBodyWith({ data: '"data":{"n":1e400}' }),
  "1,001 levels": `${'{"attempts":0,"a":'}${"[".repeat(1_000)}${"]".repeat(1_000)}}`,
  "attempts that cjson prints as they are": '{"attempts":1e+17}',
  "a header frame": JSON.stringify({
    __bq_frame: 1,
    headers: { traceparent: SAMPLE_TRACEPARENT },
    body: SAMPLE_BODY,
  }),
  "R33 half a surrogate pair": sampleBodyWith({ data: '"data":{"n":"\\ud800"}' }),
};
for (const [label, body] of Object.entries(EQUAL_PAIRS)) {
  // Contract: C49.
  vector(`${label} is poison, and its member is the raw job`, async (fixture) => {
    await fixture.writeKeys({ ready: [utf8(body)] });
    const delivery = await fixture.reserveOne();
    assert.equal(delivery.undecodable, true);
    assert.equal(latinText(delivery.body), utf8(body));
    assert.deepEqual((await fixture.readKeys()).reserved, [{
      member: utf8(body),
      score: NOW + 90,
    }]);
    assert.equal(await deadLetter(fixture, delivery, '{"record":1}'), "settled");
    assert.deepEqual(await fixture.deadLetters(), ['{"record":1}']);
    assert.deepEqual((await fixture.readKeys()).reserved, []);
  });
}

vector("an unequal pair may be poison all the same", async (fixture) => {
  await fixture.writeKeys({ ready: ['{"x":1,"attempts":0}', '{"attempts":0x10}'] });
  for (const expected of ['{"x":1,"attempts":0}', '{"attempts":0x10}']) {
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), expected);
    const [reserved] = (await fixture.readKeys()).reserved;
    assert.notEqual(reserved!.member, expected);
    assert.equal(await deadLetter(fixture, delivery, "{}"), "settled");
    assert.deepEqual((await fixture.readKeys()).reserved, []);
  }
});

vector("999 levels are popped and counted", async (fixture) => {
  const body = `{"attempts":0,"a":${"[".repeat(999)}${"]".repeat(999)}}`;
  await fixture.writeKeys({ ready: [body] });
  assert.equal((await fixture.reserveOne()).undecodable, undefined);
});

// Contract: C59, R32.
vector("a recovered copy is cjson's, a retry copy is not", async (fixture) => {
  const body = sampleBodyWith({ data: '"data":{"n":123456789012345}' });
  await fixture.writeKeys({ ready: [body] });
  const delivery = await fixture.reserveOne();
  assert.match((await fixture.readKeys()).reserved[0]!.member, /1\.2345678901234e\+14/);
  await retry(fixture, delivery, 1);
  assert.match((await fixture.readKeys()).delayed[0]!.member, /"n":123456789012345\}/);
});

vector("a recovered copy keeps its digits where it was spliced", async (fixture) => {
  const body = sampleBodyWith({ data: '"data":{"n":123456789012345678,"m":1.0,"path":"a/b"}' });
  await fixture.writeKeys({ ready: [body] });
  await fixture.reserveOne();
  fixture.now = NOW + 90;
  const again = await fixture.reserveOne();
  assert.equal(latinText(again.body), body.replace('"attempts":0', '"attempts":1'));
}, { reserve: "splice" });

vector("a migration moves what is due, in order, with a token each", async (fixture) => {
  const due = Array.from({ length: 250 }, (_, at) => ({
    member: `item-${String(at).padStart(3, "0")}`,
    score: 1000 + (at % 3),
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
});

vector("the batch size bounds one migration", async (fixture) => {
  const due = Array.from({ length: 25 }, (_, at) => ({ member: `item-${at}`, score: 1000 }));
  await fixture.writeKeys({ delayed: due });
  const moved: number[] = [];
  for (let n = 0; n < 3; n++) {
    await fixture.migrateOnce();
    moved.push((await fixture.readKeys()).ready.length);
  }
  assert.deepEqual(moved, [10, 20, 25]);
}, { migrationBatchSize: 10 });

// Contract: R46.
vector("a record that cannot be written leaves the member where it is", async (fixture) => {
  await fixture.writeKeys({ ready: [SAMPLE_BODY] });
  const delivery = await fixture.reserveOne();
  const before = await fixture.readKeys();
  await fixture.server.call("SET", fixture.deadLetterKey, "no list");
  await assert.rejects(deadLetter(fixture, delivery, "{}"), { code: "settle_write_failed" });
  assert.deepEqual(await fixture.readKeys(), before);
  await fixture.server.call("DEL", fixture.deadLetterKey);
  assert.equal(await deadLetter(fixture, delivery, "{}"), "settled");
});

// Contract: R20.
test("a member that falls due while a worker blocks is received", async () => {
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
    const log = await fixture.server.text("INFO", "commandstats");
    assert.match(log, /cmdstat_blpop/);
    await settleOne(subscription, delivery!, { kind: "ack" });
  } finally {
    await transport.close();
    await fixture.close();
  }
}, { ignore });

test("an unknown URN under dead_letter is dropped where the queue is opted out", async () => {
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
    assert.deepEqual((await fixture.readKeys()).reserved, []);
  } finally {
    await bq.close();
    await fixture.close();
  }
}, { ignore });

// Contract: R3.
test("a hash tag keeps every key of a queue together, the dead-letter queue's too", () => {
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
vector("bytes that are no UTF-8 pass through every step", async (fixture) => {
  const body = '{"a":"\xff\x00\xfe","attempts":0}';
  await fixture.writeKeys({ ready: [body] });
  const delivery = await fixture.reserveOne();
  assert.equal(latinText(delivery.body), body);
  assert.equal(
    await settleOne(await fixture.subscription(), delivery, { kind: "return" }),
    "settled",
  );
  assert.deepEqual((await fixture.readKeys()).delayed.map(({ member }) => member), [body]);
}, { reserve: "splice" });

vector("a batch reserves each job as a pop of one would", async (fixture) => {
  const bodies = [
    SAMPLE_BODY,
    "not json",
    BODY_AFTER_TWO_ATTEMPTS,
    sampleBodyWith({ attempts: '"attempts":9' }),
    `${SAMPLE_BODY} `,
  ];
  await fixture.writeKeys({ ready: bodies, notify: 7 });
  const taken = await fixture.reserve(10);
  assert.deepEqual(taken.map(({ body }) => latinText(body)), bodies);
  const { ready, reserved, notify } = await fixture.readKeys();
  assert.deepEqual(ready, []);
  assert.equal(notify, 2);
  assert.equal(reserved.length, 5);
  assert.ok(reserved.some(({ member }) => member.endsWith('"attempts":10}')));
  for (const delivery of taken) {
    assert.equal(
      await settleOne(await fixture.subscription(), delivery, { kind: "ack" }),
      "settled",
    );
  }
  assert.deepEqual((await fixture.readKeys()).reserved, []);
}, { reserve: "splice" });

vector("bytes that are not UTF-8 are published and settled unchanged", async (fixture) => {
  await fixture.transport.publish(fixture.queue, [{ body: latin("\xff\x00\xfe\x80\n\r") }]);
  assert.deepEqual((await fixture.readKeys()).ready, ["\xff\x00\xfe\x80\n\r"]);
});

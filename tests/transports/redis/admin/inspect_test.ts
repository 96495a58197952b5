/**
 * Peek and size.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { Peeked } from "@bq/core/transport";
import { latinText } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
} from "../../../contract/vectors.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const FB0 = JSON.stringify({
  __bq_frame: 1,
  headers: { traceparent: SAMPLE_TRACEPARENT },
  body: SAMPLE_BODY,
});

async function peeked(fixture: Fixture, queue: string, max?: number): Promise<[string, string][]> {
  const seen: Peeked[] = [];
  const options = max === undefined ? {} : { max };
  for await (const one of fixture.transport.peek(queue, options)) seen.push(one);
  return seen.map(({ state, body }) => [state, latinText(body)]);
}

test("peek() and size() show ready, delayed and reserved messages, zset", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    await fixture.writeKeys({
      ready: [SAMPLE_BODY, "not json"],
      delayed: [{ member: BODY_AFTER_ONE_ATTEMPT, score: 5 }],
      reserved: [{ member: BODY_AFTER_TWO_ATTEMPTS, score: 6 }],
      notify: 2,
    });
    const before = await fixture.readKeys();
    assert.deepEqual(await fixture.transport.size(fixture.queue), {
      ready: 2,
      delayed: 1,
      inFlight: 1,
    });
    assert.deepEqual(await peeked(fixture, fixture.queue), [
      ["ready", SAMPLE_BODY],
      ["ready", "not json"],
      ["delayed", BODY_AFTER_ONE_ATTEMPT],
      ["inFlight", BODY_AFTER_TWO_ATTEMPTS],
    ]);
    assert.deepEqual(await peeked(fixture, fixture.queue, 3), [
      ["ready", SAMPLE_BODY],
      ["ready", "not json"],
      ["delayed", BODY_AFTER_ONE_ATTEMPT],
    ]);
    assert.deepEqual(await fixture.readKeys(), before);
  } finally {
    await fixture.close();
  }
}, { ignore });

test("peek() takes frames apart, legacy", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "legacy" });
  try {
    await fixture.writeKeys({ ready: [FB0], processing: [BODY_AFTER_ONE_ATTEMPT, FB0] });
    assert.deepEqual(await fixture.transport.size(fixture.queue), {
      ready: 1,
      delayed: 0,
      inFlight: 2,
    });
    assert.deepEqual(await peeked(fixture, fixture.queue), [
      ["ready", SAMPLE_BODY],
      ["inFlight", BODY_AFTER_ONE_ATTEMPT],
      ["inFlight", SAMPLE_BODY],
    ]);
    for await (const { headers } of fixture.transport.peek(fixture.queue, { max: 1 })) {
      assert.deepEqual({ ...headers }, { traceparent: SAMPLE_TRACEPARENT });
    }
  } finally {
    await fixture.close();
  }
}, { ignore });

for (const layout of ["legacy", "zset"] as const) {
  test(`a dead-letter queue is a queue like any other, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      await fixture.server.call("RPUSH", fixture.deadLetterKey, "record 1", "record 2");
      const queue = fixture.transport.policy.deadLetterQueue(fixture.queue);
      assert.deepEqual(await fixture.transport.size(queue), { ready: 2, delayed: 0, inFlight: 0 });
      assert.deepEqual(await peeked(fixture, queue), [["ready", "record 1"], [
        "ready",
        "record 2",
      ]]);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(`peek() reads a long queue in pages, up to max, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      const bodies = Array.from({ length: 250 }, (_, n) => `body ${n}`);
      await fixture.writeKeys({ ready: bodies });
      assert.deepEqual((await peeked(fixture, fixture.queue)).length, 100);
      const all = await peeked(fixture, fixture.queue, 1_000);
      assert.deepEqual(all.map(([, body]) => body), bodies);
      assert.deepEqual(await peeked(fixture, fixture.queue, 0), []);
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

test("a queue that does not exist is empty", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    assert.deepEqual(await fixture.transport.size("nowhere"), {
      ready: 0,
      delayed: 0,
      inFlight: 0,
    });
    assert.deepEqual(await peeked(fixture, "nowhere"), []);
  } finally {
    await fixture.close();
  }
}, { ignore });

test("a key of the wrong type is an error", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    await fixture.server.call("SET", fixture.keys["ready"]!, "no list");
    await assert.rejects(fixture.transport.size(fixture.queue), /Cannot count .*WRONGTYPE/);
    await assert.rejects(peeked(fixture, fixture.queue), /Cannot peek at .*WRONGTYPE/);
  } finally {
    await fixture.close();
  }
}, { ignore });

/**
 * Tests the transport's `peek()` and `size()` (`transports/redis/admin/browser.ts`, `admin.ts`).
 *
 * A _frame_ is the JSON wrapper in which the `legacy` layout stores a body with its headers.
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
const FRAMED_BODY = JSON.stringify({
  __bq_frame: 1,
  headers: { traceparent: SAMPLE_TRACEPARENT },
  body: SAMPLE_BODY,
});

async function peekMessages(
  fixture: Fixture,
  queue: string,
  max?: number,
): Promise<{ state: string; body: string }[]> {
  const seen: Peeked[] = [];
  const options = max === undefined ? {} : { max };
  for await (const message of fixture.transport.peek(queue, options)) seen.push(message);
  return seen.map(({ state, body }) => ({ state, body: latinText(body) }));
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
    assert.deepEqual(await peekMessages(fixture, fixture.queue), [
      { state: "ready", body: SAMPLE_BODY },
      { state: "ready", body: "not json" },
      { state: "delayed", body: BODY_AFTER_ONE_ATTEMPT },
      { state: "inFlight", body: BODY_AFTER_TWO_ATTEMPTS },
    ]);
    assert.deepEqual(await peekMessages(fixture, fixture.queue, 3), [
      { state: "ready", body: SAMPLE_BODY },
      { state: "ready", body: "not json" },
      { state: "delayed", body: BODY_AFTER_ONE_ATTEMPT },
    ]);
    // Neither method has changed the queue.
    assert.deepEqual(await fixture.readKeys(), before);
  } finally {
    await fixture.close();
  }
}, { ignore });

test("peek() splits a frame into its body and headers, legacy", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "legacy" });
  try {
    await fixture.writeKeys({
      ready: [FRAMED_BODY],
      processing: [BODY_AFTER_ONE_ATTEMPT, FRAMED_BODY],
    });
    assert.deepEqual(await fixture.transport.size(fixture.queue), {
      ready: 1,
      delayed: 0,
      inFlight: 2,
    });
    assert.deepEqual(await peekMessages(fixture, fixture.queue), [
      { state: "ready", body: SAMPLE_BODY },
      { state: "inFlight", body: BODY_AFTER_ONE_ATTEMPT },
      { state: "inFlight", body: SAMPLE_BODY },
    ]);
    const peeked = await Array.fromAsync(fixture.transport.peek(fixture.queue, { max: 1 }));
    assert.deepEqual(peeked.map(({ headers }) => ({ ...headers })), [{
      traceparent: SAMPLE_TRACEPARENT,
    }]);
  } finally {
    await fixture.close();
  }
}, { ignore });

for (const layout of ["legacy", "zset"] as const) {
  test(`peek() and size() show dead letters as ready messages, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      await fixture.server.call("RPUSH", fixture.deadLetterKey, "record 1", "record 2");
      const queue = fixture.transport.policy.deadLetterQueue(fixture.queue);
      assert.deepEqual(await fixture.transport.size(queue), { ready: 2, delayed: 0, inFlight: 0 });
      assert.deepEqual(await peekMessages(fixture, queue), [
        { state: "ready", body: "record 1" },
        { state: "ready", body: "record 2" },
      ]);
    } finally {
      await fixture.close();
    }
  }, { ignore });

  test(`peek() reads a long queue in pages, up to max, ${layout}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout });
    try {
      const bodies = Array.from({ length: 250 }, (_, n) => `body ${n}`);
      await fixture.writeKeys({ ready: bodies });
      // `max` defaults to 100.
      assert.deepEqual((await peekMessages(fixture, fixture.queue)).length, 100);
      const all = await peekMessages(fixture, fixture.queue, 1_000);
      assert.deepEqual(all.map(({ body }) => body), bodies);
      assert.deepEqual(await peekMessages(fixture, fixture.queue, 0), []);

      // Later pages are read on demand, so they include a change made after the first message.
      const peeked: string[] = [];
      for await (const { body } of fixture.transport.peek(fixture.queue, { max: 1_000 })) {
        peeked.push(latinText(body));
        if (peeked.length === 1) {
          await fixture.server.call("LSET", fixture.keys["ready"]!, -1, "changed");
        }
      }
      assert.equal(peeked.at(-1), "changed");
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

test("peek() and size() show a queue that does not exist as empty", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    assert.deepEqual(await fixture.transport.size("nowhere"), {
      ready: 0,
      delayed: 0,
      inFlight: 0,
    });
    assert.deepEqual(await peekMessages(fixture, "nowhere"), []);
  } finally {
    await fixture.close();
  }
}, { ignore });

test("peek() and size() reject if the queue's key is not a list", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    await fixture.server.call("SET", fixture.keys["ready"]!, "no list");
    await assert.rejects(fixture.transport.size(fixture.queue), /Cannot count .*WRONGTYPE/);
    await assert.rejects(peekMessages(fixture, fixture.queue), /Cannot peek at .*WRONGTYPE/);
  } finally {
    await fixture.close();
  }
}, { ignore });

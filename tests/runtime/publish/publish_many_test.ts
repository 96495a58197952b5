/**
 * Tests `publishMany()` (`runtime/publish/publisher.ts`).
 *
 * An _item_ is one message with its own options. The client validates all items, and then sends one
 * batch to each queue. An item without a queue goes to the client's queue, `shop`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage, PublishManyError } from "@bq/core";
import type { PublishOutcome } from "@bq/core/transport";
import { z } from "zod";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  advanceUntilSettled,
  NOW_MS,
  parseBody,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

const item = (n: number, queue?: string) => ({
  message: URN,
  data: { n },
  ...(queue === undefined ? {} : { queue }),
});

test("publishMany() keeps the order within each queue, and returns the ids in the order of the items", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const ids = await bq.publishMany([
      item(0),
      item(1, "video"),
      item(2),
      item(3, "video"),
      item(4, "shop"),
    ]);
    const batches = transport.published.map(({ queue, messages }) => ({
      queue,
      envelopes: messages.map(({ body }) =>
        parseBody(text(body)) as { data: { n: number }; meta: { id: string } }
      ),
    }));
    assert.deepEqual(
      batches.map(({ queue, envelopes }) => ({
        queue,
        items: envelopes.map(({ data }) => data.n),
      })),
      [{ queue: "shop", items: [0, 2, 4] }, { queue: "video", items: [1, 3] }],
    );
    for (const { meta, data } of batches.flatMap(({ envelopes }) => envelopes)) {
      assert.equal(meta.id, ids[data.n], `item ${data.n} has the id ${meta.id}; returned: ${ids}`);
    }
    assert.equal(new Set(ids).size, 5);
  });
});

test("publishMany() applies each item's own options, and accepts both URNs and definitions", async () => {
  const Order = defineMessage("urn:babel:orders:paid", z.object({ id: z.number() }));
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.publishMany<object>([
      { message: URN, data: {}, delayMs: 5, key: "k", headers: { a: "1" }, traceId: "t" },
      { message: Order, data: { id: 7 }, meta: { ext: { a: 1 } } },
    ]);
    const [first, second] = transport.published[0]!.messages;
    assert.equal(first?.delayMs, 5);
    assert.equal(first?.key, "k");
    assert.equal(first?.headers?.a, "1");
    assert.equal(parseBody(text(first!.body)).trace_id, "t");
    // The second item does not inherit the first item's delay, key or headers.
    assert.deepEqual(Object.keys(second!), ["body", "canonical"]);
    const { job, data, meta } = parseBody(text(second!.body));
    assert.equal(job, "urn:babel:orders:paid");
    assert.deepEqual(data, { id: 7 });
    assert.deepEqual((meta as { ext: unknown }).ext, { a: 1 });
  });
});

test("publishMany([]) returns no ids, and does not connect", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    assert.deepEqual(await bq.publishMany([]), []);
    assert.equal(transport.opens, 0);
    assert.equal(transport.published.length, 0);
  });
});

const NumberedOrder = defineMessage(URN, z.object({ id: z.number() }));
const INVALID_ITEMS: readonly { what: string; invalid: object; code: string }[] = [
  { what: "NaN in its data", invalid: { message: URN, data: { n: NaN } }, code: "invalid_data" },
  { what: "a blank URN", invalid: { message: " ", data: {} }, code: "invalid_envelope" },
  { what: "no URN", invalid: { data: {} }, code: "invalid_envelope" },
  {
    what: "a delay above the transport's limit",
    invalid: { message: URN, data: {}, delayMs: 60_001 },
    code: "unsupported",
  },
  {
    what: "an empty queue name",
    invalid: { message: URN, data: {}, queue: "" },
    code: "invalid_option",
  },
  {
    what: "a reserved meta key",
    invalid: { message: URN, data: {}, meta: { id: "x" } },
    code: "envelope_key",
  },
  {
    what: "data that fails its schema",
    invalid: { message: NumberedOrder, data: { id: "seven" } },
    code: "invalid_payload",
  },
];

for (const { what, invalid, code } of INVALID_ITEMS) {
  test(`if an item has ${what}, publishMany() rejects with its index and sends nothing`, async () => {
    const capabilities = { publishDelay: { kind: "native", maxMs: 60_000 } } as const;
    const transport = new ScriptedTransport({}, { capabilities });
    await withClient({ transport }, async ({ bq }) => {
      const arrangements = [[item(0), invalid], [invalid, item(0)], [
        item(0),
        invalid,
        item(1, "video"),
      ]];
      for (const items of arrangements) {
        const indexPattern = new RegExp(`items\\[${items.indexOf(invalid)}\\]`);
        const expected = { code, message: indexPattern, stack: indexPattern };
        await assert.rejects(bq.publishMany(items as never), expected);
      }
      assert.equal(transport.opens, 0);
      assert.equal(transport.published.length, 0);
    });
  });
}

test("if some messages are not confirmed, publishMany() rejects with the result of every item", async () => {
  const queueFull = new Error("queue full");
  const connectionCut = new Error("connection cut");
  const answersByQueue: Record<string, () => Promise<readonly PublishOutcome[]>> = {
    shop: () =>
      Promise.resolve([
        { status: "confirmed" },
        { status: "failed", error: queueFull },
        { status: "uncertain", error: connectionCut },
      ]),
    half: () =>
      Promise.resolve([{ status: "confirmed" }, { status: "uncertain", error: connectionCut }]),
    broken: () => Promise.reject(queueFull),
    fine: () => Promise.resolve([{ status: "confirmed" }]),
  };
  const transport = new ScriptedTransport({ publish: (queue) => answersByQueue[queue]!() });
  await withClient({ transport }, async ({ bq }) => {
    const queues = ["shop", "half", "shop", "broken", "half", "shop", "fine"];
    const publishing = bq.publishMany(queues.map((queue, n) => item(n, queue)));
    await assert.rejects(publishing, (error) => {
      assert.ok(error instanceof PublishManyError, String(error));
      assert.deepEqual(error.results.map(({ status }) => status), [
        "confirmed",
        "confirmed",
        "failed",
        "failed",
        "uncertain",
        "uncertain",
        "confirmed",
      ]);
      const errors = error.results.map((result) => "error" in result ? result.error.message : null);
      assert.deepEqual(errors[2], "queue full");
      assert.deepEqual(errors[3], "Cannot publish to 'broken': queue full");
      assert.match(errors[4]!, /connection cut/);
      assert.deepEqual(errors[5], "connection cut");
      const sentIds = transport.published.flatMap(({ messages }) =>
        messages.map(({ body }) => (parseBody(text(body)).meta as { id: string }).id)
      );
      assert.deepEqual(error.results.map(({ id }) => id).sort(), sentIds.sort());
      assert.match(error.message, /^Cannot publish 4 of 7 messages; first error: queue full$/);
      assert.equal(error.code, "publish_failed");
      assert.deepEqual(error.cause, queueFull);
      return true;
    });
  });
});

test("publishMany() has one timeout for all queues, after which only unconfirmed items are uncertain", async () => {
  const transport = new ScriptedTransport({
    publish: (queue) => queue === "slow" ? hangForever() : undefined,
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const publishing = bq.publishMany([item(0, "slow"), item(1, "video")], { timeoutMs: 2_000 });
    const outcome = assert.rejects(publishing, (error) => {
      assert.ok(error instanceof PublishManyError, String(error));
      assert.deepEqual(error.results.map(({ status }) => status), ["uncertain", "confirmed"]);
      assert.equal(clock.now(), NOW_MS + 2_000);
      return true;
    });
    await clock.advance(3_000);
    await outcome;
  });
});

test("300 messages from one publishMany() are handled in order on the memory transport", async () => {
  await withClient({}, async ({ bq, transport, clock }) => {
    const ids = await bq.publishMany(Array.from({ length: 300 }, (_, n) => item(n)));
    assert.equal(new Set(ids).size, 300);
    const handled: unknown[] = [];
    bq.handle(URN, ({ n }) => void handled.push(n));
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(handled, Array.from({ length: 300 }, (_, n) => n));
    assert.deepEqual(await queuedBodies(transport, "shop"), []);
  });
});

const CALL_OPTIONS = [
  { name: "signal", options: { signal: AbortSignal.abort() } },
  { name: "timeoutMs", options: { timeoutMs: 5_000 } },
];

for (const { name, options } of CALL_OPTIONS) {
  test(`publishMany() rejects '${name}' on an item, and sends nothing`, () =>
    withClient({}, async ({ bq }) => {
      const items = [{ message: URN, data: {} }, { message: URN, data: {}, ...options }];
      await assert.rejects(bq.publishMany(items), {
        code: "invalid_option",
        message: new RegExp(`'items\\[1\\]\\.${name}'.*second argument`),
      });
      assert.equal((await bq.size()).ready, 0);
    }));
}

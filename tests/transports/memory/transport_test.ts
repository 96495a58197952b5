/**
 * Tests the options, the lifecycle and the shared `MemoryStore` of the memory transport
 * (`transports/memory/`).
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { memory, MemoryStore } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { assertReceives, memoryFixture, open, QUEUE } from "./fixture.ts";

const INVALID_OPTIONS: readonly { what: string; options: object; error: RegExp | object }[] = [
  {
    what: "a leaseMs of 0",
    options: { leaseMs: 0 },
    error: /Cannot set option 'leaseMs' to 0: it must be/,
  },
  {
    what: "a leaseMs of NaN",
    options: { leaseMs: NaN },
    error: { code: "invalid_option", message: /Cannot set option 'leaseMs' to NaN: it must be/ },
  },
  {
    what: "a store that is not a MemoryStore",
    options: { store: {} },
    error: /option 'store'.*a MemoryStore/,
  },
  { what: "an unknown option", options: { lease: 1 }, error: /Cannot set option 'lease'/ },
];

for (const { what, options, error } of INVALID_OPTIONS) {
  test(`memory() rejects ${what}, and explains what is wrong`, () => {
    assert.throws(() => memory(options), error);
  });
}

test("memory: modifying a published or peeked body does not change the stored message", async () => {
  const { transport, subscribe } = await memoryFixture();
  const body = bytes("message");
  await transport.publish(QUEUE, [{ body }]);
  body.fill(0);
  const [peeked] = await Array.fromAsync(transport.peek(QUEUE));
  peeked!.body.fill(0);
  await assertReceives(await subscribe(), ["message"]);
});

test("memory: transports that share a store publish to and receive from the same queues", async () => {
  const store = new MemoryStore();
  const clock = fakeClock();
  const producer = await open(memory({ store }), clock);
  const first = await memoryFixture({ store }, clock);
  const second = await memoryFixture({ store }, clock);
  const waiting = (await first.subscribe()).receive(1, 600_000);
  await producer.publish(QUEUE, [{ body: bytes("a") }, { body: bytes("b") }]);
  assert.deepEqual((await waiting).map(bodyText), ["a"]);
  await assertReceives(await second.subscribe(), ["b"]);

  // Closing the first transport requeues "a", while "b" stays in flight on the second.
  await first.transport.close();
  assert.deepEqual(await producer.size(QUEUE), { ready: 1, delayed: 0, inFlight: 1 });
});

test("memory: closing a subscription requeues its unsettled messages in order, and rejects further calls", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b", "c"]);
  const first = await subscribe();
  const [, b] = await assertReceives(first, ["a", "b"], 2);
  await settleOne(first, b!, { kind: "ack" });
  await first.close();
  await assert.rejects(settleOne(first, b!, { kind: "ack" }), { code: "closed" });
  await assert.rejects(first.receive(1, 0), { code: "closed" });
  const second = await subscribe();
  await assertReceives(second, ["a", "c"]);

  // The second subscription closes with two unsettled messages.
  await second.close();
  await assertReceives(await subscribe(), ["a", "c"]);
});

test("memory: a call in the wrong state rejects, and reports that the transport is not open yet, already open or closed", async () => {
  const clock = fakeClock();
  const transport = memory();
  await assert.rejects(
    transport.publish(QUEUE, [{ body: bytes("a") }]),
    /Cannot publish to 'shop': the memory transport is not open yet/,
  );
  await open(transport, clock);
  await assert.rejects(open(transport, clock), /it is already open/);
  await transport.close();
  await assert.rejects(transport.size(QUEUE), /Cannot count 'shop'.*is closed/);
  await assert.rejects(open(transport, clock), { code: "closed" });
});

test("memory: a publish whose signal is aborted rejects and stores nothing", async () => {
  const { transport } = await memoryFixture();
  const signal = AbortSignal.abort(new Error("called off"));
  await assert.rejects(
    transport.publish(QUEUE, [{ body: bytes("a") }], { signal }),
    /called off/,
  );
  assert.equal((await transport.size(QUEUE)).ready, 0);
});

test("memory: an empty queue without a subscription is removed", async () => {
  const store = new MemoryStore();
  const { transport, put, subscribe } = await memoryFixture({ store });
  // Inspecting a queue does not create it.
  assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 0 });
  assert.deepEqual(await Array.fromAsync(transport.peek(QUEUE)), []);
  assert.equal(store.find(QUEUE), undefined);

  await put(["a", "b"]);
  const first = await subscribe();
  const second = await subscribe();
  const [a] = await assertReceives(first, ["a"], 1);
  const [b] = await assertReceives(second, ["b"], 1);
  await settleOne(first, a!, { kind: "ack" });
  await settleOne(second, b!, { kind: "return" });
  await first.close();
  await first.close();
  assert.notEqual(store.find(QUEUE), undefined);

  // With no subscription left, the returned message keeps the queue alive.
  await second.close();
  assert.equal((await transport.size(QUEUE)).ready, 1);

  // Once the queue is empty, it lasts only until its last subscription closes.
  const third = await subscribe();
  const [again] = await assertReceives(third, ["b"], 1);
  await settleOne(third, again!, { kind: "ack" });
  assert.notEqual(store.find(QUEUE), undefined);
  await third.close();
  assert.equal(store.find(QUEUE), undefined);
});

test("memory: a queue with a delayed message or a waiting receive() is kept when another subscription closes", async () => {
  const store = new MemoryStore();
  const { put, subscribe, clock } = await memoryFixture({ store });
  const waiting = await subscribe();
  const receiving = waiting.receive(1, 60_000);
  await (await subscribe()).close();
  await put(["later"], { delayMs: 1_000 });
  await (await subscribe()).close();
  await clock.advance(1_000);
  assert.deepEqual((await receiving).map(bodyText), ["later"]);
});

test("memory: a queue with only a delayed message is kept when its last subscription closes", async () => {
  const { put, subscribe, clock } = await memoryFixture();
  await put(["later"], { delayMs: 1_000 });
  await (await subscribe()).close();
  await clock.advance(1_000);
  await assertReceives(await subscribe(), ["later"]);
});

test("memory: a peek() cursor pages through ready, delayed and in-flight messages, and ids are never reused", async () => {
  const { put, subscribe, transport, clock } = await memoryFixture();
  await put(["old"]);
  const [old] = await Array.fromAsync(transport.peek(QUEUE));
  assert.equal(old!.enqueuedAtMs, clock.now());
  assert.deepEqual(await transport.remove!(QUEUE, [old!]), [true]);
  assert.deepEqual(await Array.fromAsync(transport.queues!()), []);

  // The queue is created again, and no new message has the removed message's id.
  await put(["a", "b", "c"]);
  assert.deepEqual(await transport.remove!(QUEUE, [old!]), [false]);

  // From each message's cursor, `peek()` returns exactly the messages after it.
  await transport.publish(QUEUE, [9, 5].map((delayMs) => ({ body: new Uint8Array(), delayMs })));
  await (await subscribe()).receive(1, 0);
  const all = await Array.fromAsync(transport.peek(QUEUE));
  assert.deepEqual(all.map(({ state }) => state), [
    "ready",
    "ready",
    "delayed",
    "delayed",
    "inFlight",
  ]);
  for (const [index, { cursor }] of all.entries()) {
    const following = await Array.fromAsync(transport.peek(QUEUE, { after: cursor! }));
    assert.deepEqual({ index, following }, { index, following: all.slice(index + 1) });
  }

  // `remove()` deletes the ready message, but not the delayed or in-flight ones.
  assert.deepEqual(await transport.remove!(QUEUE, all.slice(1)), [true, false, false, false]);
  assert.deepEqual(await transport.size(QUEUE), { ready: 1, delayed: 2, inFlight: 1 });
});

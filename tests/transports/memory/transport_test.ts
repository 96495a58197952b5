/**
 * Tests the options, the life cycle and the shared store of the memory transport.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { memory, MemoryStore } from "@bq/core";
import { fakeClock, settleOne } from "@bq/core/testing";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { assertReceives, memoryFixture, open, QUEUE } from "./fixture.ts";

test("memory(): options out of range are refused by name, value and bound", () => {
  assert.throws(() => memory({ leaseMs: 0 }), /Cannot set option 'leaseMs' to 0: it must be/);
  assert.throws(() => memory({ leaseMs: NaN }), { code: "invalid_option" });
  assert.throws(() => memory({ store: {} as MemoryStore }), /option 'store'.*a MemoryStore/);
  assert.throws(() => memory({ lease: 1 } as object), /Cannot set option 'lease'/);
});

test("memory: a later change of the caller's bytes does not change the message", async () => {
  const { transport, subscribe } = await memoryFixture();
  const body = bytes("message");
  await transport.publish(QUEUE, [{ body }]);
  body.fill(0);
  const [peeked] = await Array.fromAsync(transport.peek(QUEUE));
  peeked!.body.fill(0);
  await assertReceives(await subscribe(), ["message"]);
});

test("memory: two transports over one store are producers and workers of the same queues", async () => {
  const store = new MemoryStore();
  const clock = fakeClock();
  const producer = await open(memory({ store }), clock);
  const first = await memoryFixture({ store }, clock);
  const second = await memoryFixture({ store }, clock);
  const waiting = (await first.subscribe()).receive(1, 600_000);
  await producer.publish(QUEUE, [{ body: bytes("a") }, { body: bytes("b") }]);
  assert.deepEqual((await waiting).map(bodyText), ["a"]);
  await assertReceives(await second.subscribe(), ["b"]);
  await first.transport.close();
  assert.deepEqual(await producer.size(QUEUE), { ready: 1, delayed: 0, inFlight: 1 });
});

test("memory: the next worker receives the unsettled messages of a closed one, in order", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b", "c"]);
  const first = await subscribe();
  const [, b] = await assertReceives(first, ["a", "b"], 2);
  await settleOne(first, b!, { kind: "ack" });
  await first.close();
  await assert.rejects(settleOne(first, b!, { kind: "ack" }), { code: "closed" });
  await assert.rejects(first.receive(1, 0), { code: "closed" });
  await assertReceives(await subscribe(), ["a", "c"]);
});

test("memory: a transport that is not open, or closed, refuses work by name", async () => {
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
  assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 0 });
  assert.deepEqual(await Array.fromAsync(transport.peek(QUEUE)), []);
  assert.equal(store.find(QUEUE), undefined);
  await put(["a", "b"]);
  const [first, second] = [await subscribe(), await subscribe()];
  const [a] = await assertReceives(first, ["a"], 1);
  const [b] = await assertReceives(second, ["b"], 1);
  await settleOne(first, a!, { kind: "ack" });
  await settleOne(second, b!, { kind: "return" });
  await first.close();
  await first.close();
  assert.notEqual(store.find(QUEUE), undefined);
  await second.close();
  // What was given back keeps it.
  assert.equal((await transport.size(QUEUE)).ready, 1);
  const third = await subscribe();
  const [again] = await assertReceives(third, ["b"], 1);
  await settleOne(third, again!, { kind: "ack" });
  assert.notEqual(store.find(QUEUE), undefined);
  await third.close();
  assert.equal(store.find(QUEUE), undefined);
});

test("memory: a queue with a delayed message, or with a receive that waits, is kept", async () => {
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

test("a cursor leads through ready, delayed and in-flight messages, and an id is never used again", async () => {
  const { put, subscribe, transport, clock } = await memoryFixture();
  await put(["old"]);
  const [old] = await Array.fromAsync(transport.peek(QUEUE));
  assert.equal(old!.enqueuedAtMs, clock.now());
  assert.deepEqual(await transport.remove!(QUEUE, [old!]), [true]);
  assert.deepEqual(await Array.fromAsync(transport.queues!()), []);
  await put(["a", "b", "c"]);
  assert.deepEqual(await transport.remove!(QUEUE, [old!]), [false]);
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
  for (const [at, { cursor }] of all.entries()) {
    assert.deepEqual(
      await Array.fromAsync(transport.peek(QUEUE, { after: cursor! })),
      all.slice(at + 1),
    );
  }
  assert.deepEqual(await transport.remove!(QUEUE, all.slice(1)), [true, false, false, false]);
  assert.deepEqual(await transport.size(QUEUE), { ready: 1, delayed: 2, inFlight: 1 });
});

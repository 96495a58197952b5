/**
 * Tests each settlement on the memory transport.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { assertReceives, memoryFixture, QUEUE } from "./fixture.ts";

// Contract: C205, C311, G9a, M2.
test("memory: a retry goes to the tail with its new body, its headers and its count", async () => {
  const { put, subscribe, clock } = await memoryFixture();
  const headers = { traceparent: "00-1", "bq-replay-bypass": "1" };
  await put(["first"], { headers });
  await put(["second"]);
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["first"], 1);
  assert.deepEqual(delivery!.counting, {});
  const retry = { kind: "retry", body: bytes("again"), attempts: 1, delayMs: 0 } as const;
  assert.equal(await settleOne(subscription, delivery!, retry), "settled");
  const [, again] = await assertReceives(subscription, ["second", "again"]);
  assert.deepEqual({ ...again!.headers }, headers);
  assert.deepEqual(again!.counting, { beside: 1 });

  await settleOne(subscription, again!, { ...retry, attempts: 2, delayMs: 500 });
  await clock.advance(499);
  await assertReceives(subscription, []);
  await clock.advance(1);
  const [third] = await assertReceives(subscription, ["again"]);
  assert.deepEqual(third!.counting, { beside: 2 });
});

test("memory: a release goes to the tail as it is, at once or after its delay", async () => {
  const { put, subscribe, clock } = await memoryFixture();
  await put(["a", "b"]);
  const subscription = await subscribe();
  const [a, b] = await assertReceives(subscription, ["a", "b"]);
  await put(["c"]);
  await settleOne(subscription, a!, { kind: "release", delayMs: 0 });
  await settleOne(subscription, b!, { kind: "release", delayMs: 1_000 });
  const [, again] = await assertReceives(subscription, ["c", "a"]);
  assert.deepEqual(again!.counting, {});
  await clock.advance(1_000);
  await assertReceives(subscription, ["b"]);
});

test("memory: a returned message goes to the head, in the order of publishing", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b", "c", "d"]);
  const subscription = await subscribe();
  const [a, b, c] = await assertReceives(subscription, ["a", "b", "c"], 3);
  for (const delivery of [b!, a!, c!]) {
    assert.equal(await settleOne(subscription, delivery, { kind: "return" }), "settled");
  }
  await assertReceives(subscription, ["a", "b", "c", "d"]);
});

test("memory: a returned message is not counted, whatever its body", async () => {
  const bodies = ["not json", "", '{"job":"u"}', '{"job":"u","attempts":4}'];
  for (const body of bodies) {
    const { put, subscribe } = await memoryFixture();
    await put([body]);
    const subscription = await subscribe();
    const giveBack = async (counting: object): Promise<void> => {
      for (let turn = 0; turn < 3; turn++) {
        const [delivery] = await assertReceives(subscription, [body]);
        assert.deepEqual(delivery!.counting, counting, body);
        await settleOne(subscription, delivery!, { kind: "return" });
      }
    };
    await giveBack({});
    const [delivery] = await assertReceives(subscription, [body]);
    const retry = { kind: "retry", body: bytes(body), attempts: 2, delayMs: 0 } as const;
    await settleOne(subscription, delivery!, retry);
    await giveBack({ beside: 2 });
  }
});

// Contract: C312, G9a.
test("memory: a record is written and its original gone in one step, without the replay marker", async () => {
  const { put, subscribe, transport } = await memoryFixture();
  await put(["message"], { headers: { tenant: "7", "bq-replay-bypass": "1" } });
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  // Not awaited: the whole effect is there when the call returns.
  const settling = settleOne(subscription, delivery!, {
    kind: "deadLetter",
    record: bytes("record"),
    queue: "shop.dlq",
    reason: "failed",
  });
  assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 0 });
  assert.equal(await settling, "settled");
  const [record] = await Array.fromAsync(transport.peek("shop.dlq"));
  assert.equal(bodyText(record!), "record");
  assert.deepEqual({ ...record!.headers }, { tenant: "7" });
  assert.equal(Object.getPrototypeOf(record!.headers), null);
});

test("memory: a message that is left is redelivered when its lease ends", async () => {
  const { put, subscribe, clock } = await memoryFixture({ leaseMs: 1_000 });
  await put(["message"]);
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  assert.equal(await settleOne(subscription, delivery!, { kind: "leave" }), "settled");
  await assertReceives(subscription, []);
  await clock.advance(1_000);
  await assertReceives(subscription, ["message"]);
});

test("memory: there is no native dead-letter place, and the message stays", async () => {
  const { put, subscribe, transport } = await memoryFixture();
  await put(["message"]);
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  await assert.rejects(
    settleOne(subscription, delivery!, { kind: "deadLetterNatively", reason: "poison" }),
    { code: "unsupported" },
  );
  assert.deepEqual(await transport.size(QUEUE), { ready: 0, delayed: 0, inFlight: 1 });
});

test("memory: an ended lease gives the message back uncounted, and its delivery is expired", async () => {
  const { put, subscribe, clock } = await memoryFixture({ leaseMs: 30_000 });
  await put(["a", "b", "c"]);
  const slow = await subscribe();
  const [a, b] = await assertReceives(slow, ["a", "b"], 2);
  assert.equal(a!.leaseUntilMs, clock.now() + 30_000);
  await clock.advance(29_999);
  assert.equal(await settleOne(slow, b!, { kind: "ack" }), "settled");
  await clock.advance(1);

  const other = await subscribe();
  const [again] = await assertReceives(other, ["a", "c"]);
  assert.deepEqual(again!.counting, {});
  assert.equal(await slow.extend!(a!), null);
  const late = [
    { kind: "ack" },
    { kind: "retry", body: bytes("x"), attempts: 1, delayMs: 0 },
    { kind: "release", delayMs: 0 },
    { kind: "return" },
    { kind: "leave" },
    { kind: "deadLetter", record: bytes("x"), queue: "shop.dlq", reason: "failed" },
    { kind: "deadLetterNatively", reason: "x" },
  ] as const;
  for (const settlement of late) assert.equal(await settleOne(slow, a!, settlement), "expired");
  await assertReceives(other, []);
  assert.equal(await settleOne(other, again!, { kind: "ack" }), "settled");
});

test("memory: extend() keeps a message past its first lease, again and again", async () => {
  const { put, subscribe, clock, transport } = await memoryFixture({ leaseMs: 1_000 });
  await put(["message"]);
  const subscription = await subscribe();
  const other = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  for (let turn = 0; turn < 5; turn++) {
    await clock.advance(900);
    assert.equal(await subscription.extend!(delivery!), clock.now() + 1_000);
    await assertReceives(other, []);
  }
  await clock.advance(999);
  assert.equal((await transport.size(QUEUE)).inFlight, 1);
  await clock.advance(1);
  await assertReceives(other, ["message"]);
});

test("memory: a forwarded delivery keeps its headers; a verbatim copy is identical", async () => {
  const { put, subscribe, transport } = await memoryFixture();
  await put(["message"], { headers: { tenant: "7", color: "red" } });
  const subscription = await subscribe();
  const [first] = await assertReceives(subscription, ["message"]);
  await settleOne(subscription, first!, {
    kind: "retry",
    body: bytes("message"),
    attempts: 2,
    delayMs: 0,
  });
  const [from] = await assertReceives(subscription, ["message"]);
  const body = bytes("copy");
  await transport.publish("other", [
    { body, from: from!, headers: { color: "blue" } },
    { body, from: from!, headers: { color: "blue" }, verbatim: true },
    { body },
  ]);
  const copies = await transport.subscribe("other", {
    prefetch: 3,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  const came = await copies.receive(3, 0);
  assert.deepEqual(came.map(({ headers }) => ({ ...headers })), [
    { tenant: "7", color: "blue" },
    { tenant: "7", color: "red" },
    {},
  ]);
  assert.deepEqual(came.map(({ counting }) => counting), [{}, { beside: 2 }, {}]);
  for (const { headers } of came) assert.equal(Object.getPrototypeOf(headers), null);
});

test("memory: size() and peek() show every state without touching it", async () => {
  const { put, subscribe, transport, clock } = await memoryFixture();
  await put(["local", "returned", "waiting"], { headers: { tenant: "7" } });
  await put(["later"], { delayMs: 2_000 });
  await put(["soon"], { delayMs: 1_000 });
  const subscription = await subscribe();
  const [, returned] = await assertReceives(subscription, ["local", "returned"], 2);
  await settleOne(subscription, returned!, { kind: "return" });
  const look = async (max?: number): Promise<string[]> => {
    const seen = await Array.fromAsync(transport.peek(QUEUE, max === undefined ? {} : { max }));
    return seen.map((message) => `${bodyText(message)} ${message.state}`);
  };
  const all = [
    "returned ready",
    "waiting ready",
    "soon delayed",
    "later delayed",
    "local inFlight",
  ];
  assert.deepEqual(await look(), all);
  assert.deepEqual(await look(3), all.slice(0, 3));
  assert.deepEqual(await transport.size(QUEUE), { ready: 2, delayed: 2, inFlight: 1 });
  await clock.advance(1_000);
  assert.deepEqual(await transport.size(QUEUE), { ready: 3, delayed: 1, inFlight: 1 });
  assert.deepEqual(await transport.size("unknown"), { ready: 0, delayed: 0, inFlight: 0 });
});

/**
 * Tests each kind of settlement on the memory transport (`transports/memory/subscription.ts`).
 *
 * `retry` and `release` requeue a message at the tail, and `return` at the head. `leave` keeps it
 * in flight until its lease expires. `counting.beside` is the attempt count that the transport
 * stores outside the body.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { assertReceives, memoryFixture, QUEUE } from "./fixture.ts";

// Contract: C205, C311, G9a, M2.
test("memory: 'retry' requeues a message at the tail with its new body, its headers and its attempt count", async () => {
  const { put, subscribe, clock } = await memoryFixture();
  const headers = { traceparent: "00-1", "bq-replay-bypass": "1" };
  await put(["first"], { headers });
  await put(["second"]);
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["first"], 1);
  assert.deepEqual(delivery!.counting, {});
  const retry = { kind: "retry", body: bytes("again"), attempts: 1, delayMs: 0 } as const;
  assert.equal(await settleOne(subscription, delivery!, retry), "settled");
  const [, redelivered] = await assertReceives(subscription, ["second", "again"]);
  assert.deepEqual({ ...redelivered!.headers }, headers);
  assert.deepEqual(redelivered!.counting, { beside: 1 });

  await settleOne(subscription, redelivered!, { ...retry, attempts: 2, delayMs: 500 });
  await clock.advance(499);
  await assertReceives(subscription, []);
  await clock.advance(1);
  const [third] = await assertReceives(subscription, ["again"]);
  assert.deepEqual(third!.counting, { beside: 2 });
});

test("memory: 'release' requeues a message unchanged at the tail, immediately or after its delay", async () => {
  const { put, subscribe, clock } = await memoryFixture();
  await put(["a", "b"]);
  const subscription = await subscribe();
  const [a, b] = await assertReceives(subscription, ["a", "b"]);
  await put(["c"]);
  await settleOne(subscription, a!, { kind: "release", delayMs: 0 });
  await settleOne(subscription, b!, { kind: "release", delayMs: 1_000 });
  const [, redelivered] = await assertReceives(subscription, ["c", "a"]);
  assert.deepEqual(redelivered!.counting, {});
  await clock.advance(1_000);
  await assertReceives(subscription, ["b"]);
});

test("memory: 'return' requeues messages at the head, in publish order", async () => {
  const { put, subscribe } = await memoryFixture();
  await put(["a", "b", "c", "d"]);
  const subscription = await subscribe();
  const [a, b, c] = await assertReceives(subscription, ["a", "b", "c"], 3);
  for (const delivery of [b!, a!, c!]) {
    assert.equal(await settleOne(subscription, delivery, { kind: "return" }), "settled");
  }
  await assertReceives(subscription, ["a", "b", "c", "d"]);
});

for (const body of ["not json", "", '{"job":"u"}', '{"job":"u","attempts":4}']) {
  test(`memory: 'return' does not count an attempt for the body '${body}'`, async () => {
    const { put, subscribe } = await memoryFixture();
    await put([body]);
    const subscription = await subscribe();
    const assertReturnsKeepCount = async (counting: object): Promise<void> => {
      for (let round = 0; round < 3; round++) {
        const [delivery] = await assertReceives(subscription, [body]);
        assert.deepEqual(delivery!.counting, counting);
        await settleOne(subscription, delivery!, { kind: "return" });
      }
    };
    await assertReturnsKeepCount({});

    // A count that a retry has stored stays unchanged too.
    const [delivery] = await assertReceives(subscription, [body]);
    const retry = { kind: "retry", body: bytes(body), attempts: 2, delayMs: 0 } as const;
    await settleOne(subscription, delivery!, retry);
    await assertReturnsKeepCount({ beside: 2 });
  });
}

// Contract: C312, G9a.
test("memory: 'deadLetter' writes the record without the replay header, and removes the original in the same step", async () => {
  const { put, subscribe, transport } = await memoryFixture();
  await put(["message"], { headers: { tenant: "7", "bq-replay-bypass": "1" } });
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  // This is not awaited, because the settlement must take effect synchronously.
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

test("memory: after 'leave', a message is redelivered when its lease expires", async () => {
  const { put, subscribe, clock } = await memoryFixture({ leaseMs: 1_000 });
  await put(["message"]);
  const subscription = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  assert.equal(await settleOne(subscription, delivery!, { kind: "leave" }), "settled");
  await assertReceives(subscription, []);
  await clock.advance(1_000);
  await assertReceives(subscription, ["message"]);
});

test("memory: 'deadLetterNatively' rejects as unsupported, and the message stays in flight", async () => {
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

test("memory: an expired lease requeues the message without counting an attempt, and late settlements return 'expired'", async () => {
  const { put, subscribe, clock } = await memoryFixture({ leaseMs: 30_000 });
  await put(["a", "b", "c"]);
  const slow = await subscribe();
  const [a, b] = await assertReceives(slow, ["a", "b"], 2);
  assert.equal(a!.leaseUntilMs, clock.now() + 30_000);
  await clock.advance(29_999);
  assert.equal(await settleOne(slow, b!, { kind: "ack" }), "settled");
  await clock.advance(1);

  // The lease on "a" has now expired.
  const other = await subscribe();
  const [redelivered] = await assertReceives(other, ["a", "c"]);
  assert.deepEqual(redelivered!.counting, {});
  assert.equal(await slow.extend!(a!), null);
  const lateSettlements = [
    { kind: "ack" },
    { kind: "retry", body: bytes("x"), attempts: 1, delayMs: 0 },
    { kind: "release", delayMs: 0 },
    { kind: "return" },
    { kind: "leave" },
    { kind: "deadLetter", record: bytes("x"), queue: "shop.dlq", reason: "failed" },
    { kind: "deadLetterNatively", reason: "x" },
  ] as const;
  for (const settlement of lateSettlements) {
    const result = await settleOne(slow, a!, settlement);
    assert.equal(result, "expired", `a late '${settlement.kind}' was ${result}`);
  }
  await assertReceives(other, []);
  assert.equal(await settleOne(other, redelivered!, { kind: "ack" }), "settled");
});

test("memory: each extend() renews the lease for another leaseMs", async () => {
  const { put, subscribe, clock, transport } = await memoryFixture({ leaseMs: 1_000 });
  await put(["message"]);
  const subscription = await subscribe();
  const other = await subscribe();
  const [delivery] = await assertReceives(subscription, ["message"]);
  for (let round = 0; round < 5; round++) {
    await clock.advance(900);
    assert.equal(await subscription.extend!(delivery!), clock.now() + 1_000);
    await assertReceives(other, []);
  }
  await clock.advance(999);
  assert.equal((await transport.size(QUEUE)).inFlight, 1);
  await clock.advance(1);
  await assertReceives(other, ["message"]);
});

test("memory: a publish with 'from' merges the delivery's headers, and 'verbatim' keeps its headers and count unchanged", async () => {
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
  const deliveries = await copies.receive(3, 0);
  assert.deepEqual(deliveries.map(({ headers }) => ({ ...headers })), [
    { tenant: "7", color: "blue" },
    { tenant: "7", color: "red" },
    {},
  ]);
  assert.deepEqual(deliveries.map(({ counting }) => counting), [{}, { beside: 2 }, {}]);
  for (const { headers } of deliveries) assert.equal(Object.getPrototypeOf(headers), null);
});

test("memory: size() and peek() report ready, delayed and in-flight messages without changing them", async () => {
  const { put, subscribe, transport, clock } = await memoryFixture();
  await put(["local", "returned", "waiting"], { headers: { tenant: "7" } });
  await put(["later"], { delayMs: 2_000 });
  await put(["soon"], { delayMs: 1_000 });
  const subscription = await subscribe();
  const [, returned] = await assertReceives(subscription, ["local", "returned"], 2);
  await settleOne(subscription, returned!, { kind: "return" });
  const peekStates = async (max?: number): Promise<string[]> => {
    const peeked = await Array.fromAsync(transport.peek(QUEUE, max === undefined ? {} : { max }));
    return peeked.map((message) => `${bodyText(message)} ${message.state}`);
  };
  const all = [
    "returned ready",
    "waiting ready",
    "soon delayed",
    "later delayed",
    "local inFlight",
  ];
  assert.deepEqual(await peekStates(), all);
  assert.deepEqual(await peekStates(3), all.slice(0, 3));
  assert.deepEqual(await transport.size(QUEUE), { ready: 2, delayed: 2, inFlight: 1 });
  await clock.advance(1_000);
  assert.deepEqual(await transport.size(QUEUE), { ready: 3, delayed: 1, inFlight: 1 });
  assert.deepEqual(await transport.size("unknown"), { ready: 0, delayed: 0, inFlight: 0 });
});

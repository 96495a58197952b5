/**
 * Tests `peek()` and `size()`, which inspect a queue without consuming it (`runtime/inspect.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import { advanceUntilSettled, NOW_MS, URN, withClient } from "../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "./scripted.ts";

test("size() connects a client that is not connected yet", async () => {
  await withClient({}, async ({ bq }) => {
    assert.deepEqual(await bq.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
    assert.equal(bq.health().connected, true);
  });
});

test("peek() connects the client, and lists messages without removing them", async () => {
  await withClient({}, async ({ bq }) => {
    assert.deepEqual(await Array.fromAsync(bq.peek("shop")), []);
    assert.equal(bq.health().connected, true);
    await bq.publish(URN, { n: 1 });
    await bq.publish(URN, { n: 2 }, { delayMs: 1_000 });
    const peeked = await Array.fromAsync(bq.peek("shop"));
    assert.deepEqual(peeked.map(({ state }) => state), ["ready", "delayed"]);
    assert.match(text(peeked[0]!.body), /"n":1/);
    assert.equal((await Array.fromAsync(bq.peek("shop", { max: 1 }))).length, 1);
    assert.deepEqual(await bq.size("shop"), { ready: 1, delayed: 1, inFlight: 0 });
  });
});

test("peek() and size() use the client's queue unless the call names another", async () => {
  await withClient({ queue: "home" }, async ({ bq }) => {
    await bq.publish(URN, {});
    await bq.publish(URN, {}, { queue: "shop" });
    await bq.publish(URN, {}, { queue: "shop" });
    assert.equal((await bq.size()).ready, 1);
    assert.equal((await bq.size("shop")).ready, 2);
    const [home, shop] = await Promise.all([
      Array.fromAsync(bq.peek()),
      Array.fromAsync(bq.peek("shop")),
    ]);
    assert.equal(home.length, 1);
    assert.equal(shop.length, 2);
  });
});

test("peek() and size() reject without connecting if the transport does not support them", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await assert.rejects(bq.size("shop"), { code: "unsupported", message: /'shop'.*'scripted'/ });
    await assert.rejects(Array.fromAsync(bq.peek("shop")), { code: "unsupported" });
    assert.equal(transport.opens, 0);
  });
});

test("peek() and size() reject an empty queue name, and peek() an invalid max", async () => {
  await withClient({}, async ({ bq }) => {
    await assert.rejects(bq.size(""), { code: "invalid_option" });
    await assert.rejects(Array.fromAsync(bq.peek("")), { code: "invalid_option" });
    for (const max of [0, 1.5, -1]) {
      await assert.rejects(
        Array.fromAsync(bq.peek("shop", { max })),
        { code: "invalid_option" },
        `max: ${max}`,
      );
    }
  });
});

test("peek() and size() reject immediately with a fatal error, and with 'closed' after close()", async () => {
  const fatalError = new ConnectionError("wrong password", { fatal: true });
  await withClient({}, async ({ bq, transport, clock }) => {
    transport.open = () => Promise.reject(fatalError);
    await assert.rejects(bq.size("shop"), (error) => error === fatalError);
    await assert.rejects(Array.fromAsync(bq.peek("shop")), (error) => error === fatalError);
    assert.equal(clock.now(), NOW_MS);

    await bq.close();
    await assert.rejects(bq.size("shop"), { code: "closed" });
    await assert.rejects(Array.fromAsync(bq.peek("shop")), { code: "closed" });
  });
});

/** Creates a transport whose `size()` and `peek()` never respond. */
function unresponsiveTransport(): ScriptedTransport {
  const transport = new ScriptedTransport();
  return Object.assign(transport, {
    size: () => hangForever(),
    peek: () => ({
      [Symbol.asyncIterator]: () => ({ next: () => hangForever(), return: () => hangForever() }),
    }),
  });
}

test("peek() and size() reject after 30 s without a response", async () => {
  await withClient({ transport: unresponsiveTransport() }, async ({ bq, clock }) => {
    await bq.connect();
    const message = /'shop': no response within 30000 ms$/;
    const rejections = [bq.size("shop"), Array.fromAsync(bq.peek("shop"))].map((call) =>
      assert.rejects(call, { code: "connection", message })
    );
    await clock.advance(29_999);
    const early = await Promise.race([...rejections, Promise.resolve("waiting")]);
    assert.equal(early, "waiting");
    await clock.advance(1);
    await Promise.all(rejections);
  });
});

test("close() rejects a pending peek() and size(), and leaves no timer running", async () => {
  await withClient({ transport: unresponsiveTransport() }, async ({ bq, clock }) => {
    await bq.connect();
    const rejections = [bq.size("shop"), Array.fromAsync(bq.peek("shop"))].map((call) =>
      assert.rejects(call, { code: "closed" })
    );
    await clock.advance(0);
    await advanceUntilSettled(bq.close(), clock);
    await Promise.all(rejections);
    assert.equal(clock.pending, 0);
  });
});

test("peek() closes the transport's iterator when the caller stops iterating", async () => {
  const transport = new ScriptedTransport();
  let closedIterators = 0;
  Object.assign(transport, {
    async *peek() {
      try {
        for (;;) yield { body: new Uint8Array(), headers: {}, state: "ready" };
      } finally {
        closedIterators++;
      }
    },
  });
  await withClient({ transport }, async ({ bq }) => {
    for await (const peeked of bq.peek("shop")) {
      assert.equal(peeked.state, "ready");
      break;
    }
    assert.equal(closedIterators, 1);
  });
});

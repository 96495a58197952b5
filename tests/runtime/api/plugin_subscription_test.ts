/**
 * Plugins around subscriptions, and plugins that have nothing to do.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type Plugin } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

test("subscription: plugins see every receive and settle, the first one outermost", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock }) => {
    const seen: string[] = [];
    const around = (name: string): Plugin => ({
      name,
      subscription: (inner, queue) => ({
        maxConcurrentReceives: inner.maxConcurrentReceives,
        async receive(max, waitMs) {
          const deliveries = await inner.receive(max, waitMs);
          if (deliveries.length > 0) seen.push(`${name} ${queue} receive ${deliveries.length}`);
          return deliveries;
        },
        settle(batch) {
          for (const { delivery, settlement } of batch) {
            seen.push(`${name} ${delivery.queue} ${settlement.kind}`);
          }
          return inner.settle(batch);
        },
        close: (options) => inner.close(options),
      }),
    });
    bq.use(around("outer")).use(around("inner"));
    bq.handle(URN, (data) => {
      if (data["fail"] === true) throw new Error("no");
    });
    await bq.publish(URN, {});
    await bq.publish(URN, { fail: true });
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(seen, [
      "inner shop receive 1",
      "outer shop receive 1",
      "outer shop ack",
      "inner shop ack",
      "inner shop receive 1",
      "outer shop receive 1",
      "outer shop deadLetter",
      "inner shop deadLetter",
    ]);
  });
});

test("active: while it says false, publish and handle are left out; the other sides are not", async () => {
  const calls: string[] = [];
  let active = false;
  const bq = new BabelQueue(memory(), { queue: "shop", onEvent: () => {} });
  bq.use({
    name: "sometimes",
    active() {
      assert.equal(this.name, "sometimes");
      return active;
    },
    publish: (_, next) => (calls.push("publish"), next()),
    handle: (_, next) => (calls.push("handle"), next()),
    check: () => void calls.push("check"),
  });
  bq.use({ name: "always", publish: (_, next) => (calls.push("always"), next()) });
  bq.handle(URN, () => void calls.push("handler"));
  for (active of [false, true, false]) {
    await bq.publish(URN, {});
    await bq.publishMany([{ message: URN, data: {} }]);
    await bq.consume({ waitMs: 0 });
    const always = ["check", "always", "check", "handler"];
    const names = active ? [...always, "publish", "handle"] : always;
    assert.deepEqual(calls.splice(0).sort(), [...names, ...names].sort());
  }
  await bq.close();
});

for (const side of ["subscription", "active"]) {
  test(`use() refuses a plugin whose ${side} is not a function`, () => {
    const bq = new BabelQueue(memory());
    const plugin = { name: "bad", handle: () => {}, [side]: true };
    assert.throws(() => bq.use(plugin as unknown as Plugin), { code: "invalid_option" });
  });
}

test("use() refuses a plugin that has nothing but active", () => {
  const bq = new BabelQueue(memory());
  assert.throws(() => bq.use({ name: "bad", active: () => true }), { code: "invalid_option" });
});

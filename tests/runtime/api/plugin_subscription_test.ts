/**
 * Tests two plugin hooks (`runtime/api/plugin.ts`): `subscription`, which wraps a queue's receives
 * and settlements, and `active`, which switches the plugin's `publish` and `handle` hooks on and
 * off.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type Plugin } from "@bq/core";
import type { Subscription } from "../../../transports/kit/transport.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";

test("subscription hooks wrap every receive and settlement, with the first plugin outermost", async () => {
  await withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, clock }) => {
    const calls: string[] = [];
    const recordingPlugin = (name: string): Plugin => ({
      name,
      subscription: (inner, queue) => ({
        maxConcurrentReceives: inner.maxConcurrentReceives,
        async receive(max, waitMs) {
          const deliveries = await inner.receive(max, waitMs);
          if (deliveries.length > 0) calls.push(`${name} ${queue} receive ${deliveries.length}`);
          return deliveries;
        },
        settle(batch) {
          for (const { delivery, settlement } of batch) {
            calls.push(`${name} ${delivery.queue} ${settlement.kind}`);
          }
          return inner.settle(batch);
        },
        close: (options) => inner.close(options),
      }),
    });
    bq.use(recordingPlugin("outer")).use(recordingPlugin("inner"));
    bq.handle(URN, (data) => {
      if (data["fail"] === true) throw new Error("no");
    });
    await bq.publish(URN, {});
    await bq.publish(URN, { fail: true });
    await advanceUntilSettled(bq.consume({ waitMs: 0, maxMessages: 1 }), clock);
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    // A receive is recorded as it returns, so the inner plugin comes first. A settlement is
    // recorded as it is called, so the outer plugin comes first.
    assert.deepEqual(calls, [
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

test("while active() is false, a plugin's publish and handle hooks are skipped, but check runs", async () => {
  const calls: string[] = [];
  let isActive = false;
  const bq = new BabelQueue(memory(), { queue: "shop", onEvent: () => {} });
  bq.use({
    name: "sometimes",
    active() {
      assert.equal(this.name, "sometimes");
      return isActive;
    },
    publish: (_, next) => {
      calls.push("publish");
      return next();
    },
    handle: (_, next) => {
      calls.push("handle");
      return next();
    },
    check: () => void calls.push("check"),
  });
  bq.use({
    name: "always",
    publish: (_, next) => {
      calls.push("always");
      return next();
    },
  });
  bq.handle(URN, () => void calls.push("handler"));
  for (const shouldBeActive of [false, true, false]) {
    isActive = shouldBeActive;
    await bq.publish(URN, {});
    await bq.publishMany([{ message: URN, data: {} }]);
    await bq.consume({ waitMs: 0 });
    // `check` runs twice for each of the two messages: on publish, and before the handler.
    const unconditional = ["check", "always", "check", "handler"];
    const perMessage = isActive ? [...unconditional, "publish", "handle"] : unconditional;
    const actual = calls.splice(0).sort();
    assert.deepEqual(
      actual,
      [...perMessage, ...perMessage].sort(),
      `with active() ${isActive}, the calls were ${actual}`,
    );
  }
  await bq.close();
});

for (const hook of ["subscription", "active"]) {
  test(`use() refuses a plugin whose ${hook} is not a function`, () => {
    const bq = new BabelQueue(memory());
    const plugin = { name: "bad", handle: () => {}, [hook]: true };
    assert.throws(() => bq.use(plugin as unknown as Plugin), { code: "invalid_option" });
  });
}

test("use() refuses a plugin whose only hook is active", () => {
  const bq = new BabelQueue(memory());
  assert.throws(() => bq.use({ name: "bad", active: () => true }), { code: "invalid_option" });
});

test("a frozen wrapper with private fields and no extend() gets the inner extend()", async () => {
  class Counting {
    readonly #inner: Subscription;
    constructor(inner: Subscription) {
      this.#inner = inner;
    }
    get maxConcurrentReceives() {
      return this.#inner.maxConcurrentReceives;
    }
    receive(max: number, waitMs: number) {
      return this.#inner.receive(max, waitMs);
    }
    settle(batch: Parameters<Subscription["settle"]>[0]) {
      return this.#inner.settle(batch);
    }
    close() {
      return this.#inner.close();
    }
  }
  await withClient({}, async ({ bq, clock }) => {
    let outermost: Subscription | undefined;
    bq.use({ name: "observer", subscription: (inner) => outermost = inner });
    bq.use({ name: "counting", subscription: (inner) => Object.freeze(new Counting(inner)) });
    bq.use({
      name: "leasing",
      subscription: (inner) =>
        Object.assign(new Counting(inner), { extend: () => Promise.resolve(7) }),
    });
    let runs = 0;
    bq.handle(URN, () => void runs++);
    await bq.publish(URN, {});
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(runs, 1);
    assert.equal(await outermost!.extend!({} as never), 7);
  });
});

/**
 * The counter of failed publishes, for each way to publish.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueue, ConnectionError, DependencyError, monitor } from "@bq/core";
import { defineCompanion, memoryCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { hangForever, ScriptedTransport } from "../../runtime/scripted.ts";

/** Returns a function that scrapes the counter of each queue. */
function failuresOf(bq: BabelQueue): () => Promise<Record<string, number>> {
  const fetch = monitor(bq, { queues: [] });
  return async () => {
    const text = await (await fetch(new Request("http://localhost/metrics"))).text();
    const series = text.matchAll(/^bq_publish_failures_total\{queue="(.*)"\} (\d+)$/gm);
    return Object.fromEntries(Array.from(series, ([, queue, count]) => [queue, Number(count)]));
  };
}

const refuse = (): Promise<never> => Promise.reject(new Error("refused"));
const TWO = [{ message: URN, data: {} }, { message: URN, data: {} }];

test("each refused message counts once, with and without a plugin", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport }) => {
    const failures = failuresOf(bq);
    await bq.publish(URN, {});
    assert.deepEqual(await failures(), { shop: 0 });
    transport.script = { publish: refuse };
    for (const expected of [4, 8]) {
      await assert.rejects(bq.publish(URN, {}));
      await assert.rejects(bq.publishRaw("shop", bytes("raw")));
      await assert.rejects(bq.publishMany(TWO));
      assert.deepEqual(await failures(), { shop: expected });
      bq.use({ name: "passes", publish: (_, next) => next() });
    }
  }));

test("the series of another queue begins at 0 too", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport }) => {
    const failures = failuresOf(bq);
    transport.script = { publish: refuse };
    await assert.rejects(bq.publish(URN, {}, { queue: "mail" }));
    assert.deepEqual(await failures(), { shop: 0, mail: 0 });
    assert.deepEqual(await failures(), { shop: 0, mail: 1 });
  }));

test("no connection and a timeout count, but not invalid data or a cancel", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport, clock }) => {
    const failures = failuresOf(bq);
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 500 }), clock));
    assert.deepEqual(await failures(), { shop: 1 });
    transport.script = { publish: () => hangForever() };
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}), clock));
    const timedOut = AbortSignal.abort(new DOMException("late", "TimeoutError"));
    await assert.rejects(bq.publish(URN, {}, { signal: timedOut }));
    assert.deepEqual(await failures(), { shop: 3 });
    await assert.rejects(bq.publish(URN, {}, { signal: AbortSignal.abort() }));
    await assert.rejects(bq.publish(URN, []));
    assert.deepEqual(await failures(), { shop: 3 });
  }));

test("a plugin that is slow or lacks its dependency counts once, and its refusal does not", () =>
  withClient({}, async ({ bq, clock }) => {
    const failures = failuresOf(bq);
    let before = (): Promise<unknown> => clock.sleep(1_000);
    bq.use({ name: "keys", publish: (_, next) => before().then(() => next()) });
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 500 }), clock));
    await clock.advance(1_000);
    assert.deepEqual(await failures(), { shop: 1 });
    before = () => Promise.reject(new DependencyError("the key service is down"));
    await assert.rejects(bq.publishMany(TWO));
    before = refuse;
    await assert.rejects(bq.publish(URN, {}));
    assert.deepEqual(await failures(), { shop: 3 });
  }));

test("delayed messages and jobs count while the companion is down", () => {
  let isDown = false;
  const failing = new Proxy(new MemoryCompanionStore(), {
    get(store, name): unknown {
      const member = Reflect.get(store, name);
      if (typeof member !== "function") return member;
      return (...given: unknown[]) => isDown ? refuse() : member.apply(store, given);
    },
  });
  return withClient({ companion: defineCompanion(failing) }, async ({ bq, clock }) => {
    const [failures, jobs] = [failuresOf(bq), new Jobs(bq)];
    await advanceUntilSettled(jobs.publish(URN, {}), clock);
    isDown = true;
    const publishes = [
      () => bq.publish(URN, {}, { delayMs: 60_000, cancelable: true }),
      () => jobs.publish(URN, {}),
      () => jobs.publish(URN, {}, { after: TWO }),
    ];
    for (const [earlier, publish] of publishes.entries()) {
      await assert.rejects(advanceUntilSettled(publish(), clock));
      assert.deepEqual(await failures(), { shop: earlier + 1 });
    }
    isDown = false;
  });
});

test("a tick that the broker refuses counts", () =>
  withClient(
    { transport: new ScriptedTransport(), companion: memoryCompanion() },
    async ({ bq, transport, clock }) => {
      const failures = failuresOf(bq);
      await advanceUntilSettled(bq.schedule("report", { everyMs: 60_000 }, URN, {}), clock);
      void bq.handle(URN, () => {}).run();
      assert.deepEqual(await failures(), { shop: 0 });
      transport.script = { publish: refuse };
      await clock.advance(65_000);
      assert.ok((await failures()).shop! > 0);
    },
  ));

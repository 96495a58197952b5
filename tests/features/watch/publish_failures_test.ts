/**
 * Tests that `bq_publish_failures_total` (`features/watch/publish_failures.ts`) counts the failures
 * of every kind of publish.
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
function createFailureScraper(bq: BabelQueue): () => Promise<Record<string, number>> {
  const fetch = monitor(bq, { queues: [] });
  return async () => {
    const text = await (await fetch(new Request("http://localhost/metrics"))).text();
    const series = text.matchAll(/^bq_publish_failures_total\{queue="(.*)"\} (\d+)$/gm);
    return Object.fromEntries(Array.from(series, ([, queue, count]) => [queue, Number(count)]));
  };
}

const refuse = (): Promise<never> => Promise.reject(new Error("refused"));
const TWO_MESSAGES = [{ message: URN, data: {} }, { message: URN, data: {} }];

test("each refused message counts once, with and without a plugin", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport }) => {
    const scrapeFailures = createFailureScraper(bq);
    await bq.publish(URN, {});
    assert.deepEqual(await scrapeFailures(), { shop: 0 });
    transport.script = { publish: refuse };
    const assertFourMessagesFail = async () => {
      await assert.rejects(bq.publish(URN, {}));
      await assert.rejects(bq.publishRaw("shop", bytes("raw")));
      await assert.rejects(bq.publishMany(TWO_MESSAGES));
    };

    await assertFourMessagesFail();
    assert.deepEqual(await scrapeFailures(), { shop: 4 });

    bq.use({ name: "passes", publish: (_, next) => next() });
    await assertFourMessagesFail();
    assert.deepEqual(await scrapeFailures(), { shop: 8 });
  }));

test("a new queue's counter is 0 in its first scrape, and shows the failure in the next", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport }) => {
    const scrapeFailures = createFailureScraper(bq);
    transport.script = { publish: refuse };
    await assert.rejects(bq.publish(URN, {}, { queue: "mail" }));
    // PromQL's `increase()` misses a series' first value, so that value must be 0.
    assert.deepEqual(await scrapeFailures(), { shop: 0, mail: 0 });
    assert.deepEqual(await scrapeFailures(), { shop: 0, mail: 1 });
  }));

test("connection failures and timeouts are counted, but cancellations and invalid data are not", () =>
  withClient({ transport: new ScriptedTransport() }, async ({ bq, transport, clock }) => {
    const scrapeFailures = createFailureScraper(bq);
    transport.script = { open: () => Promise.reject(new ConnectionError("refused")) };
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 500 }), clock));
    assert.deepEqual(await scrapeFailures(), { shop: 1 });

    // Both the client's timeout and a signal's timeout count.
    transport.script = { publish: () => hangForever() };
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}), clock));
    const timedOut = AbortSignal.abort(new DOMException("late", "TimeoutError"));
    await assert.rejects(bq.publish(URN, {}, { signal: timedOut }));
    assert.deepEqual(await scrapeFailures(), { shop: 3 });

    // A cancellation and invalid data do not count.
    await assert.rejects(bq.publish(URN, {}, { signal: AbortSignal.abort() }));
    await assert.rejects(bq.publish(URN, []));
    assert.deepEqual(await scrapeFailures(), { shop: 3 });
  }));

test("a plugin's timeout or DependencyError counts once per message, but other errors do not", () =>
  withClient({}, async ({ bq, clock }) => {
    const scrapeFailures = createFailureScraper(bq);
    let beforePublish = (): Promise<unknown> => clock.sleep(1_000);
    bq.use({ name: "keys", publish: (_, next) => beforePublish().then(() => next()) });
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}, { timeoutMs: 500 }), clock));
    await clock.advance(1_000);
    assert.deepEqual(await scrapeFailures(), { shop: 1 });

    // The dependency failure counts for both messages. The ordinary error does not count.
    beforePublish = () => Promise.reject(new DependencyError("the key service is down"));
    await assert.rejects(bq.publishMany(TWO_MESSAGES));
    beforePublish = refuse;
    await assert.rejects(bq.publish(URN, {}));
    assert.deepEqual(await scrapeFailures(), { shop: 3 });
  }));

test("delayed messages and jobs are counted if they fail because the companion is down", () => {
  let isDown = false;
  const unreliableStore = new Proxy(new MemoryCompanionStore(), {
    get(store, name): unknown {
      const member = Reflect.get(store, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => isDown ? refuse() : member.apply(store, args);
    },
  });
  return withClient({ companion: defineCompanion(unreliableStore) }, async ({ bq, clock }) => {
    const scrapeFailures = createFailureScraper(bq);
    const jobs = new Jobs(bq);
    await advanceUntilSettled(jobs.publish(URN, {}), clock);
    isDown = true;

    const delayed = bq.publish(URN, {}, { delayMs: 60_000, cancelable: true });
    await assert.rejects(advanceUntilSettled(delayed, clock));
    assert.deepEqual(await scrapeFailures(), { shop: 1 });

    await assert.rejects(advanceUntilSettled(jobs.publish(URN, {}), clock));
    assert.deepEqual(await scrapeFailures(), { shop: 2 });

    await assert.rejects(
      advanceUntilSettled(jobs.publish(URN, {}, { after: TWO_MESSAGES }), clock),
    );
    assert.deepEqual(await scrapeFailures(), { shop: 3 });
    isDown = false;
  });
});

test("a scheduled message is counted if the broker refuses it", () =>
  withClient(
    { transport: new ScriptedTransport(), companion: memoryCompanion() },
    async ({ bq, transport, clock }) => {
      const scrapeFailures = createFailureScraper(bq);
      await advanceUntilSettled(bq.schedule("report", { everyMs: 60_000 }, URN, {}), clock);
      void bq.handle(URN, () => {}).run();
      assert.deepEqual(await scrapeFailures(), { shop: 0 });
      transport.script = { publish: refuse };
      await clock.advance(65_000);
      const { shop } = await scrapeFailures();
      assert.ok(shop! > 0, `the counter is ${shop}`);
    },
  ));

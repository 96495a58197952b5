/**
 * Tests how a publisher releases the timers of a queue that has no worker
 * (`features/companion/timers/unserved_queues.ts`). Each _look_ at that queue is one `count`.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { test } from "../../fixtures/harness.ts";
import {
  BROKERS,
  type Fixture,
  HOUR,
  SECOND,
  start,
  URN,
  warningsOf,
  withFixture,
} from "./fixture.ts";

/** Returns the number of messages that another SDK would see. */
async function readyInBroker(bq: BabelQueue): Promise<number> {
  return (await bq.transport.size!("default")).ready;
}

const looksIn = (calls: string[]): number => calls.filter((name) => name === "count").length;

/** Runs a worker that handles one message, and stops. */
async function runWorkerOnce({ client, clock }: Fixture): Promise<void> {
  const { bq } = client();
  await bq.publish(URN, {});
  await start(bq.handle(URN, () => {}), clock);
  await Promise.all([bq.close(), clock.advance(SECOND)]);
}

test("a publisher sends its timers ten seconds late if no worker does, and then stops looking", () =>
  withFixture(BROKERS.redis, async ({ calls, client, clock }) => {
    const { bq, seen } = client();
    // One claim takes 50 timers at first.
    for (let n = 0; n < 120; n++) await bq.publish(URN, { n }, { delayMs: 5 * SECOND });
    await clock.advance(15 * SECOND - 1);
    assert.equal(await readyInBroker(bq), 0);
    await clock.advance(1);
    assert.equal(await readyInBroker(bq), 120);

    calls.length = 0;
    await clock.advance(2 * HOUR);
    assert.deepEqual(calls, []);
    assert.deepEqual(warningsOf(seen), []);
  }));

for (const options of [{}, { messageId: "export-7" }]) {
  const idKind = options.messageId ? "a given id" : "a generated id";
  test(`a publisher sends a delayed job with ${idKind} if no worker does`, () =>
    withFixture(BROKERS.redis, async ({ client, clock }) => {
      // The publisher itself has not connected to the broker when the job is stored.
      const { bq } = client();
      await bq.connect();
      await new Jobs(client().bq).publish(URN, {}, { ...options, delayMs: 5 * SECOND });
      await clock.advance(15 * SECOND - 1);
      assert.equal(await readyInBroker(bq), 0);
      await clock.advance(1);
      assert.equal(await readyInBroker(bq), 1);
    }));
}

test("a timer that is due sooner brings the next look forward", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client();
    await bq.publish(URN, {}, { delayMs: 24 * HOUR });
    await clock.advance(60 * SECOND);
    await bq.publish(URN, {}, { delayMs: SECOND });
    await clock.advance(11 * SECOND);
    assert.equal(await readyInBroker(bq), 1);
  }));

test("a distant timer costs one look after ten seconds, and one each hour", () =>
  withFixture(BROKERS.redis, async ({ calls, client, clock }) => {
    await client().bq.publish(URN, {}, { delayMs: 24 * HOUR });
    await clock.advance(3 * HOUR + 10 * SECOND);
    assert.equal(looksIn(calls), 4);
  }));

test("a publisher leaves the timers to a worker in another process", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const worker = client();
    await start(worker.bq.handle(URN, () => {}), clock);
    let publishes = 0;
    const { bq } = client({}, (transport) =>
      withOverrides(transport, {
        publish: (...args) => (publishes++, transport.publish(...args)),
      }));
    await bq.publish(URN, {}, { delayMs: 5 * SECOND });
    await clock.advance(60 * SECOND);
    assert.equal(worker.seen.of("handled").length, 1);
    assert.equal(publishes, 0);
  }));

test("while a queue's worker is stopped, an overdue timer can still be cancelled", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await runWorkerOnce(fixture);
    const { bq } = fixture.client();
    await bq.publish(URN, {}, { delayMs: SECOND, messageId: "cart-7", cancelable: true });
    await fixture.clock.advance(2 * HOUR);
    assert.equal(await readyInBroker(bq), 0);
    assert.equal(await bq.cancel("cart-7"), true);
  }));

test("a publisher looks each hour at a stopped worker's queue, and sends its timers after a day", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await runWorkerOnce(fixture);
    const { bq } = fixture.client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    await fixture.clock.advance(60 * SECOND);
    fixture.calls.length = 0;
    await fixture.clock.advance(23 * HOUR);
    assert.equal(looksIn(fixture.calls), 23);
    assert.equal(await readyInBroker(bq), 0);

    await fixture.clock.advance(HOUR);
    assert.equal(await readyInBroker(bq), 1);
  }));

test("a publisher does not read the queue's counts while a worker releases timers on time", () =>
  withFixture(BROKERS.redis, async ({ calls, client, clock }) => {
    await start(client().bq.handle(URN, () => {}), clock);
    await client().bq.publish(URN, {}, { delayMs: 5 * SECOND });
    await clock.advance(60 * SECOND);
    assert.equal(calls.includes("minutes"), false);
  }));

test("a publisher that cannot read the queue's counts keeps the timer, and retries after a minute", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq, seen } = fixture.client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    fixture.fault = (method) =>
      method === "minutes" ? Promise.reject(new Error("connection refused")) : undefined;
    await fixture.clock.advance(30 * SECOND);
    assert.equal(await readyInBroker(bq), 0);
    assert.deepEqual(warningsOf(seen), []);

    fixture.fault = undefined;
    await fixture.clock.advance(60 * SECOND);
    assert.equal(await readyInBroker(bq), 1);
  }));

test("a publisher's own release does not count as a worker, so it also sends a later timer", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    await bq.publish(URN, {}, { delayMs: 300 * SECOND });
    await clock.advance(310 * SECOND);
    assert.equal(await readyInBroker(bq), 2);
  }));

test("a client with a worker on the queue does not look", () =>
  withFixture(BROKERS.redis, async ({ calls, client, clock }) => {
    const { bq } = client();
    await start(bq.handle(URN, () => {}), clock);
    await clock.advance(20 * SECOND);
    calls.length = 0;
    await clock.advance(20 * SECOND);
    const countsWhenIdle = looksIn(calls.splice(0));
    await bq.publish(URN, {}, { delayMs: HOUR });
    await clock.advance(20 * SECOND);
    assert.equal(looksIn(calls), countsWhenIdle);
  }));

test("a failed look is silent, and is repeated after a minute", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq, seen } = fixture.client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    fixture.fault = () => Promise.reject(new Error("connection refused"));
    await fixture.clock.advance(69 * SECOND);
    assert.equal(looksIn(fixture.calls), 1);
    assert.deepEqual(warningsOf(seen), []);

    fixture.fault = undefined;
    await fixture.clock.advance(SECOND);
    assert.equal(await readyInBroker(bq), 1);
  }));

test("a timer that the broker refuses is kept, and tried again after a minute", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    let isDown = true;
    const { bq, seen } = client({}, (transport) =>
      withOverrides(transport, {
        publish: (...args) =>
          isDown ? Promise.reject(new Error("no permission")) : transport.publish(...args),
      }));
    await bq.publish(URN, {}, { delayMs: SECOND });
    await clock.advance(30 * SECOND);
    assert.deepEqual(warningsOf(seen), ["timerFailed"]);

    isDown = false;
    await clock.advance(60 * SECOND);
    assert.equal(await readyInBroker(bq), 1);
  }));

test("a closed publisher does not look", () =>
  withFixture(BROKERS.redis, async ({ calls, client, clock }) => {
    const { bq } = client();
    await bq.publish(URN, {}, { delayMs: SECOND });
    await bq.close();
    await clock.advance(60 * SECOND);
    assert.equal(looksIn(calls), 0);
  }));

for (const [name, value] of Object.entries({ isAtEdge: true, place: undefined })) {
  test(`with a store whose '${name}' is ${value}, a publisher leaves its timers alone`, () =>
    withFixture(BROKERS.redis, async ({ client, clock }) => {
      const store = Object.defineProperty(new MemoryCompanionStore(), name, { value });
      const { bq } = client({ companion: defineCompanion(store) });
      await bq.publish(URN, {}, { delayMs: SECOND });
      await clock.advance(60 * SECOND);
      assert.equal(await readyInBroker(bq), 0);
    }));
}

/**
 * Tests the rule that drops outdated retries and next runs of a cancelable message, and the version
 * counter that it reads (`features/companion/timers/versions.ts`).
 *
 * A _next run_ is a version that a handler publishes under its own id, and continues its _series_.
 * A _correction_ is a version from other code. Here, each series has its own `name`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { planSendTimers } from "@bq/core/operations";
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

const ID = "poll-7";
const RETRY = { baseMs: 10 * SECOND, jitter: "none" } as const;

const publish = (bq: BabelQueue, name: string, delayMs = 0): Promise<string> =>
  bq.publish(URN, { name }, { messageId: ID, delayMs, cancelable: true });

/** Starts a worker that fails each first attempt after `workMs`. Returns the runs, as they start. */
async function startFailingWorker({ client, clock }: Fixture, workMs = 0): Promise<string[]> {
  const ran: string[] = [];
  const { bq } = client({ retry: RETRY, concurrency: 2 });
  bq.handle(URN, async ({ name }, { attempt }) => {
    ran.push(`${name}:${attempt}`);
    if (attempt > 1) return;
    await clock.sleep(workMs);
    throw new Error("busy");
  });
  await start(bq, clock);
  return ran;
}

const clientAhead = ({ client, clock }: Fixture): BabelQueue =>
  client({ clock: { ...clock, now: () => clock.now() + 2 * SECOND } }).bq;

for (
  const { what, failsAfterMs } of [
    { what: "succeeds", failsAfterMs: undefined },
    { what: "fails before that run ends", failsAfterMs: 0 },
    { what: "fails after that run ends", failsAfterMs: 6 * SECOND },
  ]
) {
  test(`a slow run's next run does not undo a correction that ${what}`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq, seen } = client({ retry: RETRY, concurrency: 2 });
      const ran: string[] = [];
      bq.handle<{ name: string }>(URN, async ({ name }) => {
        ran.push(name);
        if (name === "old") await clock.sleep(5 * SECOND);
        else if (ran.length === 2 && failsAfterMs !== undefined) {
          await clock.sleep(failsAfterMs);
          throw new Error("busy");
        }
        await publish(bq, name, 30 * SECOND);
      });
      await publish(bq, "old");
      await start(bq, clock);
      await clock.advance(SECOND);
      await publish(bq, "new");
      await clock.advance(70 * SECOND);

      assert.deepEqual(ran.slice(0, 4), ["old", "new", "new", "new"]);
      assert.deepEqual(warningsOf(seen), ["retryReplaced"]);
    }));
}

for (
  const { delayMs, when, waiting } of [
    { delayMs: 10 * SECOND, when: "when it is due", waiting: 1 },
    { delayMs: 13 * HOUR, when: "immediately if the counter may expire first", waiting: 0 },
  ]
) {
  test(`an outdated next run whose id is free is dropped ${when}`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq, seen } = client({ concurrency: 2 });
      const ran: unknown[] = [];
      bq.handle(URN, async ({ name }) => {
        ran.push(name);
        if (name !== "old") return;
        await clock.sleep(2 * SECOND);
        await publish(bq, name, delayMs);
      });
      await publish(bq, "old");
      await start(bq, clock);
      await clock.advance(SECOND);
      await publish(bq, "new");
      await clock.advance(2 * SECOND);
      assert.equal((await bq.size()).timers, waiting);

      await clock.advance(10 * SECOND);
      assert.deepEqual(ran, ["old", "new"]);
      assert.equal((await bq.size()).timers, 0);
      assert.match(seen.of("warning")[0]!.message, /next run of message 'poll-7' was removed/);
    }));
}

test("an operator who sends an outdated next run early drops it instead", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const ran: unknown[] = [];
    bq.handle(URN, async ({ name }) => {
      ran.push(name);
      await clock.sleep(2 * SECOND);
      await publish(bq, "old", HOUR);
    });
    await publish(bq, "old");
    await start(bq, clock);
    await clock.advance(SECOND);
    await publish(bq, "new", HOUR);
    assert.equal(await bq.cancel(ID), true);
    await clock.advance(2 * SECOND);
    assert.equal((await bq.size()).timers, 1);

    await (await planSendTimers(bq, "default")).apply();
    await clock.advance(SECOND);
    assert.deepEqual(ran, ["old"]);
    assert.equal((await bq.size()).timers, 0);
  }));

test("a worker that stalls after its claim neither sends a replaced version nor lowers the counter", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client, store } = fixture;
    const { bq } = client();
    const { change } = store;
    await publish(bq, "old");
    store.change = (...args) => clock.sleep(3 * SECOND).then(() => change.apply(store, args));
    const ranInStalled = await startFailingWorker(fixture);
    await clock.advance(SECOND);
    Object.assign(store, { change });

    const ranInOther = await startFailingWorker(fixture);
    await publish(bq, "new");
    await clock.advance(30 * SECOND);
    assert.deepEqual([...ranInStalled, ...ranInOther].sort(), ["new:1", "new:2"]);
  }));

test("a publisher's late raise of the counter does not revive its version after a newer one", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client, store } = fixture;
    const ran = await startFailingWorker(fixture, 4 * SECOND);
    await publish(client().bq, "first");
    await clock.advance(5 * SECOND);

    // This publish replaces a retry, so it raises the counter. That arrives after "third" is sent.
    const { change } = store;
    store.change = (...args) => clock.sleep(3 * SECOND).then(() => change.apply(store, args));
    const second = publish(client().bq, "second", SECOND / 2);
    await clock.advance(1);
    Object.assign(store, { change });
    await clock.advance(1.25 * SECOND);
    await Promise.all([second, publish(client().bq, "third"), clock.advance(30 * SECOND)]);

    assert.deepEqual(ran, ["first:1", "second:1", "third:1", "third:2"]);
  }));

test("a version is retried if it follows a cancel by a machine whose clock is ahead", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq } = fixture.client();
    await publish(bq, "old", SECOND);
    assert.equal(await clientAhead(fixture).cancel(ID), true);
    await publish(bq, "new", SECOND);

    const ran = await startFailingWorker(fixture);
    await fixture.clock.advance(15 * SECOND);
    assert.deepEqual(ran, ["new:1", "new:2"]);
  }));

test("a version whose counter is ahead waits for the next claim if the store cannot be read", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { bq } = fixture.client();
    await publish(bq, "old", SECOND);
    await clientAhead(fixture).cancel(ID);
    await publish(bq, "new", SECOND);
    fixture.fault = (method) => method === "find" ? Promise.reject(new Error("down")) : undefined;
    const ran = await startFailingWorker(fixture);
    await fixture.clock.advance(2 * SECOND);
    assert.deepEqual(ran, []);

    // The claim's lease expires after 15 s, and the retry follows 10 s later.
    fixture.fault = undefined;
    await fixture.clock.advance(30 * SECOND);
    assert.deepEqual(ran, ["new:1", "new:2"]);
  }));

test("a correction is sent even if the store refuses to raise its counter", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await publish(fixture.client().bq, "new");
    fixture.fault = (method) => method === "change" ? Promise.reject(new Error("full")) : undefined;
    const ran = await startFailingWorker(fixture);
    await fixture.clock.advance(SECOND);
    assert.deepEqual(ran, ["new:1"]);
  }));

test("after a handler has cancelled its own id, its next publish runs and is retried", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ retry: RETRY });
    const ran: string[] = [];
    bq.handle(URN, async ({ name }, { attempt }) => {
      ran.push(`${name}:${attempt}`);
      if (name === "replanned" && attempt === 1) throw new Error("busy");
      if (name !== "first") return;
      await publish(bq, "discarded", SECOND);
      await bq.cancel(ID);
      await publish(bq, "replanned", SECOND);
    });
    await publish(bq, "first");
    await start(bq, clock);
    await clock.advance(15 * SECOND);
    assert.deepEqual(ran, ["first:1", "replanned:1", "replanned:2"]);
  }));

test("a handler whose cancel of its own id finds nothing keeps its retry and its next run", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ retry: RETRY });
    const ran: string[] = [];
    bq.handle(URN, async ({ name }, { attempt }) => {
      ran.push(`${name}:${attempt}`);
      if (ran.length > 1) return;
      await bq.cancel(ID);
      await publish(bq, "next", SECOND);
      throw new Error("busy");
    });
    await publish(bq, "first");
    await start(bq, clock);
    await clock.advance(15 * SECOND);
    assert.deepEqual(ran, ["first:1", "next:1", "first:2"]);
  }));

test("a retry runs once, even if a next run takes its id between its claim and its removal", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client({ retry: RETRY, concurrency: 2 });
    const ran: string[] = [];
    bq.handle(URN, async ({ name }, { attempt }) => {
      ran.push(`${name}:${attempt}`);
      if (name === "second") {
        await clock.sleep(12 * SECOND);
        await publish(bq, "third", HOUR);
      } else if (attempt === 1) {
        await publish(bq, "second");
        await clock.sleep(SECOND);
        throw new Error("busy");
      }
    });
    await publish(bq, "first");
    await start(bq, clock);
    await clock.advance(5 * SECOND);
    // The retry is claimed after 11 seconds, and "third" is stored while its removal is under way.
    const remove = store.remove.bind(store);
    store.remove = (...args) => clock.sleep(3 * SECOND).then(() => remove(...args));
    await clock.advance(30 * SECOND);

    assert.deepEqual(ran, ["first:1", "second:1", "first:2"]);
    assert.equal((await bq.size()).timers, 1);
  }));

test("a correction keeps its retry if a concurrent one that it has replaced raises the counter late", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client, store } = fixture;
    const ran = await startFailingWorker(fixture);
    const [slow, quick] = [client().bq, client().bq];
    await publish(quick, "old");
    await clock.advance(SECOND);
    const delayNextCall = (method: "replace" | "change", delayMs: number): void => {
      const original = store[method];
      const delayed = async (...args: unknown[]): Promise<unknown> => {
        Object.assign(store, { [method]: original });
        await clock.sleep(delayMs);
        return Reflect.apply(original, store, args);
      };
      Object.assign(store, { [method]: delayed });
    };
    delayNextCall("replace", 100);
    const publishes = [publish(slow, "kept")];
    await clock.advance(10);
    delayNextCall("change", 2 * SECOND);
    publishes.push(publish(quick, "replaced", SECOND));
    await clock.advance(15 * SECOND);
    await Promise.all(publishes);

    assert.deepEqual(ran, ["old:1", "kept:1", "kept:2"]);
  }));

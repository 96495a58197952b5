/**
 * Tests the versions of a cancelable message (`features/companion/timers/versions.ts` and
 * `version_writes.ts`).
 *
 * Each publish under the same id is a new _version_, which waits in the companion's store as a
 * _timer_. A cancel or a newer version normally removes the retries of older versions. But if a
 * handler republishes its own message, that version is the _next run_, and the retry survives.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import type { StoredTimer } from "@bq/core/companion";
import { idempotent, InMemoryStore, wrap } from "@bq/core/idempotency";
import { decodeTimer } from "../../../features/companion/timers/timer.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, SECOND, start, URN, warningsOf, withFixture } from "./fixture.ts";

const ID = "index-42";
const publishVersion = (bq: BabelQueue, version: number, delayMs = 0): Promise<string> =>
  bq.publish(URN, { version }, { messageId: ID, delayMs, cancelable: true });

/** What another client does after version 1 has started, and which versions are then retried. */
const UPDATES: Record<string, { act(bq: BabelQueue): Promise<unknown>; expected: number[] }> = {
  "nothing happens": { act: () => Promise.resolve(), expected: [1] },
  "version 2 is published with a delay": {
    act: (bq) => publishVersion(bq, 2, 9 * SECOND),
    expected: [2],
  },
  "version 2 is published": { act: (bq) => publishVersion(bq, 2), expected: [2] },
  "version 2 is published and cancelled": {
    async act(bq) {
      await publishVersion(bq, 2, SECOND);
      assert.equal(await bq.cancel(ID), true);
    },
    expected: [],
  },
};
/** When the update happens. Version 1 fails at 2 s, and its retry is due `baseMs` later. */
const MOMENTS = {
  "before version 1 fails": { atMs: SECOND, baseMs: 5 * SECOND },
  "before version 1 fails with no retry delay": { atMs: SECOND, baseMs: 0 },
  "while the retry of version 1 waits": { atMs: 3 * SECOND, baseMs: 5 * SECOND },
};

for (const [what, { act, expected }] of Object.entries(UPDATES)) {
  const result = expected.length > 0 ? `only version ${expected[0]}` : "no version";
  for (const [when, { atMs, baseMs }] of Object.entries(MOMENTS)) {
    for (const broker of ["redis zset", "kafka", "sqs"] as const) {
      test(`${broker}: if ${what} ${when}, ${result} is retried`, () =>
        withFixture(BROKERS[broker], async ({ clock, client }) => {
          const { bq } = client({ retry: { baseMs }, concurrency: 2 });
          const retried: unknown[] = [];
          bq.handle(URN, async ({ version }, { attempt }) => {
            if (attempt > 1) return void retried.push(version);
            if (version === 1) await clock.sleep(2 * SECOND);
            throw new Error("busy");
          });
          await publishVersion(bq, 1);
          await start(bq, clock);
          await clock.advance(atMs);
          await act(client().bq);
          await clock.advance(16 * SECOND);

          assert.deepEqual(retried, expected);
          assert.equal((await bq.size()).timers, 0);
        }));
    }
  }
}

const LIMITED_STORES: { what: string; baseMs: number; limitStore(fixture: Fixture): void }[] = [
  {
    what: "removes timers slowly",
    baseMs: 200,
    limitStore({ store, clock }) {
      const remove = store.remove.bind(store);
      store.remove = (...args) => clock.sleep(SECOND).then(() => remove(...args));
    },
  },
  {
    what: "refuses retries",
    baseMs: 0,
    limitStore({ store }) {
      const swap = store.swap.bind(store);
      const isRetry = ({ data }: StoredTimer) => decodeTimer(data).retryOf !== undefined;
      store.swap = (swaps, signal) =>
        swaps.some(({ timers }) => timers.some(isRetry))
          ? Promise.reject(new Error("full"))
          : swap(swaps, signal);
    },
  },
];

for (const { what, baseMs, limitStore } of LIMITED_STORES) {
  test(`a cancelable message gets all its attempts with a store that ${what}`, () =>
    withFixture(BROKERS.kafka, async (fixture) => {
      const { clock, client } = fixture;
      limitStore(fixture);
      const { bq, seen } = client({ retry: { baseMs } });
      await publishVersion(bq, 1);
      await start(bq.handle(URN, () => Promise.reject(new Error("busy"))), clock);
      await clock.advance(10 * SECOND);
      assert.deepEqual(seen.of("failed").map(({ attempt }) => attempt), [1, 2, 3]);
    }));
}

for (
  const { result, cancels, expected } of [
    { result: "each queue runs its own retry", cancels: false, expected: ["audit", "default"] },
    { result: "one cancel() removes both retries", cancels: true, expected: [] },
  ]
) {
  test(`if a cancelable message fails in two queues, ${result}`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const workers = ["default", "audit"].map((queue) =>
        client({ queue, retry: { baseMs: SECOND } }).bq
      );
      const bq = workers[0]!;
      const retried: string[] = [];
      await publishVersion(bq, 1);
      // Copy the message, as a broker does for a second subscription.
      for await (const { body } of bq.peek()) await bq.publishRaw("audit", body);
      for (const worker of workers) {
        worker.handle(
          URN,
          (_, { attempt, queue }) =>
            attempt > 1 ? retried.push(queue) : Promise.reject(new Error("busy")),
        );
        await start(worker, clock);
      }
      if (cancels) assert.equal(await bq.cancel(ID), true);
      await clock.advance(2 * SECOND);
      assert.deepEqual(retried.sort(), expected);
    }));
}

test("idempotent() and wrap() run each version once, despite retries and a broker without headers", () =>
  withFixture(BROKERS["redis zset"], async ({ clock, client }) => {
    const { bq } = client();
    const marks = new InMemoryStore();
    const runs: unknown[] = [];
    const wrapped = wrap(
      new InMemoryStore(),
      ({ data }: { data: unknown; meta: unknown }) => runs.push(data),
    );
    bq.use(idempotent(marks));
    let calls = 0;
    bq.handle(URN, (_, { envelope }) => {
      calls++;
      return calls % 2 === 1 ? Promise.reject(new Error("busy")) : wrapped(envelope);
    });
    await start(bq, clock);

    // The third publish repeats the second's data, but is still a new version.
    for (const version of [1, 2, 2]) {
      await publishVersion(bq, version, SECOND);
      const [timer] = await Array.fromAsync(bq.peek());
      await clock.advance(2 * SECOND);
      // Deliver a duplicate of the version that has just run.
      await bq.publishRaw("default", timer!.body);
      await clock.advance(SECOND);
      // The plugin stops that duplicate, so pass it to the wrapped function directly too.
      await wrapped(JSON.parse(new TextDecoder().decode(timer!.body)));
    }
    assert.deepEqual(runs, [1, 2, 2].map((version) => ({ version })));
    // Each version fails once and succeeds once. No duplicate reaches the handler.
    assert.equal(calls, 6);

    // A message that is not cancelable is recorded under its id alone.
    await bq.publish(URN, {}, { messageId: "plain", delayMs: 100 });
    await clock.advance(SECOND);
    assert.equal(await marks.seen("plain"), true);
  }));

/** The time between the runs of a recurring message. It is longer than any retry delay here. */
const PERIOD_MS = 20 * SECOND;

interface Intervention {
  readonly what: string;
  act(bq: BabelQueue): unknown;
  readonly result: string;
  /** The versions that succeed in the end. */
  readonly expected: number[];
  /** The phases of version 1 in which the intervention causes a `retryReplaced` warning. */
  readonly warnsWhile: string[];
}

const INTERVENTIONS: Intervention[] = [
  {
    what: "nothing happens",
    act() {},
    result: "the retry and the next run both succeed",
    expected: [1, 2],
    warnsWhile: [],
  },
  {
    what: "it is cancelled",
    act: async (bq) => assert.equal(await bq.cancel(ID), true),
    result: "nothing more runs",
    expected: [],
    warnsWhile: ["it runs"],
  },
  {
    what: "other code publishes a version",
    act: (bq) => publishVersion(bq, 7, PERIOD_MS),
    result: "only that version succeeds",
    expected: [7],
    warnsWhile: ["it runs", "its retry waits"],
  },
];
/** Version 1 fails at 2 s, and its retry is due at 7 s. */
const PHASES = [{ phase: "it runs", atMs: SECOND }, { phase: "its retry waits", atMs: 3 * SECOND }];

for (const { what, act, result, expected, warnsWhile } of INTERVENTIONS) {
  for (const { phase, atMs } of PHASES) {
    test(`if a message publishes its next run and fails, and ${what} while ${phase}, ${result}`, () =>
      withFixture(BROKERS.kafka, async ({ clock, client }) => {
        const { bq, seen } = client({ retry: { baseMs: 5 * SECOND } });
        const { bq: producer } = client();
        const done: unknown[] = [];
        bq.handle(URN, async ({ version }, { attempt }) => {
          if (version === 1) await publishVersion(producer, 2, PERIOD_MS);
          await clock.sleep(2 * SECOND);
          if (version === 1 && attempt === 1) throw new Error("busy");
          done.push(version);
        });
        await publishVersion(bq, 1);
        await start(bq, clock);
        await clock.advance(atMs);
        await act(bq);
        await clock.advance(2 * SECOND);
        // Each version that is still to run has one timer.
        assert.equal((await bq.size()).timers, expected.length);

        await clock.advance(2 * PERIOD_MS);
        assert.deepEqual(done, expected);
        assert.deepEqual(warningsOf(seen), warnsWhile.includes(phase) ? ["retryReplaced"] : []);
      }));
  }
}

for (const workMs of [0, 1_500]) {
  test(`a message that recurs faster than it is retried keeps every retry, if it fails ${workMs} ms after publishing its next run`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq, seen } = client({ retry: { baseMs: 10 * SECOND } });
      const done: number[] = [];
      bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
        if (attempt > 1) return void done.push(version);
        await clock.sleep(100);
        if (version < 5) await publishVersion(bq, version + 1, SECOND);
        await clock.sleep(workMs);
        throw new Error("busy");
      });
      await publishVersion(bq, 1);
      await start(bq, clock);
      await clock.advance(2 * PERIOD_MS);
      assert.deepEqual(done.sort(), [1, 2, 3, 4, 5]);
      assert.deepEqual(warningsOf(seen), []);
    }));
}

test("if a batch handler publishes its items' next runs, the failed items are still retried", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ retry: { baseMs: SECOND } });
    const done: string[] = [];
    const publishRun = (messageId: string, delayMs: number) =>
      bq.publish(URN, {}, { messageId, delayMs, cancelable: true });
    bq.handleBatch(URN, async (items) => {
      for (const { ctx, fail } of items) {
        await publishRun(ctx.messageId, PERIOD_MS);
        if (ctx.attempt === 1) fail();
        else done.push(ctx.messageId);
      }
    }, { maxSize: 2, maxWaitMs: SECOND });
    await Promise.all([publishRun("a", 0), publishRun("b", 0)]);
    await start(bq, clock);
    await clock.advance(5 * SECOND);
    assert.deepEqual(done.sort(), ["a", "b"]);
  }));

test("a version from other code removes the second run's retry after the first run's retry has finished", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ retry: { baseMs: 10 * SECOND } });
    const retried: number[] = [];
    bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      if (attempt > 1) return void retried.push(version);
      await publishVersion(bq, version + 1, version === 1 ? 6 * SECOND : 3 * PERIOD_MS);
      throw new Error("busy");
    });
    await publishVersion(bq, 1);
    await start(bq, clock);
    // Versions 1 and 2 fail at 0 s and 6 s, so their retries are due at 10 s and 16 s.
    await clock.advance(13 * SECOND);
    assert.deepEqual(retried, [1]);

    await publishVersion(bq, 7, 3 * PERIOD_MS);
    await clock.advance(PERIOD_MS);
    assert.deepEqual(retried, [1]);
    assert.deepEqual(warningsOf(seen), ["retryReplaced"]);
  }));

test("cancel() waits for a pending publish only if it has the same id, and rejects if its signal aborts", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client();
    const swap = store.swap.bind(store);
    await publishVersion(bq, 1, PERIOD_MS);
    store.swap = (...args) => clock.sleep(SECOND).then(() => swap(...args));
    void bq.publish(URN, {}, { messageId: "other", delayMs: PERIOD_MS, cancelable: true });
    await clock.advance(0);

    // The publish of "other" stays pending until the clock advances.
    assert.equal(await bq.cancel(ID), true);
    await assert.rejects(bq.cancel("other", { signal: AbortSignal.abort() }), /Cannot cancel/);
    const [isCancelled] = await Promise.all([bq.cancel("other"), clock.advance(SECOND)]);
    assert.equal(isCancelled, true);
  }));

test("publish() replaces the companion's fields in forwarded `meta`, but not in nested objects or the data", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const old = { a: 1, bq_due_at: 5, bq_version: "5-old" };
    await bq.publish(URN, old, { meta: { ...old, old }, delayMs: 9 * PERIOD_MS, cancelable: true });
    const [timer] = await Array.fromAsync(bq.peek());
    const text = new TextDecoder().decode(timer!.body);
    const { data, meta } = JSON.parse(text);

    // A duplicate key would not survive this round trip.
    assert.equal(JSON.stringify(JSON.parse(text)), text);
    assert.deepEqual(data, old);
    assert.deepEqual(meta.old, old);
    assert.equal(meta.bq_due_at, clock.now() + 9 * PERIOD_MS);
    assert.equal(typeof meta.bq_version, "string");
    assert.notEqual(meta.bq_version, old.bq_version);
  }));

test("health() reports a failure to publish a due timer only until the worker stops", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const publish = () => Promise.reject(new Error("refused"));
    const { bq } = client({}, (transport) => Object.assign(transport, { publish }));
    await publishVersion(bq, 1);
    await start(bq, clock);
    assert.match(String(bq.health().companion?.error), /refused/);

    await bq.stop();
    assert.equal(bq.health().companion?.error, null);
  }));

test("a publisher without read permission on the store can publish and replace a cancelable message", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client();
    const { find } = store;
    const ran: unknown[] = [];
    store.find = () => Promise.reject(new Error("permission denied"));
    await publishVersion(bq, 1, SECOND);
    await publishVersion(bq, 2, SECOND);

    // The worker does have read permission.
    Object.assign(store, { find });
    await start(bq.handle(URN, ({ version }) => void ran.push(version)), clock);
    await clock.advance(5 * SECOND);
    assert.deepEqual(ran, [2]);
  }));

test("a newer version removes every retry, even if its find() is slow", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client({ retry: { baseMs: 10 * SECOND } });
    const retried: number[] = [];
    bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      if (attempt > 1) return void retried.push(version);
      if (version < 3) await publishVersion(bq, version + 1, SECOND);
      throw new Error("busy");
    });
    await publishVersion(bq, 1);
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    // Versions 1 to 3 have failed, and their retries are waiting.
    assert.equal((await bq.size()).timers, 3);

    const find = store.find.bind(store);
    store.find = (...args) => clock.sleep(1).then(() => find(...args));
    await Promise.all([publishVersion(bq, 7, 100 * SECOND), clock.advance(60 * SECOND)]);
    assert.deepEqual(retried, []);
    // Only version 7 is still waiting.
    assert.equal((await bq.size()).timers, 1);
  }));

const OTHER_URN = "urn:babel:orders:expire";

for (const when of ["later", "in the same moment"]) {
  test(`a cancelable publish is refused if it follows another URN with its id ${when}`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq } = client();
      const ran: string[] = [];
      for (const urn of [URN, OTHER_URN]) bq.handle(urn, () => void ran.push(urn));
      const first = publishVersion(bq, 1, 5 * SECOND);
      if (when === "later") await first;
      const second = bq.publish(OTHER_URN, {}, { messageId: ID, cancelable: true });
      await assert.rejects(second, /'urn:babel:orders:remind' message is waiting under its id/);
      await first;

      await start(bq, clock);
      await clock.advance(4 * SECOND);
      assert.deepEqual(ran, []);
      await clock.advance(2 * SECOND);
      assert.deepEqual(ran, [URN]);
    }));
}

test("after cancel(), another URN may use a cancelable id", () =>
  withFixture(BROKERS.redis, async ({ client }) => {
    const { bq } = client();
    await publishVersion(bq, 1, SECOND);
    await bq.cancel(ID);
    await bq.publish(OTHER_URN, {}, { messageId: ID, delayMs: SECOND, cancelable: true });
    assert.equal((await bq.size()).timers, 1);
  }));

for (const [slowVersion, fastVersion] of [[1, 2], [2, 1]] as const) {
  test(`of two concurrent publishes the later one wins, if version ${fastVersion} is stored first`, () =>
    withFixture(BROKERS.redis, async ({ clock, client, store }) => {
      const swap = store.swap.bind(store);
      store.swap = async (swaps, signal) => {
        const text = new TextDecoder().decode(swaps[0]!.timers[0]!.data);
        await clock.sleep(text.includes(`"version":${slowVersion}`) ? 2 * SECOND : SECOND);
        return swap(swaps, signal);
      };
      const first = publishVersion(client().bq, 1, PERIOD_MS);
      await clock.advance(1);
      const second = publishVersion(client().bq, 2, PERIOD_MS);
      await Promise.all([first, second, clock.advance(5 * SECOND)]);

      const timers = await Array.fromAsync(client().bq.peek());
      const waiting = timers.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).data);
      assert.deepEqual(waiting, [{ version: 2 }]);
    }));
}

test("a publish that loses every race gives way, even to publishers whose clocks are behind", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client();
    const { bq: rival } = client({ clock: { ...clock, now: () => clock.now() - 10 * SECOND } });
    const swap = store.swap.bind(store);
    let races = 0;
    store.swap = async (swaps, signal) => {
      const text = new TextDecoder().decode(swaps[0]!.timers[0]!.data);
      if (text.includes('"version":0') && races < 10) {
        await publishVersion(rival, ++races, PERIOD_MS);
      }
      return swap(swaps, signal);
    };
    await publishVersion(bq, 0, PERIOD_MS);

    assert.equal(races, 3);
    const timers = await Array.fromAsync(bq.peek());
    const waiting = timers.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).data);
    assert.deepEqual(waiting, [{ version: 3 }]);
  }));

for (const [skewMs, failedSwaps] of [[-10 * SECOND, 1], [SECOND, 5]] as const) {
  test(`a publish does not give way to an earlier one (refused swaps: ${failedSwaps})`, () =>
    withFixture(BROKERS.redis, async ({ clock, client, store }) => {
      await publishVersion(client().bq, 1, PERIOD_MS);
      const { bq } = client({ clock: { ...clock, now: () => clock.now() + skewMs } });
      const swap = store.swap.bind(store);
      let swapCount = 0;
      // A store with optimistic locks also refuses a swap if, for instance, a claim touches the row.
      store.swap = (swaps, signal) =>
        ++swapCount <= failedSwaps ? Promise.resolve([false]) : swap(swaps, signal);
      await publishVersion(bq, 2, PERIOD_MS);

      const timers = await Array.fromAsync(bq.peek());
      const waiting = timers.map(({ body }) => JSON.parse(new TextDecoder().decode(body)).data);
      assert.deepEqual(waiting, [{ version: 2 }]);
    }));
}

test("a publish replaces a series whose handler republishes before each of its swaps", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq: worker } = client();
    const ran: number[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }) => {
      ran.push(version);
      if (version === 1) await publishVersion(worker, version, SECOND);
    });
    await start(worker, clock);
    await publishVersion(worker, 1, SECOND);
    const swap = store.swap.bind(store);
    let swapCount = 0;
    store.swap = async (swaps, signal) => {
      if (new TextDecoder().decode(swaps[0]!.timers[0]!.data).includes('"version":2')) {
        swapCount++;
        await clock.sleep(1.25 * SECOND);
      }
      return swap(swaps, signal);
    };
    await Promise.all([publishVersion(client().bq, 2, SECOND), clock.advance(20 * SECOND)]);

    assert.equal(swapCount, 2);
    assert.deepEqual(ran, [1, 1, 2]);
  }));

test("a publish that reads its id as free replaces the next run and the retry written meanwhile", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq: worker } = client({ retry: { baseMs: 10 * SECOND } });
    const ran: string[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (version === 2) return;
      await clock.sleep(2 * SECOND);
      await publishVersion(worker, version, PERIOD_MS);
      throw new Error("down");
    });
    await start(worker, clock);
    await publishVersion(worker, 1);
    await clock.advance(SECOND);
    const swap = store.swap.bind(store);
    let swapCount = 0;
    // The first swap loses a race, and the second arrives after the handler has failed.
    store.swap = async (swaps, signal) => {
      if (new TextDecoder().decode(swaps[0]!.timers[0]!.data).includes('"version":2')) {
        if (++swapCount === 1) return [false];
        await clock.sleep(2 * SECOND);
      }
      return swap(swaps, signal);
    };
    await Promise.all([publishVersion(client().bq, 2, 30 * SECOND), clock.advance(2 * PERIOD_MS)]);

    assert.equal(swapCount, 2);
    assert.deepEqual(ran, ["1:1", "2:1"]);
  }));

test("a publish that loses its race to a release still drops the series' retry", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq: worker } = client({ retry: { baseMs: 4 * SECOND, jitter: "none" } });
    const ran: string[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (ran.length > 2) return;
      await publishVersion(worker, version, 2 * SECOND);
      throw new Error("down");
    });
    await start(worker, clock);
    await publishVersion(worker, 1);
    await clock.advance(3 * SECOND);
    const swap = store.swap.bind(store);
    let swapCount = 0;
    // The first swap arrives at 5 s, after the third run and the first retry have been released. The
    // second retry, due at 6 s, waits under its own id, so the publish's next read finds nothing.
    store.swap = async (swaps, signal) => {
      if (++swapCount === 1) await clock.sleep(2 * SECOND);
      return swap(swaps, signal);
    };
    await Promise.all([publishVersion(client().bq, 2, 5 * SECOND), clock.advance(20 * SECOND)]);

    assert.equal(swapCount, 2);
    assert.deepEqual(ran.toSorted(), ["1:1", "1:1", "1:1", "1:2", "2:1"]);
  }));

test("a slow publish that lost a race does not let its retry run after a newer version", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq: worker } = client({ retry: { baseMs: 5 * SECOND }, concurrency: 2 });
    const ran: string[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (version === 2 || attempt > 1) return;
      await clock.sleep(4 * SECOND);
      throw new Error("down");
    });
    await start(worker, clock);
    const swap = store.swap.bind(store);
    const change = store.change.bind(store);
    let swapCount = 0;
    store.swap = (swaps, signal) =>
      ++swapCount === 1 ? Promise.resolve([false]) : swap(swaps, signal);
    // If the first publish sets the version counter, that arrives after version 2 is released.
    store.change = (...args) => clock.sleep(3 * SECOND).then(() => change(...args));
    const first = publishVersion(client().bq, 1, SECOND / 2);
    await clock.advance(1);
    store.change = change;
    await clock.advance(1.25 * SECOND);
    await Promise.all([first, publishVersion(client().bq, 2), clock.advance(30 * SECOND)]);

    assert.deepEqual(ran, ["1:1", "2:1"]);
  }));

test("a stored publish succeeds, even if the store then fails for another one of its batch", () =>
  withFixture(BROKERS.redis, async ({ client, store }) => {
    const { bq } = client();
    const swap = store.swap.bind(store);
    // The second swap of the batch loses a race, and the store is down when it is repeated.
    store.swap = async (swaps, signal) => {
      store.swap = () => Promise.reject(new Error("down"));
      return [...await swap(swaps.slice(0, 1), signal), false];
    };
    const results = await Promise.allSettled(
      ["a", "b"].map((messageId) => bq.publish(URN, {}, { messageId, cancelable: true })),
    );
    assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected"]);
  }));

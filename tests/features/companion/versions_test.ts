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
    const replace = store.replace.bind(store);
    await publishVersion(bq, 1, PERIOD_MS);
    store.replace = (...args) => clock.sleep(SECOND).then(() => replace(...args));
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

test("a newer version outdates every retry, including those that it cannot look up", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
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

const waitingData = (bq: BabelQueue): Promise<unknown[]> =>
  Array.fromAsync(bq.peek(), ({ body }) => JSON.parse(new TextDecoder().decode(body)).data);

/** Makes each `replace` call arrive late. Handlers do not use that method. */
function delayPublishes({ store, clock }: Fixture, delayMs: number): void {
  const replace = store.replace.bind(store);
  store.replace = (...args) => clock.sleep(delayMs).then(() => replace(...args));
}

test("a cancelable publish is one store call, whether its id is free or taken", () =>
  withFixture(BROKERS.redis, async ({ client, calls }) => {
    const { bq } = client();
    await publishVersion(bq, 1, PERIOD_MS);
    await publishVersion(bq, 2, PERIOD_MS);

    const timerCalls = calls.filter((name) => /^(replace|put|swap|find|change|remove)$/.test(name));
    assert.deepEqual(timerCalls, ["replace", "replace"]);
    assert.deepEqual(await waitingData(bq), [{ version: 2 }]);
  }));

test("of two concurrent publishes, the one that is stored last runs and is retried", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client, store } = fixture;
    const { bq } = client({ retry: { baseMs: SECOND } });
    const ran: string[] = [];
    bq.handle(URN, ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (version === 1 && attempt === 1) throw new Error("busy");
    });
    await start(bq, clock);
    const { replace } = store;
    delayPublishes(fixture, 2 * SECOND);
    const first = publishVersion(client().bq, 1);
    await clock.advance(1);
    Object.assign(store, { replace });

    // Version 2 has the higher rank, and has run by the time that version 1 is stored.
    await Promise.all([first, publishVersion(client().bq, 2), clock.advance(10 * SECOND)]);
    assert.deepEqual(ran, ["2:1", "1:1", "1:2"]);
  }));

test("a slow publish replaces a series whose handler republishes meanwhile", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client } = fixture;
    const { bq: worker } = client();
    const ran: number[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }) => {
      ran.push(version);
      if (version === 1) await publishVersion(worker, version, SECOND);
    });
    await start(worker, clock);
    await publishVersion(worker, 1, SECOND);
    delayPublishes(fixture, 2.5 * SECOND);
    await Promise.all([publishVersion(client().bq, 2, SECOND), clock.advance(20 * SECOND)]);

    // Version 1 runs at 1 s and 2 s.
    assert.deepEqual(ran, [1, 1, 2]);
  }));

test("a slow publish replaces the next run and the retry that were written meanwhile", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const { clock, client } = fixture;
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
    delayPublishes(fixture, 2 * SECOND);
    await Promise.all([publishVersion(client().bq, 2, 30 * SECOND), clock.advance(2 * PERIOD_MS)]);

    assert.deepEqual(ran, ["1:1", "2:1"]);
  }));

test("a publish that finds its id free still outdates a retry that waits under its own id", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq: worker, seen } = client({ retry: { baseMs: 4 * SECOND, jitter: "none" } });
    const ran: string[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (ran.length > 2) return;
      await publishVersion(worker, version, 2 * SECOND);
      throw new Error("down");
    });
    await start(worker, clock);
    await publishVersion(worker, 1);
    // By 5 s, the third run and the first retry have been released. The second retry is due at 6 s.
    await clock.advance(5 * SECOND);
    await Promise.all([publishVersion(client().bq, 2, 5 * SECOND), clock.advance(20 * SECOND)]);

    assert.deepEqual(ran.toSorted(), ["1:1", "1:1", "1:1", "1:2", "2:1"]);
    assert.deepEqual(warningsOf(seen), ["retryReplaced"]);
  }));

test("a publish that is resent after its version has failed keeps that version's retry", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq: worker } = client({ retry: { baseMs: 10 * SECOND } });
    const ran: string[] = [];
    worker.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      ran.push(`${version}:${attempt}`);
      if (ran.length > 1) return;
      await publishVersion(worker, 2, PERIOD_MS);
      throw new Error("down");
    });
    await start(worker, clock);
    const replace = store.replace.bind(store);
    store.replace = async (...args) => {
      await replace(...args);
      await clock.sleep(SECOND);
      return replace(...args);
    };
    await Promise.all([publishVersion(client().bq, 1), clock.advance(15 * SECOND)]);

    assert.deepEqual(ran, ["1:1", "1:1", "1:2"]);
  }));

/** Stores bytes under the message's id that the store's comparison of URNs does not accept. */
async function corruptWaitingTimer(store: Fixture["store"]): Promise<void> {
  const { signal } = new AbortController();
  const [queue] = await store.queues(signal);
  const [timer] = await store.list(queue!, { max: 1 }, signal);
  await store.put([{ ...timer!, data: new TextEncoder().encode("not a timer") }], signal);
}

test("a cancelable publish overwrites an unreadable timer under its id", () =>
  withFixture(BROKERS.redis, async ({ client, store }) => {
    const { bq } = client();
    await publishVersion(bq, 1, PERIOD_MS);
    await corruptWaitingTimer(store);

    await publishVersion(bq, 2, PERIOD_MS);
    assert.deepEqual(await waitingData(bq), [{ version: 2 }]);
  }));

test("a stored publish succeeds, even if the store then fails for another one of its batch", () =>
  withFixture(BROKERS.redis, async ({ client, store }) => {
    const { bq } = client();
    await publishVersion(bq, 1, PERIOD_MS);
    await corruptWaitingTimer(store);
    store.put = () => Promise.reject(new Error("down"));

    const results = await Promise.allSettled(
      ["free", ID].map((messageId) => bq.publish(URN, {}, { messageId, cancelable: true })),
    );
    assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected"]);
  }));

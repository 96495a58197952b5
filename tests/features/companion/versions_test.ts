/**
 * A cancelable message keeps its id through its retries, and each of its versions is a message of its own.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { idempotent, InMemoryStore, wrap } from "@bq/core/idempotency";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, start, URN, warningsOf, withFixture } from "./fixture.ts";

const ID = "index-42";
const edit = (bq: BabelQueue, version: number, delayMs = 0): Promise<string> =>
  bq.publish(URN, { version }, { messageId: ID, delayMs, cancelable: true });

const NEWS: Record<string, { act(bq: BabelQueue): Promise<unknown>; wanted: number[] }> = {
  "nothing happens": { act: () => Promise.resolve(), wanted: [1] },
  "version 2 waits": { act: (bq) => edit(bq, 2, 9 * SECOND), wanted: [2] },
  "version 2 runs": { act: (bq) => edit(bq, 2), wanted: [2] },
  "version 2 is cancelled": {
    act: (bq) => edit(bq, 2, SECOND).then(async () => assert.ok(await bq.cancel(ID))),
    wanted: [],
  },
};
const MOMENTS = {
  "before version 1 fails": { atMs: SECOND, baseMs: 5 * SECOND },
  "before version 1 fails with no delay": { atMs: SECOND, baseMs: 0 },
  "while the retry of version 1 waits": { atMs: 3 * SECOND, baseMs: 5 * SECOND },
};

for (const [what, { act, wanted }] of Object.entries(NEWS)) {
  for (const [when, { atMs, baseMs }] of Object.entries(MOMENTS)) {
    test(`only the latest version is retried when ${what} ${when}`, async () => {
      for (const broker of ["redis zset", "kafka", "sqs"] as const) {
        await withFixture(BROKERS[broker], async ({ clock, client }) => {
          const { bq } = client({ retry: { baseMs }, concurrency: 2 });
          const written: unknown[] = [];
          bq.handle(URN, async ({ version }, { attempt }) => {
            if (attempt > 1) return void written.push(version);
            if (version === 1) await clock.sleep(2 * SECOND);
            throw new Error("busy");
          });
          await edit(bq, 1);
          await start(bq, clock);
          await clock.advance(atMs);
          await act(client().bq);
          await clock.advance(16 * SECOND);
          assert.deepEqual({ broker, written, timers: (await bq.size()).timers }, {
            broker,
            written: wanted,
            timers: 0,
          });
        });
      }
    });
  }
}

for (const kind of ["removes late", "was written for 0.4.0", "refuses retries"]) {
  test(`a cancelable message gets all its attempts with a store that ${kind}`, () =>
    withFixture(BROKERS.kafka, async ({ clock, client, store }) => {
      const remove = store.remove.bind(store);
      if (kind === "removes late") {
        store.remove = (...given) => clock.sleep(SECOND).then(() => remove(...given));
      } else if (kind === "refuses retries") store.swap = () => Promise.reject(new Error("full"));
      else Object.assign(store, { swap: undefined, find: undefined });
      const { bq, seen } = client({ retry: { baseMs: kind === "refuses retries" ? 0 : 200 } });
      await edit(bq, 1);
      await start(bq.handle(URN, () => Promise.reject(new Error("busy"))), clock);
      await clock.advance(10 * SECOND);
      assert.deepEqual(seen.of("failed").map(({ attempt }) => attempt), [1, 2, 3]);
    }));
}

test("each subscription keeps its own retry, and one cancel ends them all", async () => {
  for (const cancels of [false, true]) {
    await withFixture(BROKERS.redis, async ({ clock, client }) => {
      const workers = ["default", "audit"].map((queue) =>
        client({ queue, retry: { baseMs: SECOND } }).bq
      );
      const [bq, retried] = [workers[0]!, [] as string[]];
      await edit(bq, 1);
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
      assert.deepEqual(retried.sort(), cancels ? [] : ["audit", "default"]);
    });
  }
});

test("idempotency runs each version once, without headers and whatever its attempts", () =>
  withFixture(BROKERS["redis zset"], async ({ clock, client }) => {
    const { bq } = client();
    const [marks, runs] = [new InMemoryStore(), [] as unknown[]];
    const wrapped = wrap(
      new InMemoryStore(),
      ({ data }: { data: unknown; meta: unknown }) => runs.push(data),
    );
    bq.use(idempotent(marks));
    let calls = 0;
    bq.handle(
      URN,
      (_, { envelope }) => ++calls % 2 ? Promise.reject(new Error("busy")) : wrapped(envelope),
    );
    await start(bq, clock);
    for (const version of [1, 2, 2]) {
      await edit(bq, version, SECOND);
      const [timer] = await Array.fromAsync(bq.peek());
      await clock.advance(2 * SECOND);
      await bq.publishRaw("default", timer!.body);
      await clock.advance(SECOND);
    }
    assert.deepEqual({ runs, calls }, {
      runs: [1, 2, 2].map((version) => ({ version })),
      calls: 6,
    });
    await bq.publish(URN, {}, { messageId: "plain", delayMs: 100 });
    await clock.advance(SECOND);
    assert.ok(await marks.seen("plain"));
  }));

const DAY = 20 * SECOND;
const INTERVENTIONS: Record<string, { act(bq: BabelQueue): unknown; done: number[] }> = {
  "nothing happens": { act() {}, done: [1, 2] },
  "the job is cancelled": { act: async (bq) => assert.ok(await bq.cancel(ID)), done: [] },
  "other code publishes a version": { act: (bq) => edit(bq, 7, DAY), done: [7] },
};

for (const [what, { act, done: wanted }] of Object.entries(INTERVENTIONS)) {
  for (const [when, atMs] of [["it runs", SECOND], ["its retry waits", 3 * SECOND]] as const) {
    test(`a job stores its next run and fails, and ${what} while ${when}`, () =>
      withFixture(BROKERS.kafka, async ({ clock, client }) => {
        const { bq, seen } = client({ retry: { baseMs: 5 * SECOND } });
        const [producer, done] = [client().bq, [] as unknown[]];
        bq.handle(URN, async ({ version }, { attempt }) => {
          if (version === 1) await edit(producer, 2, DAY);
          await clock.sleep(2 * SECOND);
          if (version === 1 && attempt === 1) throw new Error("busy");
          done.push(version);
        });
        await edit(bq, 1);
        await start(bq, clock);
        await clock.advance(atMs);
        await act(bq);
        await clock.advance(2 * SECOND);
        const { timers } = await bq.size();
        await clock.advance(2 * DAY);
        const isReplaced = wanted.length === 1 || (wanted.length === 0 && when === "it runs");
        assert.deepEqual({ done, timers, warnings: warningsOf(seen) }, {
          done: wanted,
          timers: wanted.length,
          warnings: isReplaced ? ["retryReplaced"] : [],
        });
      }));
  }
}

for (const workMs of [0, 1_500]) {
  test(`a job of ${workMs} ms that recurs faster than it is retried keeps every retry`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq, seen } = client({ retry: { baseMs: 10 * SECOND } });
      const done: number[] = [];
      bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
        if (attempt > 1) return void done.push(version);
        await clock.sleep(100);
        if (version < 5) await edit(bq, version + 1, SECOND);
        await clock.sleep(workMs);
        throw new Error("busy");
      });
      await edit(bq, 1);
      await start(bq, clock);
      await clock.advance(2 * DAY);
      assert.deepEqual({ done: done.sort(), warnings: warningsOf(seen) }, {
        done: [1, 2, 3, 4, 5],
        warnings: [],
      });
    }));
}

test("a batch handler that stores the next runs keeps the retries of its items", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const [{ bq }, done] = [client({ retry: { baseMs: SECOND } }), [] as string[]];
    const plan = (messageId: string, delayMs: number) =>
      bq.publish(URN, {}, { messageId, delayMs, cancelable: true });
    bq.handleBatch(URN, async (items) => {
      for (const { ctx, fail } of items) {
        await plan(ctx.messageId, DAY);
        if (ctx.attempt === 1) fail();
        else done.push(ctx.messageId);
      }
    }, { maxSize: 2, maxWaitMs: SECOND });
    await Promise.all([plan("a", 0), plan("b", 0)]);
    await start(bq, clock);
    await clock.advance(5 * SECOND);
    assert.deepEqual(done.sort(), ["a", "b"]);
  }));

test("a version from other code removes a job's second retry after its first has run", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ retry: { baseMs: 10 * SECOND } });
    const retried: number[] = [];
    bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      if (attempt > 1) return void retried.push(version);
      await edit(bq, version + 1, version === 1 ? 6 * SECOND : 3 * DAY);
      throw new Error("busy");
    });
    await edit(bq, 1);
    await start(bq, clock);
    await clock.advance(13 * SECOND);
    assert.deepEqual(retried, [1]);
    await edit(bq, 7, 3 * DAY);
    await clock.advance(DAY);
    assert.deepEqual({ retried, warnings: warningsOf(seen) }, {
      retried: [1],
      warnings: ["retryReplaced"],
    });
  }));

test("cancel waits for the publish of its own message only, and not beyond its signal", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const [{ bq }, put] = [client(), store.put.bind(store)];
    await edit(bq, 1, DAY);
    store.put = (...given) => clock.sleep(SECOND).then(() => put(...given));
    void bq.publish(URN, {}, { messageId: "other", delayMs: DAY, cancelable: true });
    await clock.advance(0);
    assert.equal(await bq.cancel(ID), true);
    await assert.rejects(bq.cancel("other", { signal: AbortSignal.abort() }), /Cannot cancel/);
    const [isCancelled] = await Promise.all([bq.cancel("other"), clock.advance(SECOND)]);
    assert.equal(isCancelled, true);
  }));

test("a publish that passes on a handler's meta has each of the companion's fields once", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const old = { a: 1, bq_due_at: 5, bq_version: "5-old" };
    await bq.publish(URN, old, { meta: { ...old, old }, delayMs: 9 * DAY, cancelable: true });
    const [timer] = await Array.fromAsync(bq.peek());
    const text = new TextDecoder().decode(timer!.body);
    const { data, meta } = JSON.parse(text);
    assert.equal(JSON.stringify(JSON.parse(text)), text);
    assert.deepEqual({ data, nested: meta.old, due: meta.bq_due_at }, {
      data: old,
      nested: old,
      due: clock.now() + 9 * DAY,
    });
  }));

test("a failed release is no error of the client once its queue is not served", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const publish = () => Promise.reject(new Error("refused"));
    const { bq } = client({}, (transport) => Object.assign(transport, { publish }));
    await edit(bq, 1);
    await start(bq, clock);
    assert.match(String(bq.health().companion?.error), /refused/);
    await bq.stop();
    assert.equal(bq.health().companion?.error, null);
  }));

test("a publisher that may not read the store publishes and replaces cancelable messages", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const [{ bq }, { find }, ran] = [client(), store, [] as unknown[]];
    store.find = () => Promise.reject(new Error("permission denied"));
    await edit(bq, 1, SECOND);
    await edit(bq, 2, SECOND);
    Object.assign(store, { find });
    await start(bq.handle(URN, ({ version }) => void ran.push(version)), clock);
    await clock.advance(5 * SECOND);
    assert.deepEqual(ran, [2]);
  }));

test("a cancelable publish takes one round trip", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const [{ bq }, put, find] = [client(), store.put.bind(store), store.find!.bind(store)];
    store.put = (...given) => clock.sleep(SECOND).then(() => put(...given));
    store.find = (...given) => clock.sleep(SECOND).then(() => find(...given));
    for (const version of [1, 2]) {
      const sinceMs = clock.now();
      const endedAtMs = edit(bq, version, DAY).then(() => clock.now());
      await clock.advance(5 * SECOND);
      assert.equal(await endedAtMs - sinceMs, SECOND);
    }
  }));

test("a newer version ends every retry also when its write overtakes its read", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client({ retry: { baseMs: 10 * SECOND } });
    const retried: number[] = [];
    bq.handle<{ version: number }>(URN, async ({ version }, { attempt }) => {
      if (attempt > 1) return void retried.push(version);
      if (version < 3) await edit(bq, version + 1, SECOND);
      throw new Error("busy");
    });
    await edit(bq, 1);
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    assert.equal((await bq.size()).timers, 3);
    const find = store.find!.bind(store);
    store.find = (...given) => clock.sleep(1).then(() => find(...given));
    await Promise.all([edit(bq, 7, 100 * SECOND), clock.advance(60 * SECOND)]);
    assert.deepEqual({ retried, timers: (await bq.size()).timers }, { retried: [], timers: 1 });
  }));

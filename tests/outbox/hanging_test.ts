/**
 * The relay while a publish or a call of the store gets no answer.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { systemClock } from "../../core/clock.ts";
import type { BabelQueue } from "../../mod.ts";
import { InMemoryOutboxStore, OutboxRelay, sqliteStore } from "../../outbox/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, withOutbox } from "./fixture.ts";
import { untilAfter } from "../fixtures/timers.ts";

/** No publish times out and no lease ends during a test. */
const LONG = { ...FAST_RELAY, timeoutMs: 3_600_000, leaseMs: 7_200_000 };
const BODY = '{"data":{"n":0}}';
const hang = (): Promise<never> => new Promise(() => {});

/** Blocks each publish to the queue `slow` until the test calls the result. */
function blockSlowQueue({ transport }: BabelQueue): () => void {
  const { promise, resolve } = Promise.withResolvers<void>();
  const { publish } = transport;
  transport.publish = async (queue, ...rest) => {
    if (queue === "slow") await promise;
    return publish(queue, ...rest);
  };
  return resolve;
}

for (const method of ["run", "flush"] as const) {
  withOutbox(
    `marks confirmed, refused and invalid rows while another queue hangs, in ${method}()`,
    (n) => n === 2 ? "refused" : "confirmed",
    async ({ bq, store, client, write, published }) => {
      const answer = blockSlowQueue(bq);
      await store.save(BODY, "slow", {}, client);
      await store.save("no json", "slow", {}, client);
      await write(1);
      await write(2);
      const stop = new AbortController();
      const relay = new OutboxRelay(bq, store, { ...LONG, maxAttempts: 1 });
      const work = method === "run" ? relay.run({ signal: stop.signal }) : relay.flush();
      await eventually(async () => {
        const { pending, parked } = await store.backlog();
        assert.deepEqual({ pending, parked }, { pending: 1, parked: 2 });
      }).finally(() => (stop.abort(), answer()));
      const counts = { published: 2, failed: 2, attempted: 4 };
      assert.deepEqual(await work, method === "run" ? undefined : counts);
      assert.deepEqual([await published(), (await store.backlog()).pending], [[1], 0]);
    },
  );
}

withOutbox(
  "marks a batch while the next one hangs",
  () => "confirmed",
  async ({ bq, store, client, write }) => {
    const answer = blockSlowQueue(bq);
    await write(1);
    await write(2);
    await store.save(BODY, "slow", {}, client);
    const stop = new AbortController();
    const run = new OutboxRelay(bq, store, { ...LONG, batchSize: 2 }).run({ signal: stop.signal });
    await eventually(async () => assert.equal((await store.backlog()).pending, 1))
      .finally(() => (stop.abort(), answer()));
    await run;
  },
);

withOutbox(
  "keeps every result when a mark fails while another queue hangs",
  () => "confirmed",
  async ({ bq, store, client, write, published, eventsOf }) => {
    const answer = blockSlowQueue(bq);
    await store.save(BODY, "slow", {}, client);
    await write(1);
    const mark = store.published.bind(store);
    store.published = (ids) => {
      if (ids.length === 0) return mark(ids);
      store.published = mark;
      answer();
      return Promise.reject(new Error("it is down"));
    };
    const relay = new OutboxRelay(bq, store, LONG);
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1]);
    assert.deepEqual(eventsOf("outboxBlocked").map(({ error }) => error.message), ["it is down"]);
  },
);

for (
  const call of ["claim", "markAndClaim", "published", "failed", "release", "backlog", "purge"]
) {
  withOutbox(
    `emits outboxBlocked and stops when the store's ${call}() and listen() hang`,
    (n) => call === "release" ? "down" : n === 1 ? "refused" : "confirmed",
    async ({ bq, store, write, eventsOf }) => {
      await write(1);
      await write(2);
      const { claim } = store;
      Object.assign(store, { listen: hang });
      // A claim of the SQL store uses its other methods, so these hang only after the first claim.
      store.claim = async (...args) => {
        if (call === "claim") return hang();
        const claimed = await claim.apply(store, args);
        Object.assign(store, { [call]: hang });
        return claimed;
      };
      const relay = new OutboxRelay(bq, store, { databaseTimeoutMs: 20, backlogIntervalMs: 5 });
      await runRelayUntil(relay, () =>
        assert.match(
          eventsOf("outboxBlocked")[0]?.error.message ?? "",
          /^Cannot \w+ rows of 'babelqueue_outbox': .* 20 ms \(databaseTimeoutMs\)$/,
        ));
    },
  );
}

withOutbox(
  "releases the rows of a claim that answers after its timeout",
  () => "confirmed",
  async ({ bq, store, write }) => {
    await write(1);
    const late = Promise.withResolvers<void>();
    const claim = store.claim.bind(store);
    store.claim = (...args) => claim(...args).finally(() => late.promise);
    const relay = new OutboxRelay(bq, store, { ...LONG, databaseTimeoutMs: 20 });
    await assert.rejects(relay.flush(), { code: "connection", fatal: false });
    assert.equal((await claim(1, 1)).records.length, 0);
    late.resolve();
    await eventually(async () => assert.equal((await claim(1, 1)).records.length, 1));
  },
);

withOutbox(
  "does not publish a row again that was marked during a fetch",
  () => "confirmed",
  async ({ bq, published }) => {
    const answer = blockSlowQueue(bq);
    const store = new InMemoryOutboxStore();
    await store.save(BODY, "orders");
    await store.save(BODY, "slow");
    const read = store.fetchUnpublished.bind(store);
    let fetches = 0;
    store.fetchUnpublished = async (limit) => {
      const rows = await read(limit);
      if (++fetches === 2) {
        await eventually(() => assert.equal(store.pendingCount(), 1)).finally(answer);
      }
      return rows;
    };
    const relay = new OutboxRelay(bq, store, { ...LONG, batchSize: 2 });
    await runRelayUntil(relay, () => assert.equal(store.pendingCount(), 0));
    assert.deepEqual(await published(), [0]);
  },
);

withOutbox(
  "keeps the order of a key when a store that picks its rows answers late",
  () => "confirmed",
  async ({ bq, published, eventsOf }) => {
    const store = new InMemoryOutboxStore();
    for (const n of [1, 2]) await store.save(`{"data":{"n":${n}}}`, "orders", { key: "k" });
    const free = [...await store.fetchUnpublished(2)];
    let fetches = 0;
    store.fetchUnpublished = async (limit) => {
      const rows = free.splice(0, limit);
      if (++fetches === 1) await eventually(() => assert.ok(eventsOf("outboxBlocked").length >= 2));
      return rows;
    };
    const relay = new OutboxRelay(bq, store, { ...LONG, batchSize: 1, databaseTimeoutMs: 20 });
    await runRelayUntil(relay, () => assert.equal(store.pendingCount(), 0));
    assert.deepEqual(await published(), [1, 2]);
  },
);

withOutbox(
  "publishes when every claim answers after its timeout",
  () => "confirmed",
  async ({ bq, store, write, published }) => {
    await write(1, "k");
    await write(2, "k");
    const claim = store.markAndClaim.bind(store);
    const end = new AbortController();
    // The fault: each answer takes six times the timeout.
    store.markAndClaim = (...args) =>
      claim(...args).finally(() => systemClock.sleep(30, end.signal));
    const relay = new OutboxRelay(bq, store, { ...LONG, databaseTimeoutMs: 5 });
    await runRelayUntil(relay, async () => assert.deepEqual(await published(), [1, 2])).finally(
      () => end.abort(),
    );
  },
);

withOutbox(
  "replaces a claim that does not answer within its lease",
  () => "confirmed",
  async ({ bq, store }) => {
    let claims = 0;
    store.claim = () => (claims++, hang());
    const options = { ...FAST_RELAY, databaseTimeoutMs: 20, timeoutMs: 50, leaseMs: 100 };
    await runRelayUntil(new OutboxRelay(bq, store, options), () => assert.ok(claims >= 2));
  },
);

withOutbox("purges chunk by chunk until the stop", () => "confirmed", async ({ bq, client }) => {
  const store = sqliteStore(client as Parameters<typeof sqliteStore>[0], { keepPublishedMs: 1 });
  for (let n = 0; n < 3_001; n++) {
    await store.published([await store.save(BODY, "orders", {}, client)]);
  }
  await untilAfter(Date.now() + 2);
  const stop = new AbortController();
  const purge = store.purge.bind(store);
  let chunks = 0;
  store.purge = () => {
    if (++chunks === 2) stop.abort();
    return purge();
  };
  const run = new OutboxRelay(bq, store, { backlogIntervalMs: 3_600_000 }).run({
    signal: stop.signal,
  });
  await eventually(() => assert.ok(stop.signal.aborted)).finally(() => (stop.abort(), run));
  assert.deepEqual([chunks, await purge(), await purge()], [2, true, false]);
});

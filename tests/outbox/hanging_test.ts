/**
 * Tests the relay while a publish or a store call hangs (`outbox/relay.ts`, `outbox/batch.ts`,
 * `outbox/timed_store.ts`).
 *
 * A relay _claims_ (leases) rows, publishes them, and _marks_ each result in the store. A _parked_
 * row is no longer tried. `published()` lists only the queue `orders`, not the queue `slow`.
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

/** No publish times out and no lease expires during a test. */
const LONG_TIMEOUTS = { ...FAST_RELAY, timeoutMs: 3_600_000, leaseMs: 7_200_000 };
const BODY = '{"data":{"n":0}}';
const hang = (): Promise<never> => new Promise(() => {});

/** Blocks each publish to the queue `slow` until the test calls the returned function. */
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
      const unblock = blockSlowQueue(bq);
      await store.save(BODY, "slow", {}, client);
      await store.save("no json", "slow", {}, client);
      await write(1);
      await write(2);
      const stop = new AbortController();
      const relay = new OutboxRelay(bq, store, { ...LONG_TIMEOUTS, maxAttempts: 1 });
      const work = method === "run" ? relay.run({ signal: stop.signal }) : relay.flush();

      // Only the hanging row stays pending. The invalid row and the refused row are parked.
      await eventually(async () => {
        const { pending, parked } = await store.backlog();
        assert.deepEqual({ pending, parked }, { pending: 1, parked: 2 });
      }).finally(() => {
        stop.abort();
        unblock();
      });

      const counts = { published: 2, failed: 2, attempted: 4 };
      assert.deepEqual(await work, method === "run" ? undefined : counts);
      assert.deepEqual(await published(), [1]);
      assert.equal((await store.backlog()).pending, 0);
    },
  );
}

withOutbox(
  "marks a batch while the next one hangs",
  () => "confirmed",
  async ({ bq, store, client, write }) => {
    const unblock = blockSlowQueue(bq);
    await write(1);
    await write(2);
    await store.save(BODY, "slow", {}, client);
    const stop = new AbortController();
    const run = new OutboxRelay(bq, store, { ...LONG_TIMEOUTS, batchSize: 2 }).run({
      signal: stop.signal,
    });
    await eventually(async () => assert.equal((await store.backlog()).pending, 1))
      .finally(() => {
        stop.abort();
        unblock();
      });
    await run;
  },
);

withOutbox(
  "marks every row without republishing if a mark fails while another queue hangs",
  () => "confirmed",
  async ({ bq, store, client, write, published, eventsOf }) => {
    const unblock = blockSlowQueue(bq);
    await store.save(BODY, "slow", {}, client);
    await write(1);
    // The first call that marks a row fails, and unblocks the slow queue.
    const mark = store.published.bind(store);
    store.published = (ids) => {
      if (ids.length === 0) return mark(ids);
      store.published = mark;
      unblock();
      return Promise.reject(new Error("it is down"));
    };
    const relay = new OutboxRelay(bq, store, LONG_TIMEOUTS);
    await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1]);
    assert.equal((await bq.size("slow")).ready, 1);
    assert.deepEqual(eventsOf("outboxBlocked").map(({ error }) => error.message), ["it is down"]);
  },
);

const STORE_METHODS = [
  "claim",
  "markAndClaim",
  "published",
  "failed",
  "release",
  "backlog",
  "purge",
];

for (const call of STORE_METHODS) {
  withOutbox(
    `emits outboxBlocked and can still be stopped when the store's ${call}() and listen() hang`,
    (n) => {
      // An outage makes the relay call `release`, and a refusal makes it call `failed`.
      if (call === "release") return "down";
      return n === 1 ? "refused" : "confirmed";
    },
    async ({ bq, store, write, eventsOf }) => {
      await write(1);
      await write(2);
      const { claim } = store;
      Object.assign(store, { listen: hang });
      // The SQL store's `claim` calls its other methods, so they hang only after the first claim.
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
    const claimResponse = Promise.withResolvers<void>();
    const claim = store.claim.bind(store);
    store.claim = (...args) => claim(...args).finally(() => claimResponse.promise);
    const relay = new OutboxRelay(bq, store, { ...LONG_TIMEOUTS, databaseTimeoutMs: 20 });
    await assert.rejects(relay.flush(), { code: "connection", fatal: false });

    // The row stays leased until the response arrives.
    assert.equal((await claim(1, 1)).records.length, 0);
    claimResponse.resolve();
    await eventually(async () => assert.equal((await claim(1, 1)).records.length, 1));
  },
);

withOutbox(
  "does not republish a row that was marked during a fetch",
  () => "confirmed",
  async ({ bq, published }) => {
    const unblock = blockSlowQueue(bq);
    const store = new InMemoryOutboxStore();
    await store.save(BODY, "orders");
    await store.save(BODY, "slow");
    const read = store.fetchUnpublished.bind(store);
    let fetches = 0;
    store.fetchUnpublished = async (limit) => {
      const rows = await read(limit);
      fetches++;
      if (fetches === 2) {
        // Delay this result until the first row is marked, so that the result is stale.
        await eventually(() => assert.equal(store.pendingCount(), 1)).finally(unblock);
      }
      return rows;
    };
    const relay = new OutboxRelay(bq, store, { ...LONG_TIMEOUTS, batchSize: 2 });
    await runRelayUntil(relay, () => assert.equal(store.pendingCount(), 0));
    assert.deepEqual(await published(), [0]);
  },
);

withOutbox(
  "keeps a key's order if a store that returns each row only once answers late",
  () => "confirmed",
  async ({ bq, published, eventsOf }) => {
    const store = new InMemoryOutboxStore();
    for (const n of [1, 2]) await store.save(`{"data":{"n":${n}}}`, "orders", { key: "k" });
    const unclaimed = [...await store.fetchUnpublished(2)];
    let fetches = 0;
    store.fetchUnpublished = async (limit) => {
      const rows = unclaimed.splice(0, limit);
      fetches++;
      if (fetches === 1) {
        // The first fetch outlasts two timeouts. A retry would get row 2 ahead of row 1.
        await eventually(() => {
          const timeouts = eventsOf("outboxBlocked").length;
          assert.ok(timeouts >= 2, `the relay reported ${timeouts} timeouts`);
        });
      }
      return rows;
    };
    const relay = new OutboxRelay(bq, store, {
      ...LONG_TIMEOUTS,
      batchSize: 1,
      databaseTimeoutMs: 20,
    });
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
    const testFinished = new AbortController();
    // The fault: each answer takes six times the timeout.
    store.markAndClaim = (...args) =>
      claim(...args).finally(() => systemClock.sleep(30, testFinished.signal));
    const relay = new OutboxRelay(bq, store, { ...LONG_TIMEOUTS, databaseTimeoutMs: 5 });
    await runRelayUntil(relay, async () => assert.deepEqual(await published(), [1, 2])).finally(
      () => testFinished.abort(),
    );
  },
);

withOutbox(
  "retries a claim that does not answer within its lease",
  () => "confirmed",
  async ({ bq, store }) => {
    let claims = 0;
    store.claim = () => {
      claims++;
      return hang();
    };
    const options = { ...FAST_RELAY, databaseTimeoutMs: 20, timeoutMs: 50, leaseMs: 100 };
    await runRelayUntil(
      new OutboxRelay(bq, store, options),
      () => assert.ok(claims >= 2, `the relay made ${claims} claims`),
    );
  },
);

withOutbox(
  "purges one chunk after another, and starts no more once it is stopped",
  () => "confirmed",
  async ({ bq, client }) => {
    const store = sqliteStore(client as Parameters<typeof sqliteStore>[0], { keepPublishedMs: 1 });
    // A chunk has 1,000 rows, so these rows need four chunks.
    for (let n = 0; n < 3_001; n++) {
      await store.published([await store.save(BODY, "orders", {}, client)]);
    }
    await untilAfter(Date.now() + 2);
    const stop = new AbortController();
    const purge = store.purge.bind(store);
    let chunks = 0;
    store.purge = () => {
      chunks++;
      if (chunks === 2) stop.abort();
      return purge();
    };
    const run = new OutboxRelay(bq, store, { backlogIntervalMs: 3_600_000 }).run({
      signal: stop.signal,
    });
    try {
      await eventually(() => assert.ok(stop.signal.aborted, `the relay purged ${chunks} chunks`));
    } finally {
      stop.abort();
      await run;
    }
    assert.equal(chunks, 2);

    // Two chunks remain. `purge` returns whether more rows may be left.
    assert.equal(await purge(), true);
    assert.equal(await purge(), false);
  },
);

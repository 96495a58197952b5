/**
 * The relay while a publish or a call of the store gets no answer.
 *
 * @module
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "../../mod.ts";
import { OutboxRelay } from "../../outbox/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { FAST, on, running } from "./outbox_fixture.ts";

/** No publish times out and no lease ends during a test. */
const LONG = { ...FAST, timeoutMs: 3_600_000, leaseMs: 7_200_000 };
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
  on(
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

on(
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

on(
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
    await running(relay, async () => assert.equal((await store.backlog()).pending, 0));
    assert.deepEqual(await published(), [1]);
    assert.deepEqual(eventsOf("outboxBlocked").map(({ error }) => error.message), ["it is down"]);
  },
);

for (
  const call of ["claim", "markAndClaim", "published", "failed", "release", "backlog", "purge"]
) {
  on(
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
      await running(relay, () =>
        assert.match(
          eventsOf("outboxBlocked")[0]?.error.message ?? "",
          /^Cannot \w+ rows of 'babelqueue_outbox': .* databaseTimeoutMs, which is 20$/,
        ));
    },
  );
}

on(
  "releases the rows of a claim that answers after its time-out",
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

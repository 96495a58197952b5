/**
 * Tests how `withTransaction` repeats a transaction that PostgreSQL refuses
 * (`features/idempotency/conflicts.ts` and `transaction.ts`).
 *
 * After a _conflict_, such as a serialization failure, it normally restores the handler's data and
 * repeats only the transaction. If the data cannot be restored, or a rate limit applies, the worker
 * _reruns_ the whole message. Neither uses an attempt, and every test allows only one attempt.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, defineMessage, type Plugin } from "@bq/core";
import {
  idempotent,
  InMemoryStore,
  type SqlStore,
  sqlStore,
  withTransaction,
} from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import type { SqlRunner } from "@bq/core/sql";
import { z } from "zod";
import { type ClientFixture, URN, withClient } from "../../fixtures/client.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const server = (await clientsOfFile()).find(({ name }) => name === "postgres")!;
const RAISE_CONFLICT = "DO 'BEGIN RAISE serialization_failure; END'";
/** A class that the library cannot restore, so that a conflict starts the whole message again. */
class UnrestorableDate extends Date {}
const UnrestorableMessage = defineMessage(
  URN,
  z.object({ at: z.number().transform((ms) => new UnrestorableDate(ms)) }),
);
const SWALLOW_ERRORS: Plugin = { name: "swallowing", handle: (_, next) => next().catch(() => {}) };

function testOnPostgres(
  behaviour: string,
  options: BabelQueueOptions,
  body: (fixture: ClientFixture, store: SqlStore) => Promise<void>,
): void {
  test(`withTransaction() ${behaviour}`, async () => {
    const { executor, close } = await server.open();
    try {
      const store = sqlStore(executor, { table: tableName() });
      await store.migrate();
      await withClient({ maxAttempts: 1, ...options }, (fixture) => body(fixture, store));
    } finally {
      await close();
    }
  }, { ignore: server.ignore });
}

/**
 * Returns a handler that appends its date to `timesSeen`, and then sets the date to 0. Its first
 * `conflicts` runs fail with a conflict. A 0 in `timesSeen` means that a run received stale data.
 */
function conflictingHandler(
  store: SqlStore,
  conflicts: number,
  timesSeen: number[],
): ReturnType<typeof withTransaction<{ at: Date }>> {
  return withTransaction<{ at: Date }>(store, async ({ at }, _, tx) => {
    timesSeen.push(at.getTime());
    at.setTime(0);
    if (timesSeen.length <= conflicts) await tx.execute(RAISE_CONFLICT);
    return "receipt";
  });
}

testOnPostgres(
  "repeats only the transaction after a conflict, and restores a Date that the handler changed",
  {},
  async ({ bq }, store) => {
    const Paid = defineMessage(URN, z.object({ at: z.coerce.date() }));
    const timesSeen: number[] = [];
    const runTransaction = conflictingHandler(store, 2, timesSeen);
    let outerHandlerRuns = 0;
    bq.handle(Paid, (data, ctx) => {
      outerHandlerRuns++;
      return runTransaction(data, ctx);
    });
    await bq.publish(Paid, { at: 7 });
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(timesSeen, [7, 7, 7]);
    assert.equal(outerHandlerRuns, 1);
  },
);

testOnPostgres(
  "reruns a job with fresh data, even if a middleware swallows the conflict",
  { companion: true },
  async ({ bq, seen }, store) => {
    const timesSeen: number[] = [];
    const jobs = new Jobs(bq);
    bq.use(idempotent(new InMemoryStore())).use(SWALLOW_ERRORS);
    jobs.handle(UnrestorableMessage, conflictingHandler(store, 2, timesSeen));
    const id = await jobs.publish(UnrestorableMessage, { at: 7 });
    void bq.run();
    await eventually(() => seen.of("handled").length > 0);
    assert.deepEqual(timesSeen, [7, 7, 7]);
    assert.equal((await jobs.status(id))?.result, "receipt");
  },
);

testOnPostgres(
  "reruns the last message of consume(), even if the handler catches the conflict and tries again",
  {},
  async ({ bq }, store) => {
    const timesSeen: number[] = [];
    const handler = conflictingHandler(store, 2, timesSeen);
    bq.handle(
      UnrestorableMessage,
      (data, ctx) => Promise.resolve(handler(data, ctx)).catch(() => handler(data, ctx)),
    );
    await bq.publish(UnrestorableMessage, { at: 7 });
    const { handled } = await bq.consume({ waitMs: 0, maxMessages: 1 });
    assert.deepEqual(timesSeen, [7, 7, 7]);
    assert.equal(handled, 1);
  },
);

testOnPostgres(
  "reruns a pushed message, and fails it at the 50th conflict",
  {},
  async ({ bq, seen, transport }, store) => {
    const timesSeen: number[] = [];
    bq.handle(UnrestorableMessage, conflictingHandler(store, Infinity, timesSeen));
    await bq.publish(UnrestorableMessage, { at: 7 });
    // Webhooks and serverless platforms push their messages through `consumeFrom`.
    await bq.internals.consumeFrom(transport, { maxMessages: 1 });
    assert.deepEqual(timesSeen, Array(50).fill(7));
    // 40001 is the SQLSTATE of a serialization failure.
    assert.deepEqual(seen.of("failed").map(({ error }) => Object(error).code), ["40001"]);
  },
);

testOnPostgres(
  "counts a rerun against the rate limit",
  { rateLimit: { max: 2, perMs: 1_000 } },
  async ({ bq, clock, seen }, store) => {
    let runs = 0;
    bq.handle(
      URN,
      withTransaction(store, async (_, __, tx) => {
        runs++;
        if (runs === 1) await tx.execute(RAISE_CONFLICT);
      }),
    );
    await bq.publish(URN, {});
    void bq.run();
    await eventually(() => seen.of("handled").length === 1);

    // The first message ran twice, which used up the limit for this second.
    await bq.publish(URN, {});
    await clock.advance(500);
    assert.equal((await bq.size()).ready, 1);
    await clock.advance(600);
    await eventually(() => seen.of("handled").length === 2);
    assert.equal(runs, 3);
  },
);

testOnPostgres(
  "treats three read-only errors as outages, and fails the attempt on the fourth",
  {},
  async ({ bq, clock, seen }, store) => {
    let runs = 0;
    bq.handle(
      URN,
      withTransaction(store, async (_, __, tx) => {
        runs++;
        await tx.execute("SET TRANSACTION READ ONLY");
      }),
    );
    await bq.publish(URN, {});
    void bq.run();
    for (let n = 0; n < 3; n++) {
      await eventually(() => seen.of("dependencyFailed").length > n);
      await clock.advance(seen.of("dependencyFailed")[n]!.backOffMs + 1);
    }
    await eventually(() => seen.of("failed").length > 0);
    assert.equal(runs, 4);
  },
);

testOnPostgres(
  "retries its idempotency claim within two seconds, however long the server stays read-only",
  {},
  async ({ bq, clock, seen }, { executor }) => {
    const table = tableName();
    await sqlStore(executor, { table }).migrate();
    let mode = "READ ONLY";
    const inMode = <T>(work: (tx: SqlRunner) => Promise<T>): Promise<T> =>
      executor.transaction(async (tx) => {
        await tx.execute(`SET TRANSACTION ${mode}`);
        return await work(tx);
      });
    const store = sqlStore({
      ...executor,
      query: (sql, values) => inMode((tx) => tx.query(sql, values)),
      execute: (sql, values) => inMode((tx) => tx.execute(sql, values)),
    }, { table });
    bq.handle(URN, withTransaction(store, () => {}));
    await bq.publish(URN, {});
    void bq.run();
    for (let n = 0; n < 8; n++) {
      await eventually(() => seen.of("dependencyFailed").length > n);
      const { backOffMs } = seen.of("dependencyFailed")[n]!;
      // `MAX_READ_ONLY_WAIT_MS` caps the backoff.
      assert.ok(backOffMs <= 2_000, `backoff ${n} was ${backOffMs} ms`);
      if (n === 7) mode = "READ WRITE";
      await clock.advance(backOffMs + 1);
    }
    await eventually(() => seen.of("handled").length === 1);
  },
);

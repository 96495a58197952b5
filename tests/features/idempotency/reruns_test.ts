/**
 * Transactions that PostgreSQL refuses, for a conflict or because it is read-only, run again without an attempt.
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
const CONFLICT = "DO 'BEGIN RAISE serialization_failure; END'";
/** A class that the library cannot restore, so that a conflict starts the whole message again. */
class Moment extends Date {}
const Dated = defineMessage(URN, z.object({ at: z.number().transform((ms) => new Moment(ms)) }));
const SWALLOWING: Plugin = { name: "swallowing", handle: (_, next) => next().catch(() => {}) };

function on(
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

/** Returns a handler that notes its date, changes it, and meets a conflict in its first runs. */
function conflicting(
  store: SqlStore,
  conflicts: number,
  got: number[],
): ReturnType<typeof withTransaction<{ at: Date }>> {
  return withTransaction<{ at: Date }>(store, async ({ at }, _, tx) => {
    got.push(at.getTime());
    at.setTime(0);
    if (got.length <= conflicts) await tx.execute(CONFLICT);
    return "receipt";
  });
}

on("repeats only the transaction, with a Date as it was", {}, async ({ bq }, store) => {
  const Paid = defineMessage(URN, z.object({ at: z.coerce.date() }));
  const got: number[] = [];
  const book = conflicting(store, 2, got);
  let charges = 0;
  bq.handle(Paid, (data, ctx) => {
    charges++;
    return book(data, ctx);
  });
  await bq.publish(Paid, { at: 7 });
  await bq.consume({ waitMs: 0 });
  assert.deepEqual({ got, charges }, { got: [7, 7, 7], charges: 1 });
});

on(
  "gives a job fresh data, although a middleware swallows the conflict",
  { companion: true },
  async ({ bq, seen }, store) => {
    const got: number[] = [];
    const jobs = new Jobs(bq);
    bq.use(idempotent(new InMemoryStore())).use(SWALLOWING);
    jobs.handle(Dated, conflicting(store, 2, got));
    const id = await jobs.publish(Dated, { at: 7 });
    void bq.run();
    await eventually(() => seen.of("handled").length > 0);
    assert.deepEqual({ got, result: (await jobs.status(id))?.result }, {
      got: [7, 7, 7],
      result: "receipt",
    });
  },
);

on(
  "reruns the last message of a consume, although its caller catches the conflict",
  {},
  async ({ bq }, store) => {
    const got: number[] = [];
    const handler = conflicting(store, 2, got);
    bq.handle(
      Dated,
      (data, ctx) => Promise.resolve(handler(data, ctx)).catch(() => handler(data, ctx)),
    );
    await bq.publish(Dated, { at: 7 });
    const { handled } = await bq.consume({ waitMs: 0, maxMessages: 1 });
    assert.deepEqual({ got, handled }, { got: [7, 7, 7], handled: 1 });
  },
);

on(
  "reruns a pushed message, and fails it at the 50th conflict",
  {},
  async ({ bq, seen, transport }, store) => {
    const got: number[] = [];
    bq.handle(Dated, conflicting(store, Infinity, got));
    await bq.publish(Dated, { at: 7 });
    await bq.internals.consumeFrom(transport, { maxMessages: 1 });
    assert.deepEqual(got, Array(50).fill(7));
    assert.deepEqual(seen.of("failed").map(({ error }) => Object(error).code), ["40001"]);
  },
);

on(
  "counts a rerun under the rate limit",
  { rateLimit: { max: 2, perMs: 1_000 } },
  async ({ bq, clock, seen }, store) => {
    let runs = 0;
    bq.handle(
      URN,
      withTransaction(store, async (_, __, tx) => {
        if (++runs === 1) await tx.execute(CONFLICT);
      }),
    );
    await bq.publish(URN, {});
    void bq.run();
    await eventually(() => seen.of("handled").length === 1);
    await bq.publish(URN, {});
    await clock.advance(500);
    assert.equal((await bq.size()).ready, 1);
    await clock.advance(600);
    await eventually(() => seen.of("handled").length === 2);
    assert.equal(runs, 3);
  },
);

on(
  "uses an attempt only for the fourth read-only error",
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

on(
  "claims again within two seconds, however long the server stays read-only",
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
      assert.ok(backOffMs <= 2_000);
      if (n === 7) mode = "READ WRITE";
      await clock.advance(backOffMs + 1);
    }
    await eventually(() => seen.of("handled").length === 1);
  },
);

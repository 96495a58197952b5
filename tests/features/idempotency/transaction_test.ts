/**
 * Tests `withTransaction` over every SQL client (`features/idempotency/transaction.ts`).
 *
 * The handler's _effect_, here one inserted row, must commit together with the _mark_ that records
 * the message as handled, or not at all. Until then the worker holds a _claim_, an expiring lock on
 * the message's id.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { bytes } from "../../fixtures/bytes.ts";
import {
  idempotent,
  type SqlStore,
  sqlStore,
  type TransactionHandler,
  withTransaction,
} from "../../../features/idempotency/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { envelope, META, URN } from "../../fixtures/client.ts";

/** The `meta.id` of the default message of `deliver`. */
const ID = "6f1c2a3e-0000-4000-8000-000000000001";

interface Setup {
  readonly bq: BabelQueue;
  readonly store: SqlStore;
  readonly events: BabelQueueEvent[];
  /** Writes one effect. */
  readonly writeEffect: TransactionHandler;
  /** Counts the committed effects. */
  countEffects(): Promise<number>;
  /** Publishes a body, and consumes one message. */
  deliver(body?: string): Promise<void>;
}

for (const { name, ignore, open } of await clientsOfFile()) {
  const testOnDatabase = (behaviour: string, body: (setup: Setup) => Promise<void>): void =>
    test(`withTransaction() over ${name} ${behaviour}`, async () => {
      const { executor, close } = await open();
      const table = tableName();
      const events: BabelQueueEvent[] = [];
      const bq = new BabelQueue(memory(), {
        queue: "shop",
        deadLetter: true,
        onEvent: (event) => void events.push(event),
      });
      try {
        const store = sqlStore(executor, { table });
        await store.migrate();
        await executor.execute(`CREATE TABLE ${table}_effects (message_id VARCHAR(255))`);
        await body({
          bq,
          store,
          events,
          writeEffect: async (_, ctx, tx) => {
            await tx.execute(`INSERT INTO ${table}_effects VALUES (?)`, [ctx.messageId]);
          },
          async countEffects() {
            const [row] = await executor.query(`SELECT COUNT(*) AS n FROM ${table}_effects`);
            return Number(row?.["n"]);
          },
          async deliver(sent = envelope({})) {
            await bq.publishRaw("shop", bytes(sent));
            await bq.consume({ waitMs: 0, maxMessages: 1 });
          },
        });
        for (const used of [table, `${table}_effects`]) {
          await executor.execute(`DROP TABLE ${used}`);
        }
      } finally {
        await bq.close();
        await close();
      }
    }, { ignore });

  for (const hasPlugin of [false, true]) {
    const variant = hasPlugin ? "with the plugin" : "without the plugin";
    const addPluginIfEnabled = ({ bq, store }: Setup): void => {
      if (hasPlugin) bq.use(idempotent(store));
    };

    testOnDatabase(`${variant}: three deliveries of a message commit one effect`, async (setup) => {
      const { bq, store, writeEffect, countEffects, deliver } = setup;
      addPluginIfEnabled(setup);
      bq.handle(URN, withTransaction(store, writeEffect));
      for (let n = 0; n < 3; n++) await deliver();
      assert.equal(await countEffects(), 1);
      assert.equal(await store.seen(ID), true);
    });

    testOnDatabase(
      `${variant}: a failed attempt is rolled back, and releases its claim for the retry`,
      async (setup) => {
        const { bq, store, writeEffect, countEffects, deliver } = setup;
        let shouldFail = true;
        addPluginIfEnabled(setup);
        bq.handle(
          URN,
          withTransaction(store, async (data, ctx, tx) => {
            await writeEffect(data, ctx, tx);
            if (shouldFail) throw new Error("boom");
          }),
        );
        await deliver();
        assert.equal(await countEffects(), 0);
        assert.equal(await store.seen(ID), false);

        shouldFail = false;
        await bq.consume({ waitMs: 0, maxMessages: 1 });
        assert.equal(await countEffects(), 1);
        assert.equal(await store.seen(ID), true);
      },
    );

    testOnDatabase(
      `${variant}: a handler timeout rolls back the transaction and releases the claim`,
      async (setup) => {
        const { bq, store, writeEffect, countEffects, deliver, events } = setup;
        addPluginIfEnabled(setup);
        const hanging: TransactionHandler = async (data, ctx, tx) => {
          await writeEffect(data, ctx, tx);
          await new Promise(() => {});
        };
        bq.handle(URN, withTransaction(store, hanging), { timeoutMs: 100 });
        await deliver();
        await eventually(() => events.some(({ type }) => type === "lateResult"));
        assert.equal((await store.claim(ID, "next", 60_000)).kind, "claimed");
        assert.equal(await countEffects(), 0);
      },
    );

    testOnDatabase(
      `${variant}: a transaction is rolled back if another delivery has taken over its claim`,
      async (setup) => {
        const { bq, store, writeEffect, countEffects, deliver, events } = setup;
        let isFirstRun = true;
        addPluginIfEnabled(setup);
        bq.handle(
          URN,
          withTransaction(store, async (data, ctx, tx) => {
            await writeEffect(data, ctx, tx);
            if (!isFirstRun || store.executor.dialect === "sqlite") return;
            isFirstRun = false;
            // Simulate a stall past the lease, during which another worker claims the message.
            await store.forget(ID);
            assert.equal((await store.claim(ID, "another", 60_000)).kind, "claimed");
          }),
        );
        await deliver();
        // A SQLite transaction has exclusive use of the database, so the claim was not taken over.
        if (store.executor.dialect === "sqlite") return;
        const failed = events.find((event) => event.type === "failed");
        assert.match(String(failed?.error), /its claim ended/);
        assert.equal(await countEffects(), 0);

        // The other worker releases its claim, so the retry can commit.
        await store.release(ID, "another");
        await bq.consume({ waitMs: 0, maxMessages: 1 });
        assert.equal(await countEffects(), 1);
      },
    );
  }

  testOnDatabase(
    "commits one effect per id when ten messages and their duplicates run concurrently",
    async ({ bq, store, writeEffect, countEffects }) => {
      bq.use(idempotent(store));
      bq.handle(URN, withTransaction(store, writeEffect));
      for (let n = 0; n < 20; n++) {
        const meta = META.replace(ID, `id-${n % 10}`);
        await bq.publishRaw("shop", bytes(envelope({ meta })));
      }
      await bq.consume({ waitMs: 0, concurrency: 10 });
      assert.equal(await countEffects(), 10);
    },
  );

  testOnDatabase(
    "runs a message with an empty id in a transaction on every delivery",
    async (setup) => {
      const { bq, store, writeEffect, countEffects, deliver } = setup;
      bq.handle(URN, withTransaction(store, writeEffect));
      for (let n = 0; n < 2; n++) await deliver(envelope({ meta: META.replace(ID, "") }));
      assert.equal(await countEffects(), 2);
    },
  );

  testOnDatabase(
    "keeps the mark for ttlMs, after which the message runs again",
    async ({ bq, store, writeEffect, countEffects, deliver }) => {
      bq.handle(URN, withTransaction(store, writeEffect, { ttlMs: 200 }));
      await deliver();
      await eventually(async () => !await store.seen(ID));
      await deliver();
      assert.equal(await countEffects(), 2);

      // A mark of 200 ms may expire before it can be read, so use an hour to see that it is kept.
      const otherUrn = "urn:babel:orders:archived";
      bq.handle(otherUrn, withTransaction(store, writeEffect, { ttlMs: 3_600_000 }));
      const id = await bq.publish(otherUrn, {});
      await bq.consume({ waitMs: 0, maxMessages: 1 });
      assert.equal(await store.seen(id), true);
    },
  );
}

test("withTransaction() rejects a store without complete(), and a leaseMs that is too short", () => {
  const methods = { seen() {}, remember() {}, forget() {}, claim() {}, extend() {}, release() {} };
  for (const notSqlStore of [null, undefined, {}, methods]) {
    assert.throws(() => withTransaction(notSqlStore as never, () => {}), {
      code: "invalid_option",
      message: /complete\(\)/,
    }, `expected invalid_option for the store ${inspect(notSqlStore)}`);
  }

  const store = { ...methods, complete() {} } as never;
  assert.throws(() => withTransaction(store, () => {}, { leaseMs: 1 }), /'leaseMs'/);
});

/**
 * `withTransaction` over every client: effect and mark are committed together or not at all.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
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

const ID = "6f1c2a3e-0000-4000-8000-000000000001";

interface Setup {
  readonly bq: BabelQueue;
  readonly store: SqlStore;
  readonly events: BabelQueueEvent[];
  /** Writes one effect. */
  readonly effect: TransactionHandler;
  /** Counts the committed effects. */
  effects(): Promise<number>;
  /** Delivers the message, and receives what is due. */
  deliver(body?: string): Promise<void>;
}

for (const { name, ignore, open } of await clientsOfFile()) {
  const on = (behaviour: string, body: (setup: Setup) => Promise<void>): void =>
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
          effect: async (_, ctx, tx) => {
            await tx.execute(`INSERT INTO ${table}_effects VALUES (?)`, [ctx.messageId]);
          },
          async effects() {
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

  for (const plugged of [false, true]) {
    const how = plugged ? "with the plugin" : "by itself";
    const plug = ({ bq, store }: Setup): void => void (plugged && bq.use(idempotent(store)));

    on(`${how}: a duplicate has one effect`, async (setup) => {
      const { bq, store, effect, effects, deliver } = setup;
      plug(setup);
      bq.handle(URN, withTransaction(store, effect));
      for (let n = 0; n < 3; n++) await deliver();
      assert.equal(await effects(), 1);
      assert.equal(await store.seen(ID), true);
    });

    on(`${how}: a failure leaves no effect and no claim`, async (setup) => {
      const { bq, store, effect, effects, deliver } = setup;
      let fails = true;
      plug(setup);
      bq.handle(
        URN,
        withTransaction(store, async (data, ctx, tx) => {
          await effect(data, ctx, tx);
          if (fails) throw new Error("boom");
        }),
      );
      await deliver();
      assert.deepEqual([await effects(), await store.seen(ID)], [0, false]);
      fails = false;
      await bq.consume({ waitMs: 0, maxMessages: 1 });
      assert.deepEqual([await effects(), await store.seen(ID)], [1, true]);
    });

    on(`${how}: a timeout ends the transaction and the claim`, async (setup) => {
      const { bq, store, effect, effects, deliver, events } = setup;
      plug(setup);
      const hanging: TransactionHandler = async (data, ctx, tx) => {
        await effect(data, ctx, tx);
        await new Promise(() => {});
      };
      bq.handle(URN, withTransaction(store, hanging), { timeoutMs: 100 });
      await deliver();
      await eventually(() => events.some(({ type }) => type === "lateResult"));
      assert.equal((await store.claim(ID, "next", 60_000)).kind, "claimed");
      assert.equal(await effects(), 0);
    });

    on(`${how}: work whose claim went to another delivery is rolled back`, async (setup) => {
      const { bq, store, effect, effects, deliver, events } = setup;
      let first = true;
      plug(setup);
      bq.handle(
        URN,
        withTransaction(store, async (data, ctx, tx) => {
          await effect(data, ctx, tx);
          if (!first || store.executor.dialect === "sqlite") return;
          first = false;
          // As if this worker had slept past its lease.
          await store.forget(ID);
          assert.equal((await store.claim(ID, "another", 60_000)).kind, "claimed");
        }),
      );
      await deliver();
      if (store.executor.dialect === "sqlite") return; // its transaction has the database for itself
      const failed = events.find((event) => event.type === "failed");
      assert.match(String(failed?.error), /its claim ended/);
      assert.equal(await effects(), 0);
      await store.release(ID, "another");
      await bq.consume({ waitMs: 0, maxMessages: 1 });
      assert.equal(await effects(), 1);
    });
  }

  on("runs ten messages at a time", async ({ bq, store, effect, effects }) => {
    bq.use(idempotent(store));
    bq.handle(URN, withTransaction(store, effect));
    for (let n = 0; n < 20; n++) {
      const meta = META.replace(ID, `id-${n % 10}`);
      await bq.publishRaw("shop", bytes(envelope({ meta })));
    }
    await bq.consume({ waitMs: 0, concurrency: 10 });
    assert.equal(await effects(), 10);
  });

  on("handles a message without a usable id in a transaction too", async (setup) => {
    const { bq, store, effect, effects, deliver } = setup;
    bq.handle(URN, withTransaction(store, effect));
    for (let n = 0; n < 2; n++) await deliver(envelope({ meta: META.replace(ID, "") }));
    assert.equal(await effects(), 2);
  });

  on("keeps the mark for its ttl", async ({ bq, store, effect, effects, deliver }) => {
    bq.handle(URN, withTransaction(store, effect, { ttlMs: 200 }));
    await deliver();
    await eventually(async () => !await store.seen(ID));
    await deliver();
    assert.equal(await effects(), 2);
  });
}

test("withTransaction() rejects a value that is not an SQL store, and wrong options", () => {
  const methods = { seen() {}, remember() {}, forget() {}, claim() {}, extend() {}, release() {} };
  for (const wrong of [null, undefined, {}, methods]) {
    assert.throws(() => withTransaction(wrong as never, () => {}), {
      code: "invalid_option",
      message: /complete\(\)/,
    });
  }
  const store = { ...methods, complete() {} } as never;
  assert.throws(() => withTransaction(store, () => {}, { leaseMs: 1 }), /'leaseMs'/);
});

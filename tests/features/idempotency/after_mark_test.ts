/**
 * Tests work around a transaction (`features/idempotency/run_transactions.ts` and `claims.ts`).
 *
 * `withTransaction` commits a _mark_, the record that a message is done. If the handler has more
 * work to do, the mark could cause that work to be skipped as a duplicate, so the message is
 * dead-lettered instead. The fix is a separate table for each step.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import {
  idempotent,
  InMemoryStore,
  type SqlStore,
  sqlStore,
  withTransaction,
} from "@bq/core/idempotency";
import { type SqlExecutor, sqliteExecutor } from "@bq/core/sql";
import { recorder } from "@bq/core/testing";
import { isOtherTable } from "../../../features/idempotency/sql_store.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/**
 * The step "mail" fails on the first attempt. Any other step is a transaction on the store of that
 * name. `pluginStore` is the store of the `idempotent` plugin, if the client has that plugin.
 */
const HANDLERS = [
  { steps: ["main", "mail"], pluginStore: "main", isDeadLetter: true },
  { steps: ["main", "main"], pluginStore: "main", isDeadLetter: true },
  { steps: ["main", "main"], pluginStore: undefined, isDeadLetter: true },
  { steps: ["main", "sameTable"], pluginStore: undefined, isDeadLetter: true },
  { steps: ["main", "mail"], pluginStore: "other", isDeadLetter: false },
  { steps: ["mail", "main"], pluginStore: "main", isDeadLetter: false },
  { steps: ["main", "other", "mail"], pluginStore: undefined, isDeadLetter: false },
] as const;

for (const { steps, pluginStore, isDeadLetter } of HANDLERS) {
  const plugin = pluginStore ? `idempotent(${pluginStore})` : "no plugin";
  const result = isDeadLetter ? "is dead-lettered after its first step" : "runs each step";
  test(`with ${plugin}, a handler with the steps [${steps.join(", ")}] ${result}`, async () => {
    const database = new DatabaseSync(":memory:");
    const executor = sqliteExecutor(database);
    const stores = {
      main: sqlStore(executor),
      sameTable: sqlStore(executor),
      other: sqlStore(executor, { table: "other" }),
    };
    for (const store of Object.values(stores)) await store.migrate();
    await executor.execute("CREATE TABLE done (step TEXT)");
    const insert = "INSERT INTO done VALUES ('')";
    const seen = recorder();
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen });
    if (pluginStore) bq.use(idempotent(stores[pluginStore]));
    bq.handle(URN, async (data, ctx) => {
      for (const step of steps) {
        if (step !== "mail") {
          await withTransaction(stores[step], (_data, _ctx, tx) => tx.execute(insert))(data, ctx);
        } else if (ctx.attempt === 1) throw new Error("the mail server is busy");
        else await executor.execute(insert);
      }
    });
    try {
      await bq.publish(URN, {});
      void bq.run();
      await seen.waitFor(isDeadLetter ? "deadLettered" : "handled");

      const completedSteps = await executor.query("SELECT 1 FROM done");
      assert.equal(completedSteps.length, isDeadLetter ? 1 : steps.length);
      assert.equal((await bq.size("default.dlq")).ready, isDeadLetter ? 1 : 0);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
    } finally {
      await bq.close();
      database.close();
    }
  });
}

test("a handler that calls withTransaction again after a rollback gets no warning", async () => {
  const database = new DatabaseSync(":memory:");
  const store = sqlStore(sqliteExecutor(database));
  await store.migrate();
  database.exec("CREATE TABLE done (step TEXT)");
  const step = (name: string) =>
    withTransaction(store, async (_data, _ctx, tx) => {
      await tx.execute("INSERT INTO done VALUES (?)", [name]);
      if (name === "express") throw new Error("no courier is free");
    });
  const seen = recorder();
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen }).use(idempotent(store));
  bq.handle(URN, async (data, ctx) => {
    try {
      await step("express")(data, ctx);
    } catch {
      await step("standard")(data, ctx);
    }
  });
  try {
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });

    const rows = database.prepare("SELECT step FROM done").all();
    assert.deepEqual(rows.map((row) => row["step"]), ["standard"]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
  } finally {
    await bq.close();
    database.close();
  }
});

interface Fixture {
  readonly bq: BabelQueue;
  readonly store: SqlStore;
  readonly seen: ReturnType<typeof recorder>;
  /** Returns the steps that have been committed to the table `done`. */
  steps(): unknown[];
}

function testSteps(
  title: string,
  run: (fixture: Fixture) => Promise<void>,
  options: { handlerTimeoutMs?: number } = {},
): void {
  test(title, async () => {
    const database = new DatabaseSync(":memory:");
    database.exec("CREATE TABLE done (step TEXT)");
    const store = sqlStore(sqliteExecutor(database));
    await store.migrate();
    const seen = recorder();
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen, ...options });
    const steps = () => database.prepare("SELECT step FROM done").all().map((row) => row["step"]);
    try {
      await run({ bq, store, seen, steps });
    } finally {
      await bq.close();
      database.close();
    }
  });
}

for (const hasPlugin of [false, true]) {
  for (
    const { second, deadLettered } of [
      { second: "a", deadLettered: 0 },
      { second: "b", deadLettered: 1 },
    ]
  ) {
    const result = deadLettered ? "other data is dead-lettered" : "equal data commits once";
    testSteps(
      `${hasPlugin ? "with" : "without"} the plugin, a step repeated with ${result}`,
      async ({ bq, store, steps }) => {
        const step = withTransaction<{ item: { name: string } }>(
          store,
          ({ item }, _ctx, tx) => tx.execute("INSERT INTO done VALUES (?)", [item.name]),
        );
        if (hasPlugin) bq.use(idempotent(store));
        bq.handle(URN, async (_, ctx) => {
          // Both calls get the same inner object, so only its contents tell them apart.
          const item = { name: "a" };
          await step({ item }, ctx);
          item.name = second;
          await step({ item }, ctx);
        });
        await bq.publish(URN, {});
        assert.equal((await bq.consume({ waitMs: 0 })).deadLettered, deadLettered);
        assert.deepEqual(steps(), ["a"]);
      },
    );
  }
}

testSteps(
  "steps with their own keys share a table with each other and the plugin",
  async ({ bq, store, steps }) => {
    bq.use(idempotent(store)).handle(URN, async (data, ctx) => {
      for (const name of ["a", "b"]) {
        await withTransaction(
          store,
          (_data, _ctx, tx) => tx.execute("INSERT INTO done VALUES (?)", [name]),
          { key: ({ messageId }) => `${name} ${messageId}` },
        )(data, ctx);
      }
    });
    await bq.publish(URN, {});
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
    assert.deepEqual(steps(), ["a", "b"]);
  },
);

testSteps(
  "a transaction that a timeout rolled back is retried, even if its error is swallowed",
  async ({ bq, store, seen, steps }) => {
    const step = withTransaction(store, async (_data, { attempt, signal }, tx) => {
      await tx.execute("INSERT INTO done VALUES ('a')");
      if (attempt === 1) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    }, { deferMs: 10 });
    bq.use(idempotent(new InMemoryStore(), { deferMs: 10 }));
    bq.handle(URN, (data, ctx) => Promise.allSettled([step(data, ctx)]));
    await bq.publish(URN, {});
    void bq.run();
    await seen.waitFor("handled");
    assert.deepEqual(steps(), ["a"]);
  },
  { handlerTimeoutMs: 500 },
);

/** Runs `work` with two stores that have the same table name but different executors. */
async function withTwoExecutors(
  databaseCount: 1 | 2,
  work: (bq: BabelQueue, stores: readonly [SqlStore, SqlStore]) => Promise<void>,
): Promise<void> {
  const databases = Array.from({ length: databaseCount }, () => new DatabaseSync(":memory:"));
  const stores = [
    sqlStore(sqliteExecutor(databases[0]!)),
    sqlStore({ ...sqliteExecutor(databases.at(-1)!) }),
  ] as const;
  for (const store of stores) await store.migrate();
  const bq = new BabelQueue(memory(), { deadLetter: true, retry: { baseMs: 0 }, onEvent() {} });
  try {
    await work(bq, stores);
  } finally {
    await bq.close();
    for (const database of databases) database.close();
  }
}

for (const attempt of [1, 2]) {
  test(`a second transaction through another executor of one table is dead-lettered in attempt ${attempt}`, () =>
    withTwoExecutors(1, async (bq, [first, second]) => {
      const steps: string[] = [];
      bq.handle(URN, async (data, ctx) => {
        await withTransaction(first, () => steps.push("a"))(data, ctx);
        if (ctx.attempt < attempt) throw new Error("busy");
        await withTransaction(second, () => steps.push("b"))(data, ctx);
      });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });

      assert.deepEqual(steps, ["a"]);
      const letters = await Array.fromAsync(bq.peek("default.dlq"));
      assert.equal(letters.length, 1);
      assert.match(new TextDecoder().decode(letters[0]!.body), /Cannot run a second transaction/);
    }));
}

test("a step that is repeated through another executor of one table returns its first result", () =>
  withTwoExecutors(1, async (bq, stores) => {
    let runs = 0;
    const step = (): number => ++runs;
    const results: unknown[] = [];
    bq.handle(URN, async (data, ctx) => {
      for (const store of stores) results.push(await withTransaction(store, step)(data, ctx));
    });
    await bq.publish(URN, {});
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
    assert.deepEqual(results, [1, 1]);
  }));

test("with two databases, a second step that another delivery has committed is only skipped", () =>
  withTwoExecutors(2, async (bq, [first, second]) => {
    const steps: string[] = [];
    bq.handle(URN, async (data, ctx) => {
      await withTransaction(first, () => steps.push("a"))(data, ctx);
      await withTransaction(second, () => steps.push("b"))(data, ctx);
    });
    await second.remember(await bq.publish(URN, {}));
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
    assert.deepEqual(steps, ["a"]);
  }));

test("with two databases, a retry commits an outer step whose nested step is skipped", () =>
  withTwoExecutors(2, async (bq, [first, second]) => {
    const steps: string[] = [];
    bq.handle(
      URN,
      withTransaction(first, async (data, ctx) => {
        await withTransaction(second, () => steps.push("inner"))(data, ctx);
        if (ctx.attempt === 1) throw new Error("busy");
        steps.push("outer");
      }),
    );
    await bq.publish(URN, {});
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
    assert.deepEqual(steps, ["inner", "outer"]);
  }));

testSteps(
  "a timeout after the transaction has committed the plugin's mark causes the warning workAfterMark",
  async ({ bq, store, seen }) => {
    bq.use(idempotent(store)).handle(URN, async (data, ctx) => {
      await withTransaction(store, () => {})(data, ctx);
      await new Promise((resolve) => ctx.signal.addEventListener("abort", resolve));
      ctx.signal.throwIfAborted();
    });
    await bq.publish(URN, {});
    void bq.run();
    await seen.waitFor("warning");
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["workAfterMark"]);
  },
  { handlerTimeoutMs: 500 },
);

test("a step inside a transaction does not wait for the connection that the transaction holds", () =>
  withTwoExecutors(2, async (bq, [first, second]) => {
    const outer = sqlStore(first.executor, { table: "outer_marks" });
    await outer.migrate();
    const steps: string[] = [];
    const innerStep = withTransaction(second, () => steps.push("inner"));
    bq.handle(URN, async (data, ctx) => {
      await withTransaction(first, () => steps.push("first"))(data, ctx);
      if (ctx.attempt === 1) throw new Error("busy");
      await withTransaction(outer, () => innerStep(data, ctx))(data, ctx);
    });
    await bq.publish(URN, {});
    assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
    assert.deepEqual(steps, ["first", "inner"]);
  }));

test("a nested second transaction on one table is dead-lettered when the outer one ends", () =>
  withTwoExecutors(1, async (bq, [first, second]) => {
    const database = new DatabaseSync(":memory:");
    const outer = sqlStore(sqliteExecutor(database));
    await outer.migrate();
    bq.handle(
      URN,
      withTransaction(outer, async (data, ctx) => {
        for (const store of [first, second]) await withTransaction(store, () => {})(data, ctx);
      }),
    );
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 }).finally(() => database.close());

    const [letter] = await Array.fromAsync(bq.peek("default.dlq"));
    assert.match(new TextDecoder().decode(letter!.body), /Cannot run a second transaction/);
  }));

test("stores in two named schemas need no comparison, except on SQLite", () => {
  const database = new DatabaseSync(":memory:");
  const areKnownToDiffer = (dialect: SqlExecutor["dialect"], schema?: string): boolean => {
    const executor = { ...sqliteExecutor(database), dialect };
    const store = sqlStore(executor, schema === undefined ? {} : { schema });
    return isOtherTable(store, sqlStore(executor, { schema: "acme" }));
  };
  try {
    assert.equal(areKnownToDiffer("postgres", "globex"), true);
    assert.equal(areKnownToDiffer("postgres", "ACME"), false);
    assert.equal(areKnownToDiffer("postgres"), false);
    assert.equal(areKnownToDiffer("sqlite", "globex"), false);
  } finally {
    database.close();
  }
});

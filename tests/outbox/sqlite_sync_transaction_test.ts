/**
 * Tests `outbox.publish()` in a synchronous SQLite transaction (`outbox/reservation.ts`).
 *
 * Such a transaction, like `database.transaction(fn)`, finishes before an asynchronous schema or
 * plugin does. So the outbox _reserves_ a row immediately, and fills it in later. Until then the
 * row is _parked_: relays skip it, and it blocks later rows with its key.
 *
 * @module
 * @level quick
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage } from "../../mod.ts";
import { Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { sqliteRunner } from "../../internal/sql/sqlite.ts";
import { type Fixture, URN, withOutbox } from "./fixture.ts";

/** A definition with an asynchronous schema, which rejects a negative `n`. */
const Order = defineMessage<{ n: number }, { n: number }>(URN, {
  "~standard": {
    version: 1,
    vendor: "test",
    validate: (data) =>
      Promise.resolve(
        (data as { n: number }).n < 0
          ? { issues: [{ message: "no order" }] }
          : { value: data as { n: number } },
      ),
  },
});

function inSyncTransaction<T>({ client }: Fixture, end: "COMMIT" | "ROLLBACK", work: () => T): T {
  const database = client as { exec(sql: string): void };
  database.exec("BEGIN");
  const result = work();
  database.exec(end);
  return result;
}

const MESSAGES = [{ kind: "a URN", message: URN }, { kind: "a definition", message: Order }];

for (const { kind, message } of MESSAGES) {
  for (const through of ["database", "runner"]) {
    withOutbox(
      `publishes ${kind} only if the synchronous transaction of a ${through} commits`,
      () => "confirmed",
      async (fixture) => {
        const { bq, store, client, published } = fixture;
        const outbox = new Outbox(bq, store);
        const tx = through === "runner" ? sqliteRunner(client as never) : client;
        await Promise.all(
          [1, 2, 3, 4].map((n) =>
            inSyncTransaction(
              fixture,
              n % 2 === 1 ? "ROLLBACK" : "COMMIT",
              () => outbox.publish(tx, message, { n }, { key: "k" }),
            )
          ),
        );
        await new OutboxRelay(bq, store).drain();

        assert.deepEqual(await published(), [2, 4]);
        assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
        // Only the asynchronous schema delays the write until after the commit, and only the
        // database itself can report that its transaction is over.
        const expectsWarning = message === Order && tx === client;
        const warnings = fixture.eventsOf("warning").map(({ code }) => code);
        assert.deepEqual(warnings, expectsWarning ? ["outboxLateWrite"] : []);
      },
    );
  }
}

withOutbox(
  "has no row to publish if a schema rejects the message after the commit",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client } = fixture;
    const write = () => new Outbox(bq, store).publish(client, Order, { n: -1 });
    await assert.rejects(inSyncTransaction(fixture, "COMMIT", write), { code: "invalid_payload" });
    assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
  },
);

withOutbox(
  "publishes a reserved row once a slow plugin finishes, and the row is parked until then",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client } = fixture;
    const pluginGate = Promise.withResolvers<void>();
    bq.use({ name: "slow", publish: (_, next) => pluginGate.promise.then(() => next()) });
    const written = inSyncTransaction(
      fixture,
      "COMMIT",
      () => new Outbox(bq, store).publish(client, URN, { n: 1 }),
    );
    // An operator would see this error if the process crashed now.
    assert.match((await store.parked())[0]!.lastError, /the process ended after the transaction/);

    pluginGate.resolve();
    await written;
    assert.equal((await new OutboxRelay(bq, store).drain()).published, 1);
  },
);

withOutbox(
  "holds back later rows with the key of a reserved row, but not rows with other keys",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client, published } = fixture;
    const pluginGate = Promise.withResolvers<void>();
    let publishCount = 0;
    bq.use({
      name: "slow",
      publish: (_, next) => {
        publishCount++;
        return publishCount === 1 ? pluginGate.promise.then(() => next()) : next();
      },
    });
    const write = (n: number, key: string) =>
      inSyncTransaction(
        fixture,
        "COMMIT",
        () => new Outbox(bq, store).publish(client, URN, { n }, { key }),
      );
    const relay = new OutboxRelay(bq, store);
    const reserved = 1;
    const sameKey = 2;
    const otherKey = 3;

    const slowWrite = write(reserved, "k");
    await write(sameKey, "k");
    await write(otherKey, "other");
    await relay.drain();
    pluginGate.resolve();
    await slowWrite;
    await relay.drain();

    assert.deepEqual(await published(), [otherKey, reserved, sameKey]);
  },
);

/**
 * A publish inside a synchronous transaction of SQLite, as `database.transaction(fn)` runs it.
 *
 * @module
 * @level quick
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage } from "../../mod.ts";
import { Outbox, OutboxRelay, sqliteRunner } from "../../outbox/mod.ts";
import { type Fixture, URN, withOutbox } from "./fixture.ts";

/** Its schema answers only after a synchronous transaction has ended. */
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

function transaction<T>({ client }: Fixture, end: "COMMIT" | "ROLLBACK", work: () => T): T {
  const database = client as { exec(sql: string): void };
  database.exec("BEGIN");
  const result = work();
  database.exec(end);
  return result;
}

for (const [kind, message] of [["a URN", URN], ["a definition", Order]] as const) {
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
            transaction(
              fixture,
              n % 2 ? "ROLLBACK" : "COMMIT",
              () => outbox.publish(tx, message, { n }, { key: "k" }),
            )
          ),
        );
        await new OutboxRelay(bq, store).drain();
        assert.deepEqual(await published(), [2, 4]);
        assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
        const warned = fixture.eventsOf("warning").map(({ code }) => code);
        assert.deepEqual(warned, message === Order && tx === client ? ["outboxLateWrite"] : []);
      },
    );
  }
}

withOutbox(
  "leaves no row of a message that its schema refuses",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client } = fixture;
    const write = () => new Outbox(bq, store).publish(client, Order, { n: -1 });
    await assert.rejects(transaction(fixture, "COMMIT", write), { code: "invalid_payload" });
    assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
  },
);

withOutbox(
  "shows a committed row whose message never came as parked",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client } = fixture;
    const gate = Promise.withResolvers<void>();
    bq.use({ name: "slow", publish: (_, next) => gate.promise.then(() => next()) });
    const written = transaction(
      fixture,
      "COMMIT",
      () => new Outbox(bq, store).publish(client, URN, { n: 1 }),
    );
    assert.match((await store.parked())[0]!.lastError, /the process ended after the transaction/);
    gate.resolve();
    await written;
    assert.equal((await new OutboxRelay(bq, store).drain()).published, 1);
  },
);

withOutbox(
  "lets no row overtake an earlier one of its key that waits for a plugin",
  () => "confirmed",
  async (fixture) => {
    const { bq, store, client, published } = fixture;
    const gate = Promise.withResolvers<void>();
    let calls = 0;
    bq.use({
      name: "slow",
      publish: (_, next) => calls++ === 0 ? gate.promise.then(() => next()) : next(),
    });
    const write = (n: number, key: string) =>
      transaction(
        fixture,
        "COMMIT",
        () => new Outbox(bq, store).publish(client, URN, { n }, { key }),
      );
    const relay = new OutboxRelay(bq, store);
    const first = write(1, "k");
    await write(2, "k");
    await write(3, "other");
    await relay.drain();
    gate.resolve();
    await first;
    await relay.drain();
    assert.deepEqual(await published(), [3, 1, 2]);
  },
);

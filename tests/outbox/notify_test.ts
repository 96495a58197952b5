/**
 * Tests which writes send a PostgreSQL notification (`outbox/insert.ts`). Of the open transactions
 * that began in the same _period_ of 100 ms, only one does.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import pg from "pg";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, postgresStore } from "@bq/core/outbox";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { URN } from "../fixtures/client.ts";
import { tableName } from "../fixtures/databases.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { DRIVER_OPENERS } from "./drivers.ts";

const ignore = await absentSql("postgres");
const server = brokerOfFile(ignore, () => startSql("postgres"));

interface Fixture {
  /** Connects as a user who may only read and write the table. */
  readonly userUrl: string;
  /** Creates an outbox with a new store, because a store also throttles its own notifications. */
  newOutbox(): Outbox;
  /** Returns the number of notifications since the last call. */
  countNotifications(): Promise<number>;
}

function testNotify(title: string, check: (fixture: Fixture) => Promise<void>): void {
  test(title, async () => {
    const table = tableName();
    const bq = new BabelQueue(memory());
    const owner = new pg.Client(server().url);
    await owner.connect();
    try {
      await postgresStore(owner, { table }).migrate();
      await owner.query(`CREATE USER ${table} PASSWORD 'secret'`);
      await owner.query(`GRANT SELECT, INSERT, UPDATE, DELETE ON ${table} TO ${table}`);
      await owner.query(`LISTEN ${table}`);
      const payloads: (string | undefined)[] = [];
      owner.on("notification", ({ payload }) => payloads.push(payload));
      await check({
        userUrl: Object.assign(new URL(server().url), { username: table, password: "secret" }).href,
        newOutbox: () => new Outbox(bq, postgresStore(undefined, { table })),
        async countNotifications() {
          // Notifications arrive in the order of their commits, so this one comes last.
          await owner.query(`NOTIFY ${table}, 'end'`);
          await eventually(() => assert.equal(payloads.at(-1), "end"));
          return payloads.splice(0).length - 1;
        },
      });
    } finally {
      await Promise.all([owner.end(), bq.close()]);
    }
  }, { ignore });
}

for (const [name, open] of Object.entries(DRIVER_OPENERS.postgres)) {
  testNotify(
    `with ${name}, a lone write notifies in every kind of transaction`,
    async (fixture) => {
      const { accepted, close } = await open(fixture.userUrl);
      try {
        for (const [what, transact] of Object.entries(accepted)) {
          await transact(async (tx) => void await fixture.newOutbox().publish(tx, URN, {}));
          assert.equal(await fixture.countNotifications(), 1, what);
        }
      } finally {
        await close();
      }
    },
  );
}

const WRITES: Record<string, (outbox: Outbox, client: pg.Client) => Promise<unknown>> = {
  "publish()": (outbox, client) => outbox.publish(client, URN, {}),
  async "statement()"(outbox, client) {
    const { sql, params } = await outbox.statement(URN, {});
    await client.query(sql, [...params]);
  },
};

/** Begins a new transaction, and returns the number of its period. */
async function begin(client: pg.Client): Promise<string> {
  await client.query("ROLLBACK; BEGIN");
  const { rows } = await client.query(
    "SELECT floor(date_part('epoch', now()) * 10)::text AS period",
  );
  return rows[0].period;
}

for (const [what, write] of Object.entries(WRITES)) {
  for (
    const { periods, areSame, expected } of [
      { periods: "the same period", areSame: true, expected: 1 },
      { periods: "different periods", areSame: false, expected: 2 },
    ]
  ) {
    testNotify(
      `with ${what}, ${expected} of two open transactions of ${periods} notify`,
      async (fixture) => {
        const [first, second] = [new pg.Client(fixture.userUrl), new pg.Client(fixture.userUrl)];
        try {
          await Promise.all([first.connect(), second.connect()]);
          let firstPeriod = await begin(first);
          while ((await begin(second) === firstPeriod) !== areSame) {
            if (areSame) firstPeriod = await begin(first);
          }
          for (const client of [first, second]) await write(fixture.newOutbox(), client);
          for (const client of [first, second]) await client.query("COMMIT");
          assert.equal(await fixture.countNotifications(), expected);
        } finally {
          await Promise.all([first.end(), second.end()]);
        }
      },
    );
  }
}

/**
 * Tests the outbox through a failover to a real PostgreSQL standby that is behind. The standby
 * never receives the last rows, so after its promotion it gives their ids to new rows.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { absentSql, startPostgresStandby, startProxy, startSql } from "../fixtures/brokers/mod.ts";
import { autocommit, CLIENT_OPENERS } from "../fixtures/databases.ts";
import { withCleanup } from "../fixtures/cleanup.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, URN } from "./fixture.ts";

const ignore = await absentSql("postgres", { own: true });

/** A promoted standby skips up to 32 ids, so it must lack more rows than that to repeat one. */
const ROWS = 80;
const serialsFrom = (first: number) => Array.from({ length: ROWS }, (_, index) => first + index);

for (const keepPublishedMs of [0, 3_600_000]) {
  test(
    `nothing is lost when a lagging standby takes over, with keepPublishedMs: ${keepPublishedMs}`,
    withCleanup(async (cleanup) => {
      const primary = cleanup.adopt(await startSql("postgres", { own: true }), (it) => it.stop());
      const openProxy = async () =>
        cleanup.adopt(await startProxy(primary.port), (it) => it.close());
      const open = (url: string) => cleanup.adopt(CLIENT_OPENERS.pg(url), (it) => it.close());
      const primaryDb = open(primary.url).executor;
      await postgresStore(primaryDb).migrate();
      const replication = await openProxy();
      const standby = cleanup.adopt(
        await startPostgresStandby(replication.port),
        (it) => it.stop(),
      );
      const standbyDb = open(standby.url).executor;
      // The relay's one address, which leads to whichever server is the primary.
      const address = await openProxy();
      const relayPool = open(primary.url.replace(`:${primary.port}`, `:${address.port}`)).client;

      // The primary becomes unreachable between the broker's confirmation and the relay's mark.
      let hasFailed = false;
      const bq = cleanup.use(
        new BabelQueue(memory(), {
          onEvent({ type }) {
            if (type !== "outboxPublished" || hasFailed) return;
            hasFailed = true;
            address.refuse();
          },
        }),
      );
      const outbox = new Outbox(bq, postgresStore());
      replication.refuse();
      for (const serial of serialsFrom(0)) {
        await outbox.publish(autocommit(primaryDb), URN, { serial });
      }

      async function failOver(): Promise<void> {
        await eventually(() => hasFailed);
        await primary.kill();
        await standbyDb.query("SELECT pg_promote()");
        for (const serial of serialsFrom(ROWS)) {
          await outbox.publish(autocommit(standbyDb), URN, { serial });
        }
        const [oldest] = await standbyDb.query("SELECT min(id) AS id FROM babelqueue_outbox");
        assert.ok(
          Number(oldest!["id"]) <= ROWS,
          `no id is repeated: the lowest is ${oldest!["id"]}`,
        );
        address.lead(standby.port);
        address.resume();
      }

      const relay = new OutboxRelay(bq, postgresStore(relayPool, { keepPublishedMs }), FAST_RELAY);
      const failover = failOver();
      await runRelayUntil(relay, async () => {
        await failover;
        await eventually(async () => (await postgresStore(standbyDb).backlog()).pending === 0);
      });

      const arrived: number[] = [];
      await bq.handle(URN, ({ serial }) => void arrived.push(Number(serial))).consume({
        waitMs: 0,
      });
      assert.deepEqual(arrived.sort((a, b) => a - b), [...serialsFrom(0), ...serialsFrom(ROWS)]);
    }),
    { ignore },
  );
}

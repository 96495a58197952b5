/**
 * Tests that the relay isolates an oversized row on real brokers (`outbox/batch.ts`).
 *
 * Each broker is limited to 1 MiB per message, and a larger message can also fail the others in
 * flight. The relay must _park_ (stop trying) only the oversized row.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "../../mod.ts";
import { Outbox, OutboxRelay, sqliteStore } from "../../outbox/mod.ts";
import { rabbitmq } from "../../transports/rabbitmq/mod.ts";
import { redis } from "../../transports/redis/mod.ts";
import { absentRabbitmq, absentRedis, startRabbitmq, startRedis } from "../fixtures/brokers/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { openSqlite } from "../fixtures/databases.ts";
import { FAST_RELAY, runRelayUntil, URN } from "./fixture.ts";

const BROKERS = [
  {
    name: "RabbitMQ, which closes the channel",
    ignore: await absentRabbitmq({ own: true }),
    start: () => startRabbitmq({ conf: ["max_message_size = 1048576"] }),
    transport: rabbitmq,
  },
  {
    name: "Redis, which closes the connection",
    ignore: await absentRedis({ own: true }),
    start: () => startRedis({ conf: [["proto-max-bulk-len", "1mb"]] }),
    transport: redis,
  },
];

for (const { name, ignore, start, transport } of BROKERS) {
  test(`OutboxRelay parks only the oversized row on ${name}`, async () => {
    const server = await start();
    const { client, close } = await openSqlite(":memory:");
    const bq = new BabelQueue(transport(server.url), { queue: "orders", onEvent: () => {} });
    try {
      const store = sqliteStore(client);
      await store.migrate();
      for (let n = 1; n <= 20; n++) {
        await new Outbox(bq, store).publish(client, URN, {
          n,
          text: n === 5 ? "x".repeat(2e6) : "",
        });
      }
      await runRelayUntil(
        new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 }),
        async () => assert.equal((await store.backlog()).pending, 0),
      );
      assert.deepEqual((await store.parked()).map(({ id }) => id), ["5"]);

      // The other 19 rows arrive, although a resend may have duplicated some.
      const handledNumbers = new Set();
      bq.handle(URN, ({ n }) => void handledNumbers.add(n));
      await eventually(async () => {
        await bq.consume({ waitMs: 0 });
        assert.equal(handledNumbers.size, 19);
      });
    } finally {
      await bq.close();
      await close();
      await server.stop();
    }
  }, { ignore });
}

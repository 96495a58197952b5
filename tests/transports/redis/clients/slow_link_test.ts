/**
 * Tests that the watchdog does not mistake a slow transfer for a silent server
 * (`transports/redis/clients/reply_watchdog.ts`).
 *
 * The message takes 15 s in each direction, which is longer than the reply timeout of 10 s.
 *
 * @module
 * @level long
 * @portable long
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { recorder } from "@bq/core/testing";
import { redis } from "@bq/redis";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { bunRedis, IS_BUN } from "../../../fixtures/bun_clients.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const BYTES_PER_MS = 100;

/**
 * Forwards data at `BYTES_PER_MS`. It reads immediately, like a router with a large buffer, so the
 * sender cannot see the delay.
 */
function forwardSlowly(from: Socket, to: Socket): void {
  let sent = Promise.resolve();
  from.on("error", () => {}).on("close", () => to.destroy()).on("data", (bytes: Uint8Array) => {
    sent = sent.then(async () => {
      await systemClock.sleep(bytes.length / BYTES_PER_MS);
      to.write(bytes);
    });
  });
}

for (const name of IS_BUN ? ["ioredis", "Bun.redis"] : ["ioredis"]) {
  test(
    `${name}: a large message on a slow link is published, handled and settled without a reconnect`,
    async () => {
      const link = createServer((client) => {
        const server = connect(broker().port, "127.0.0.1");
        forwardSlowly(client, server);
        forwardSlowly(server, client);
      });
      await once(link.listen(0, "127.0.0.1"), "listening");
      const seen = recorder();
      const url = `redis://127.0.0.1:${(link.address() as AddressInfo).port}`;
      const bq = new BabelQueue(redis(name === "ioredis" ? url : bunRedis(url)), {
        queue: freshQueue(),
        onEvent: seen,
      });
      try {
        await bq.publish(SAMPLE_URN, { text: "x".repeat(15_000 * BYTES_PER_MS) }, {
          timeoutMs: 120_000,
        });
        void bq.handle(SAMPLE_URN, () => {}).run();
        await eventually(() => seen.of("handled").length > 0, { timeoutMs: 120_000 });
        const { ready, inFlight } = await bq.size();
        assert.deepEqual(
          { ready, inFlight, disconnected: seen.of("disconnected") },
          { ready: 0, inFlight: 0, disconnected: [] },
        );
      } finally {
        await bq.close();
        link.close();
      }
    },
    { ignore, timeoutMs: 300_000, sanitize: false },
  );
}

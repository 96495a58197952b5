/**
 * Tests that `diagnose()` reports the settings with which Redis loses confirmed messages
 * (`transports/redis/admin/diagnose.ts`, `connecting/server_checks.ts`).
 *
 * The tests on a real server also cause the loss. A _fault_ is a warning or error from
 * `diagnose()`, and `waitForLoss(transport, queue, 1)` waits until the queue is empty.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { diagnose } from "@bq/core/operations";
import { redis, redisCompanion } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { checkServer } from "../../../../transports/redis/connecting/server_checks.ts";
import { publishConfirmed, waitForFault, waitForLoss, withTransports } from "../../findings.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

async function sendCommand(...command: [string, ...string[]]): Promise<void> {
  const server = await RespClient.connect(broker().port);
  await server.call(...command).finally(() => server.close());
}

test(
  "diagnose() reports a TTL on a queue's key, and the queue is lost when it expires",
  withTransports(async (open) => {
    const transport = await open(redis(broker().url));
    await publishConfirmed(transport, "ttl.dlq", 2);
    await sendCommand("EXPIRE", "ttl.dlq", "3600");
    await waitForFault(transport, "ttl", /^error expiry: the key 'ttl\.dlq' expires in/m);
    await sendCommand("PEXPIRE", "ttl.dlq", "1");
    await waitForLoss(transport, "ttl.dlq", 1);
  }),
  { ignore },
);

test(
  "an allkeys policy evicts queues, and diagnose() reports it for the transport and the companion",
  withTransports(async (open) => {
    const transport = await open(redis(broker().url));
    const bq = new BabelQueue(memory(), { companion: redisCompanion(broker().url), onEvent() {} });
    try {
      await publishConfirmed(transport, "evicted", 2);
      await sendCommand("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
      // A limit of one byte forces the eviction, and 0 removes the limit again.
      await sendCommand("CONFIG", "SET", "maxmemory", "1");
      await sendCommand("CONFIG", "SET", "maxmemory", "0");
      await waitForLoss(transport, "evicted", 1);
      await waitForFault(transport, "evicted", /^error eviction: /m);
      const findings = (await diagnose(bq)).filter(({ check }) => check.startsWith("companion"));
      assert.deepEqual(findings.map(({ check, level }) => ({ check, level })), [
        { check: "companionEviction", level: "error" },
        { check: "companionPersistence", level: "warning" },
      ]);
    } finally {
      await bq.close();
      await sendCommand("CONFIG", "SET", "maxmemory-policy", "noeviction");
    }
  }),
  { ignore },
);

test(
  "without an append-only file, diagnose() warns and a crash loses the queue",
  withTransports(async (open) => {
    const beforeCrash = await open(redis(broker().url));
    await publishConfirmed(beforeCrash, "crashed", 2);
    await waitForFault(beforeCrash, "crashed", /^warning persistence: /m);
    await beforeCrash.close();
    await broker().kill();
    await broker().restart();
    await waitForLoss(await open(redis(broker().url)), "crashed", 1);
  }),
  { ignore },
);

test("checkServer() reports an error if the server's last write to disk failed", async () => {
  for (const status of ["aof_last_write_status", "rdb_last_bgsave_status"]) {
    const info = `maxmemory_policy:noeviction\r\naof_enabled:1\r\n${status}:err\r\n`;
    const findings = await checkServer(() => Promise.resolve([info]), "queues");
    const level = findings.find(({ check }) => check === "persistence")?.level;
    assert.equal(level, "error", `with ${status}:err, the level is ${level}`);
  }
});

test("checkServer() reports missing or unknown INFO values as unchecked, and safe values as ok", async () => {
  for (const info of ["", "maxmemory_policy:unheard-of\r\nloading:0\r\n"]) {
    const findings = await checkServer(() => Promise.resolve([info]), "queues");
    // There is one finding for eviction, and one for persistence.
    assert.deepEqual(
      findings.map(({ level, unchecked }) => ({ level, unchecked })),
      [{ level: "warning", unchecked: true }, { level: "warning", unchecked: true }],
      `INFO ${JSON.stringify(info)} gave ${JSON.stringify(findings)}`,
    );
  }

  // Without a maxmemory, a volatile policy evicts nothing.
  const safe = "maxmemory:0\r\nmaxmemory_policy:volatile-lru\r\naof_enabled:1\r\n";
  const findings = await checkServer(() => Promise.resolve([safe]), "queues");
  assert.deepEqual(findings.map(({ level }) => level), ["ok", "ok"]);
});

test("checkServer() warns about a volatile policy on a server with a maxmemory", async () => {
  const info = "maxmemory:1000000\r\nmaxmemory_policy:volatile-lru\r\naof_enabled:1\r\n";
  const [eviction] = await checkServer(() => Promise.resolve([info]), "queues");
  assert.equal(eviction!.check, "eviction");
  assert.equal(eviction!.level, "warning");
  assert.match(eviction!.message, /'volatile-lru'.* rate limits and the ids of handled messages/);
});

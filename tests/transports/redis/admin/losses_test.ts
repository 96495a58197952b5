/**
 * Each setting with which Redis loses confirmed messages: the loss, and the finding of `diagnose`.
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

async function run(...command: [string, ...string[]]): Promise<void> {
  const server = await RespClient.connect(broker().port);
  await server.call(...command).finally(() => server.close());
}

test(
  "a time to live deletes a queue",
  withTransports(async (open) => {
    const transport = await open(redis(broker().url));
    await publishConfirmed(transport, "ttl.dlq", 2);
    await run("EXPIRE", "ttl.dlq", "3600");
    await waitForFault(transport, "ttl", /^error expiry: the key 'ttl\.dlq' expires in/m);
    await run("PEXPIRE", "ttl.dlq", "1");
    await waitForLoss(transport, "ttl.dlq", 1);
  }),
  { ignore },
);

test(
  "an allkeys policy evicts queues, and is found in a companion too",
  withTransports(async (open) => {
    const transport = await open(redis(broker().url));
    const bq = new BabelQueue(memory(), { companion: redisCompanion(broker().url), onEvent() {} });
    try {
      await publishConfirmed(transport, "evicted", 2);
      await run("CONFIG", "SET", "maxmemory-policy", "allkeys-lru");
      await run("CONFIG", "SET", "maxmemory", "1");
      await run("CONFIG", "SET", "maxmemory", "0");
      await waitForLoss(transport, "evicted", 1);
      await waitForFault(transport, "evicted", /^error eviction: /m);
      const findings = (await diagnose(bq)).filter(({ check }) => check.startsWith("companion"));
      assert.deepEqual(findings.map(({ check, level }) => [check, level]), [
        ["companionEviction", "error"],
        ["companionPersistence", "warning"],
      ]);
    } finally {
      await bq.close();
      await run("CONFIG", "SET", "maxmemory-policy", "noeviction");
    }
  }),
  { ignore },
);

test(
  "without an append-only file a crash loses a queue",
  withTransports(async (open) => {
    const before = await open(redis(broker().url));
    await publishConfirmed(before, "crashed", 2);
    await waitForFault(before, "crashed", /^warning persistence: /m);
    await before.close();
    await broker().kill();
    await broker().restart();
    await waitForLoss(await open(redis(broker().url)), "crashed", 1);
  }),
  { ignore },
);

test("a failed write to the disk is a fault", async () => {
  for (const status of ["aof_last_write_status", "rdb_last_bgsave_status"]) {
    const info = `maxmemory_policy:noeviction\r\naof_enabled:1\r\n${status}:err\r\n`;
    const findings = await checkServer(() => Promise.resolve([info]), "queues");
    assert.equal(findings.find(({ check }) => check === "persistence")?.level, "error");
  }
});

test("a server whose INFO is silent or strange is not checked, and never ok", async () => {
  for (const info of ["", "maxmemory_policy:eviction\r\nloading:0\r\n"]) {
    const findings = await checkServer(() => Promise.resolve([info]), "queues");
    assert.deepEqual(findings.map(({ level, unchecked }) => [level, unchecked]), [
      ["warning", true],
      ["warning", true],
    ]);
  }
  const safe = "maxmemory_policy:volatile-lru\r\naof_enabled:1\r\n";
  const findings = await checkServer(() => Promise.resolve([safe]), "queues");
  assert.deepEqual(findings.map(({ level }) => level), ["ok", "ok"]);
});

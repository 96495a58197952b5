/**
 * Reads the shared rate limit that release 0.19.0 stored in a SQL and a Redis companion. The queue
 * "parcels" allows three starts in over 300 years, and has used two.
 *
 * The data files are frozen: never generate them again.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { sqliteExecutor } from "@bq/core/sql";
import { receiveMessages } from "@bq/core/webhook";
import { redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:parcels:book";
const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true }));

function readData(name: string): string {
  return readFileSync(new URL(name, import.meta.url), "utf8");
}

async function assertOneStartIsLeft(companion: Companion): Promise<void> {
  const rateLimit = { max: 3, perMs: 1e13, shared: true } as const;
  const bq = new BabelQueue(memory(), { queue: "parcels", companion, rateLimit, onEvent() {} });
  bq.handle(URN, () => {});
  try {
    for (const expected of ["done", "retry"]) {
      const body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue: "parcels" }));
      const [result] = await receiveMessages(bq, [{ body }]);
      assert.equal(result!.status, expected);
    }
  } finally {
    await bq.close();
  }
}

test("the starts in a SQL companion of 0.19.0 still count", async () => {
  const sqlite = new DatabaseSync(":memory:");
  try {
    sqlite.exec(readData("./stored_rates.sqlite.sql"));
    await assertOneStartIsLeft(sqlCompanion(sqliteExecutor(sqlite)));
  } finally {
    sqlite.close();
  }
});

test("the starts in a Redis companion of 0.19.0 still count", async () => {
  const hashes: Record<string, { fields: Record<string, string>; expiresAtMs: number }> = JSON
    .parse(readData("./stored_rates.redis.json"));
  const client = new Redis(redis().url);
  try {
    for (const [key, { fields, expiresAtMs }] of Object.entries(hashes)) {
      await client.hset(key, fields);
      await client.pexpireat(key, expiresAtMs);
    }
    await assertOneStartIsLeft(redisCompanion(redis().url));
  } finally {
    await client.quit();
  }
}, { ignore: noRedis });

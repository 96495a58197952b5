/**
 * Reads the idempotency marks that release 0.18.0 stored in SQL and Redis. The id "charged" was
 * handled as `URN` on the queue "cards", and its mark names that consumer. The id "plain" has a
 * mark without a consumer.
 *
 * The data files are frozen: never generate them again.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import { type ClaimingStore, idempotent, redisStore, sqlStore } from "@bq/core/idempotency";
import { sqliteExecutor } from "@bq/core/sql";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:cards:charge";
const noRedis = await absentRedis();
const redis = brokerOfFile(noRedis, () => startRedis());

function readData(name: string): string {
  return readFileSync(new URL(name, import.meta.url), "utf8");
}

async function assertMarksCount(store: ClaimingStore): Promise<void> {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent() {} });
  let runs = 0;
  bq.use(idempotent(store)).handle(URN, () => void runs++);
  async function deadLettersOf(messageId: string, queue: string): Promise<number> {
    await bq.publish(URN, {}, { messageId, queue });
    return (await bq.consume({ queue, waitMs: 0 })).deadLettered;
  }
  try {
    assert.equal(await deadLettersOf("charged", "cards"), 0);
    assert.equal(await deadLettersOf("charged", "shipping"), 1);
    assert.equal(await deadLettersOf("plain", "shipping"), 0);
    assert.equal(runs, 0);
    assert.equal(await store.seen("charged"), true);
  } finally {
    await bq.close();
  }
}

test("SQL marks of 0.18.0 skip their consumer's duplicates, and dead-letter another's", async () => {
  const sqlite = new DatabaseSync(":memory:");
  try {
    sqlite.exec(readData("./stored_marks.sqlite.sql"));
    await assertMarksCount(sqlStore(sqliteExecutor(sqlite)));
  } finally {
    sqlite.close();
  }
});

test(
  "Redis marks of 0.18.0 skip their consumer's duplicates, and dead-letter another's",
  async () => {
    const client = new Redis(redis().url, { keyPrefix: `${tableName()}:` });
    try {
      await client.mset(JSON.parse(readData("./stored_marks.redis.json")));
      await assertMarksCount(redisStore(client));
    } finally {
      await client.quit();
    }
  },
  { ignore: noRedis },
);

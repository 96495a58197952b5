/**
 * Reads what release 0.13.0 stored and 0.12.0 did not: RabbitMQ's header `bq-routed-to` in a retry,
 * a dead letter, a companion's timer, and the exports of a message and a timer.
 *
 * Each message was published for "orders", and an exchange routed it to a queue of its own, which
 * its field `n` names. When it fails again, its dead letter must name that queue.
 *
 * The three data files are frozen: never generate them again. Their timers are due in 2200.
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { planImport } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { sqliteExecutor } from "@bq/core/sql";
import { systemClock } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import amqplib from "amqplib";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { absentRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const QUEUES = ["retry", "letter", "timer", "exported", "exported-timer"];
const TIMERS_DUE_MS = Date.UTC(2200, 0, 1);
const HOUR_MS = 3_600_000;
const ignore = await absentRabbitmq({ own: true });

function readStored(extension: string) {
  return readFileSync(new URL(`./stored.${extension}`, import.meta.url), "utf8");
}

function clientAt(startMs: number, url: string, sqlite: DatabaseSync) {
  const aheadMs = startMs - Date.now();
  return new BabelQueue(rabbitmq(url), {
    companion: sqlCompanion(sqliteExecutor(sqlite)),
    clock: { ...systemClock, now: () => Date.now() + aheadMs },
    deadLetter: true,
    maxAttempts: 2,
    retry: { baseMs: 0 },
    onEvent() {},
  });
}

test("messages stored by 0.13.0 keep the queue to which they were routed", async () => {
  const broker = await startRabbitmq({ own: true });
  const connection = await amqplib.connect(broker.url);
  const sqlite = new DatabaseSync(":memory:");
  sqlite.exec(readStored("sqlite.sql"));
  const operator = clientAt(TIMERS_DUE_MS - HOUR_MS, broker.url, sqlite);
  const worker = clientAt(TIMERS_DUE_MS + HOUR_MS, broker.url, sqlite);
  try {
    const channel = await connection.createConfirmChannel();
    for (const queue of QUEUES) {
      await channel.assertQueue(queue);
      await channel.assertQueue(`${queue}.dlq`);
    }
    for (const { queue, body, properties } of JSON.parse(readStored("json")).rabbitmq) {
      channel.sendToQueue(queue, Buffer.from(body), properties);
    }
    await channel.waitForConfirms();

    const plan = await planImport(operator, () => readStored("export.ndjson").trim().split("\n"));
    await plan.apply();
    await redrive(operator, "letter.dlq");
    await operator.close();

    const runs = new Map<unknown, object[]>(QUEUES.map((queue) => [queue, []]));
    worker.handle(URN, ({ n }, { attempt, headers }) => {
      runs.get(n)!.push({ attempt, tenant: headers.tenant, seesHeader: "bq-routed-to" in headers });
      throw new Error("gone");
    });
    for (const queue of QUEUES) void worker.run({ queue });

    for (const queue of QUEUES) {
      const letter = await eventually(() => channel.get(`${queue}.dlq`, { noAck: true }));
      assert.ok(letter);
      assert.equal(JSON.parse(`${letter.content}`).dead_letter.original_queue, queue);
      // A redrive resets the count. The other messages were stored after their first attempt.
      const attempts = queue === "letter" ? [1, 2] : [2];
      assert.deepEqual({ queue, runs: runs.get(queue) }, {
        queue,
        runs: attempts.map((attempt) => ({ attempt, tenant: "a", seesHeader: false })),
      });
    }
  } finally {
    await operator.close();
    await worker.close();
    await connection.close();
    await broker.stop();
  }
}, { sanitize: false, ignore, timeoutMs: 300_000 });

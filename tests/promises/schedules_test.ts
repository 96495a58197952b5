/**
 * The promises for a schedule that three processes declare: each stored tick runs, and only a kill repeats one.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { redis, redisCompanion } from "@bq/redis";
import type { Link } from "../../features/companion/link.ts";
import { readRecord, tickId } from "../../features/companion/schedules/record.ts";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { childEnvironment } from "../fixtures/brokers/shell.ts";
import { eventually, platformPath, test } from "../fixtures/harness.ts";
import { freshQueue } from "../fixtures/queue_fixture.ts";
import { PERMISSIONS } from "./workers.ts";

const PROGRAM = fileURLToPath(new URL("programs/scheduler.ts", import.meta.url));
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis());
const store = brokerOfFile(ignore, () => startRedis({ own: true, persistent: true }));

test("the promises hold: a schedule, with three kills and a kill of the store", async () => {
  const [queue, ids, children] = [freshQueue(), [] as string[], [] as ChildProcess[]];
  const until = (check: () => boolean) => eventually(check, { timeoutMs: 90_000 });
  const moreTicks = (from = ids.length) => until(() => ids.length >= from + 10);
  const start = async () => {
    const args = ["run", ...PERMISSIONS, PROGRAM, broker().url, store().url, queue];
    const child = spawn(platformPath("deno")!, args, {
      env: childEnvironment(),
      stdio: ["ignore", "pipe", "inherit"],
    });
    children.push(child);
    let hasDeclared = false;
    createInterface({ input: child.stdout })
      .on("line", (line) => line === "declared" ? hasDeclared = true : ids.push(line));
    await until(() => hasDeclared);
  };
  const bq = new BabelQueue(redis(broker().url), {
    queue,
    companion: redisCompanion(store().url),
  });
  try {
    await Promise.all([start(), start(), start()]);
    await moreTicks();
    assert.deepEqual(ids, [...new Set(ids)]);
    for (let kill = 0; kill < 3; kill++) {
      children.shift()!.kill("SIGKILL");
      await start();
      await moreTicks();
    }
    await store().restart();
    await moreTicks();
    await bq.unschedule("ledger");
    // The record numbers its ticks. The last one races with the end of the schedule.
    const { shared, names } = await bq.internals.companion as Link;
    const { serial, nextAtMs } = (await readRecord(shared, names, "ledger"))!.record;
    const ran = () => new Set(ids.filter((id) => id !== tickId("ledger", nextAtMs!))).size;
    await until(() => ran() >= serial - 1);
    assert.equal(ran(), serial - 1);
  } finally {
    for (const child of children) child.kill("SIGKILL");
    await bq.close();
  }
}, { ignore, timeoutMs: 420_000, sanitize: false });

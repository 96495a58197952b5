/**
 * Tests `schedule()` (`features/companion/schedules/`) while processes and the store are killed.
 *
 * Three processes, or _instances_, declare the same schedule and handle its _ticks_: the messages
 * that it publishes. Every stored tick must run, and only a kill may repeat one. With `overlap:
 * "skip"`, every tick must run or be skipped, no two may run concurrently, and a tick that a kill
 * interrupts must run again.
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
import { readRecord, tickId } from "../../features/companion/ticks/record.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { childEnvironment } from "../fixtures/brokers/shell.ts";
import { eventually, platformPath, test } from "../fixtures/harness.ts";
import { freshQueue } from "../fixtures/queue_fixture.ts";
import { companionAt } from "./companion_at.ts";
import { PERMISSIONS } from "./workers.ts";

const SCHEDULER_PROGRAM = fileURLToPath(new URL("programs/scheduler.ts", import.meta.url));
const OVERLAP_PROGRAM = fileURLToPath(new URL("programs/overlap.ts", import.meta.url));
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis());
const store = brokerOfFile(ignore, () => startRedis({ own: true, persistent: true }));
const ignoreSql = ignore || await absentSql("postgres", { own: true });
const database = brokerOfFile(ignoreSql, () => startSql("postgres", { own: true }));
const until = (check: () => boolean) => eventually(check, { timeoutMs: 90_000 });

/** Waits until `ids` has grown by `count` entries. */
async function waitForMore(ids: readonly string[], count: number): Promise<void> {
  const goal = ids.length + count;
  await until(() => ids.length >= goal);
}

test(
  "the promises hold: every tick of a schedule runs, although three instances and the store are killed",
  async () => {
    const queue = freshQueue();
    const handledIds: string[] = [];
    const children: ChildProcess[] = [];
    const waitForMoreTicks = () => waitForMore(handledIds, 10);
    const start = async () => {
      const args = ["run", ...PERMISSIONS, SCHEDULER_PROGRAM, broker().url, store().url, queue];
      const child = spawn(platformPath("deno")!, args, {
        env: childEnvironment(),
        stdio: ["ignore", "pipe", "inherit"],
      });
      children.push(child);
      let hasDeclared = false;
      createInterface({ input: child.stdout }).on("line", (line) => {
        if (line === "declared") hasDeclared = true;
        else handledIds.push(line);
      });
      await until(() => hasDeclared);
    };
    const bq = new BabelQueue(redis(broker().url), {
      queue,
      companion: redisCompanion(store().url),
    });
    try {
      await Promise.all([start(), start(), start()]);
      await waitForMoreTicks();
      // Before the first kill, no tick runs twice.
      assert.deepEqual(handledIds, [...new Set(handledIds)]);

      // Each instance is killed and replaced, and then the store restarts.
      for (let kill = 0; kill < 3; kill++) {
        children.shift()!.kill("SIGKILL");
        await start();
        await waitForMoreTicks();
      }
      await store().restart();
      await waitForMoreTicks();

      // The record's `serial` numbers the ticks. The last tick races with `unschedule()`, so it is
      // not counted.
      await bq.unschedule("ledger");
      const { shared, names } = await bq.internals.companion as Link;
      const { serial, nextAtMs } = (await readRecord(shared, names, "ledger"))!.record;
      const countHandledTicks = () =>
        new Set(handledIds.filter((id) => id !== tickId("ledger", nextAtMs!))).size;
      await until(() => countHandledTicks() >= serial - 1);
      assert.equal(countHandledTicks(), serial - 1);
    } finally {
      for (const child of children) child.kill("SIGKILL");
      await bq.close();
    }
  },
  { ignore, timeoutMs: 420_000, sanitize: false },
);

/**
 * The instances of `programs/overlap.ts`. The test decides when each handler returns, so that it
 * can detect an overlap without comparing clocks.
 */
class Fleet {
  readonly children: Set<ChildProcess> = new Set();
  /** The id of the tick that each busy instance is running. */
  readonly running: Map<ChildProcess, string> = new Map();
  readonly ended: string[] = [];
  readonly skipped: string[] = [];
  /** The ticks that started while another tick was running. */
  readonly overlapped: string[] = [];
  runsEnd: "at the next skip" | "never" | "immediately" = "at the next skip";

  async start(args: readonly string[]): Promise<void> {
    const child = spawn(platformPath("deno")!, ["run", ...PERMISSIONS, OVERLAP_PROGRAM, ...args], {
      env: childEnvironment(),
      stdio: ["pipe", "pipe", "inherit"],
    });
    this.children.add(child);
    let hasDeclared = false;
    createInterface({ input: child.stdout }).on("line", (line) => {
      const [what, id] = line.split(" ") as [string, string];
      if (what === "declared") hasDeclared = true;
      if (what === "ended" || what === "skipped") this[what].push(id);
      if (what === "started") {
        if (this.running.size > 0) this.overlapped.push(id);
        this.running.set(child, id);
      }
      const isOver = this.runsEnd === "at the next skip" && what === "skipped";
      if (isOver || this.runsEnd === "immediately") this.endRuns();
    });
    await until(() => hasDeclared);
  }

  endRuns(): void {
    for (const child of this.running.keys()) if (!child.killed) child.stdin!.write("\n");
    this.running.clear();
  }

  kill(child: ChildProcess): void {
    child.kill("SIGKILL");
    this.children.delete(child);
    this.running.delete(child);
  }
}

const STORES = [
  { name: "Redis", server: store, isAbsent: ignore },
  { name: "PostgreSQL", server: database, isAbsent: ignoreSql },
];

for (const { name, server, isAbsent } of STORES) {
  test(
    `the promises hold: with overlap "skip", each tick runs alone or is skipped, although three instances and ${name} are killed`,
    async () => {
      const queue = freshQueue();
      const fleet = new Fleet();
      const { ended, skipped, overlapped, running } = fleet;
      const start = () => fleet.start([broker().url, server().url, queue]);
      const { companion, close } = companionAt(server().url);
      const bq = new BabelQueue(redis(broker().url), { queue, companion });
      try {
        await Promise.all([start(), start(), start()]);
        await waitForMore(ended, 5);
        // Before the first kill, no tick runs twice.
        assert.deepEqual(ended, [...new Set(ended)]);

        // One tick keeps running while the other two instances and the store are killed.
        fleet.runsEnd = "never";
        await until(() => running.size > 0);
        const [busyInstance, interruptedId] = [...running][0]!;
        for (const child of [...fleet.children].filter((child) => child !== busyInstance)) {
          fleet.kill(child);
          await start();
          await waitForMore(skipped, 5);
        }
        await server().restart();
        await waitForMore(skipped, 5);
        assert.deepEqual(overlapped, []);

        // The instance that is running the tick is killed, so the tick must run again.
        fleet.kill(busyInstance);
        fleet.runsEnd = "at the next skip";
        await start();
        await waitForMore(ended, 5);

        // Every tick must have run or been skipped, except the last, which races with
        // `unschedule()`. The record's `serial` numbers the ticks.
        fleet.runsEnd = "immediately";
        fleet.endRuns();
        await bq.unschedule(queue);
        const { shared, names } = await bq.internals.companion as Link;
        const { serial, nextAtMs } = (await readRecord(shared, names, queue))!.record;
        const lastTickId = tickId(queue, nextAtMs!);
        const settled = () =>
          new Set([...ended, ...skipped].filter((id) => id !== lastTickId)).size;
        await until(() => settled() >= serial - 1);
        assert.deepEqual(
          { settled: settled(), overlapped, ranAgain: ended.includes(interruptedId) },
          { settled: serial - 1, overlapped: [], ranAgain: true },
        );
      } finally {
        for (const child of fleet.children) fleet.kill(child);
        await bq.close();
        await close?.();
      }
    },
    { ignore: isAbsent, timeoutMs: 420_000, sanitize: false },
  );
}

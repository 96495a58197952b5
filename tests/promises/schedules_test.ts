/**
 * The promises for a schedule that three processes declare: each stored tick runs, and only a kill repeats one.
 * With `overlap: "skip"`, each runs or is skipped, no two run together, and one that a kill interrupts runs again.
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

const PROGRAM = fileURLToPath(new URL("programs/scheduler.ts", import.meta.url));
const OVERLAP = fileURLToPath(new URL("programs/overlap.ts", import.meta.url));
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis());
const store = brokerOfFile(ignore, () => startRedis({ own: true, persistent: true }));
const noSql = ignore || await absentSql("postgres", { own: true });
const database = brokerOfFile(noSql, () => startSql("postgres", { own: true }));
const until = (check: () => boolean) => eventually(check, { timeoutMs: 90_000 });

test("the promises hold: a schedule, with three kills and a kill of the store", async () => {
  const [queue, ids, children] = [freshQueue(), [] as string[], [] as ChildProcess[]];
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

/** Instances whose runs the test ends, so that it sees an overlap without comparing clocks. */
class Fleet {
  readonly children: Set<ChildProcess> = new Set();
  readonly running: Map<ChildProcess, string> = new Map();
  readonly ended: string[] = [];
  readonly skipped: string[] = [];
  readonly overlapped: string[] = [];
  runsEnd: "at the next skip" | "never" | "at once" = "at the next skip";

  async start(args: readonly string[]): Promise<void> {
    const child = spawn(platformPath("deno")!, ["run", ...PERMISSIONS, OVERLAP, ...args], {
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
      if (isOver || this.runsEnd === "at once") this.endRuns();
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

for (
  const [name, server, isAbsent] of [["Redis", store, ignore], [
    "PostgreSQL",
    database,
    noSql,
  ]] as const
) {
  test(
    `the promises hold: ticks that do not overlap, with three kills and a kill of ${name}`,
    async () => {
      const [queue, fleet] = [freshQueue(), new Fleet()];
      const { ended, skipped, overlapped, running } = fleet;
      const start = () => fleet.start([broker().url, server().url, queue]);
      const more = (ids: string[], from = ids.length) => until(() => ids.length >= from + 5);
      const { companion, close } = companionAt(server().url);
      const bq = new BabelQueue(redis(broker().url), { queue, companion });
      try {
        await Promise.all([start(), start(), start()]);
        await more(ended);
        assert.deepEqual(ended, [...new Set(ended)]);

        // One run outlives the other instances and the store, and then dies with its lease.
        fleet.runsEnd = "never";
        await until(() => running.size > 0);
        const [holder, interrupted] = [...running][0]!;
        for (const child of [...fleet.children].filter((one) => one !== holder)) {
          fleet.kill(child);
          await start();
          await more(skipped);
        }
        await server().restart();
        await more(skipped);
        assert.deepEqual(overlapped, []);
        fleet.kill(holder);
        fleet.runsEnd = "at the next skip";
        await start();
        await more(ended);

        fleet.runsEnd = "at once";
        fleet.endRuns();
        await bq.unschedule(queue);
        const { shared, names } = await bq.internals.companion as Link;
        const { serial, nextAtMs } = (await readRecord(shared, names, queue))!.record;
        const last = tickId(queue, nextAtMs!);
        const settled = () => new Set([...ended, ...skipped].filter((id) => id !== last)).size;
        await until(() => settled() >= serial - 1);
        assert.deepEqual(
          { settled: settled(), overlapped, ranAgain: ended.includes(interrupted) },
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

/**
 * Tests `examples/cron/croner.ts` with three instances that declare the same schedule on one Redis.
 * A _tick_ is one occurrence of the schedule, for which the example prints "sent the report".
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { absentPlatforms, test } from "../../fixtures/harness.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { outputOfServices } from "../../fixtures/service.ts";

const ignore = await absentRedis() || absentPlatforms("bun", "node");
const broker = brokerOfFile(ignore, () => startRedis());
const cwd = fileURLToPath(new URL("../../../examples/cron/", import.meta.url));
const DENO_ARGS = ["run", "--allow-net=127.0.0.1", "--allow-read", "--ignore-env"];

test(
  "instances on three platforms run each tick once, and exit when they are stopped",
  async () => {
    const exampleArgs = ["croner.ts", broker().url, freshQueue()];
    const ticksIn = (text: string): string[] => text.match(/sent the report \S+\n/g) ?? [];
    // Run until three more ticks have passed after all three instances declared the schedule.
    let ticksAtStart: number | undefined;
    const hasEnoughTicks = (text: string): boolean => {
      if (text.match(/declared/g)?.length !== 3) return false;
      ticksAtStart ??= ticksIn(text).length;
      return ticksIn(text).length >= ticksAtStart + 3;
    };
    const printed = await outputOfServices(
      (["deno", "bun", "node"] as const).map((platform) => ({
        platform,
        cwd,
        args: platform === "deno" ? [...DENO_ARGS, ...exampleArgs] : exampleArgs,
      })),
      hasEnoughTicks,
      140_000,
    );
    const ticks = ticksIn(printed);
    const distinctTicks = [...new Set(ticks)];
    assert.deepEqual(ticks, distinctTicks);
  },
  { ignore },
);

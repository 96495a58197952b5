/**
 * The example of a schedule on several instances.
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

const ignore = await absentRedis() || absentPlatforms("bun", "node24");
const broker = brokerOfFile(ignore, () => startRedis());
const cwd = fileURLToPath(new URL("../../../examples/cron/", import.meta.url));
const DENO = ["run", "--allow-net=127.0.0.1", "--allow-read", "--ignore-env"];

test(
  "instances on three platforms run each tick once, and exit when they are stopped",
  async () => {
    const place = ["croner.ts", broker().url, freshQueue()];
    const ticksIn = (text: string): string[] => text.match(/sent the report \S+\n/g) ?? [];
    let before: number | undefined;
    const printed = await outputOfServices(
      (["deno", "bun", "node24"] as const).map((platform) => ({
        platform,
        cwd,
        args: platform === "deno" ? [...DENO, ...place] : place,
      })),
      (text) =>
        text.match(/declared/g)?.length === 3 &&
        ticksIn(text).length >= (before ??= ticksIn(text).length) + 3,
      140_000,
    );
    assert.deepEqual(ticksIn(printed), [...new Set(ticksIn(printed))]);
  },
  { ignore },
);

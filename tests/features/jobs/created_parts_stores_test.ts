/**
 * Tests a job whose worker creates 10,000 parts (`features/jobs/splitting.ts`), with each companion
 * store on a real server. A _part_ is a job that another job, its _parent_, waits for.
 *
 * @module
 * @level long
 * @portable long
 * @slow
 */

import { BabelQueue, memory } from "@bq/core";
import { type Companion, memoryCompanion, sqlCompanion } from "@bq/core/companion";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { redisCompanion } from "@bq/redis";
import { redisHttpCompanion } from "@bq/redis/http";
import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";
import { clientOf } from "../../transports/redis/harness.ts";
import { withBridge } from "../../transports/redis/http_bridge.ts";

const BOOK = "urn:babel:books:count";
const PAGE = "urn:babel:books:page";
const FIGURE = "urn:babel:books:figure";
const PAGES = 10_000;
/** Every thousandth page creates two figures as its own parts. */
const PAGES_WITH_FIGURES = 10;
const TEST_OPTIONS = { timeoutMs: 600_000, sanitize: false };

async function sumOfParts(ctx: JobContext): Promise<number> {
  return (await ctx.parts<number>()).reduce((sum, { result }) => sum + result!, 0);
}

/** Runs a book whose pages each return their number, plus one for each of their figures. */
async function assertBookIsJoined(companion: Companion): Promise<void> {
  const bq = new BabelQueue(memory(), { companion, concurrency: 100, onEvent() {} });
  const runs = { books: 0, pages: 0, figures: 0 };
  const jobs = new Jobs(bq)
    .handle(FIGURE, () => (runs.figures++, 1))
    .handle(PAGE, async ({ page }, ctx) => (runs.pages++, Number(page) + await sumOfParts(ctx)), {
      after: ({ page }) =>
        Number(page) % (PAGES / PAGES_WITH_FIGURES) === 0
          ? [1, 2].map((figure) => ({ message: FIGURE, data: { figure } }))
          : [],
    })
    .handle(BOOK, (_, ctx) => (runs.books++, sumOfParts(ctx)), {
      after: () => Array.from({ length: PAGES }, (_, page) => ({ message: PAGE, data: { page } })),
    });
  try {
    void bq.run();
    const id = await jobs.publish(BOOK, {});

    const figures = 2 * PAGES_WITH_FIGURES;
    assert.equal(await jobs.result(id), PAGES * (PAGES - 1) / 2 + figures);
    assert.deepEqual(runs, { books: 1, pages: PAGES, figures });
    assert.deepEqual((await jobs.status(id))?.parts, { total: PAGES, ended: PAGES, failed: 0 });
    assert.equal((await bq.size()).ready, 0);
  } finally {
    await bq.close();
  }
}

function titleFor(store: string): string {
  return `10,000 created parts, some with parts of their own, each run once on ${store}`;
}

test(titleFor("the memory store"), () => assertBookIsJoined(memoryCompanion()), TEST_OPTIONS);

const noRedis = await absentRedis();
const redis = brokerOfFile(noRedis, () => startRedis());
const noCluster = await absentRedis({ cluster: true });
const redisCluster = brokerOfFile(noCluster, () => startRedis({ cluster: true }));

for (
  const { name, broker, cluster, client, ignore } of [
    { name: "Redis", broker: redis, cluster: false, client: "ioredis", ignore: noRedis },
    {
      name: "Redis Cluster",
      broker: redisCluster,
      cluster: true,
      client: "own",
      ignore: noCluster,
    },
  ] as const
) {
  test(titleFor(name), async () => {
    const { given, close } = clientOf({ broker: broker(), client, cluster, layout: "zset" });
    const companion = redisCompanion({ ...given, keyPrefix: crypto.randomUUID() });
    await assertBookIsJoined(companion).finally(close);
  }, { ...TEST_OPTIONS, ignore });
}

// The bridge, which serves Redis over HTTP, runs only on Deno.
test(titleFor("Redis over HTTP"), () =>
  withBridge(redis().port, ({ url, token }) => {
    const keyPrefix = crypto.randomUUID();
    return assertBookIsJoined(redisHttpCompanion({ url, credentials: { token }, keyPrefix }));
  }), { ...TEST_OPTIONS, ignore: noRedis || !("Deno" in globalThis) });

for (const { name, open, ignore } of await clientsOfFile()) {
  test(titleFor(name), async () => {
    const { executor, close } = await open();
    await assertBookIsJoined(sqlCompanion(executor, { table: tableName() })).finally(close);
  }, { ...TEST_OPTIONS, ignore });
}

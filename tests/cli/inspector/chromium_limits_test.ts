/**
 * Tests in Chromium what the inspector and `bq stats` say about a capped customer's backlog, the
 * rate limit that binds, and a waiting parent job. Each test runs with a companion on Redis, and
 * with one on PostgreSQL. The workers log in to Redis as the documented ACL user.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { BabelQueue, type RunOptions } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import pg from "pg";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import {
  absentRedis,
  absentSql,
  RespClient,
  startRedis,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { assertExitCode, runBq } from "../command.ts";
import { byCustomer } from "../waiting.ts";
import { assertAccessible, inChromium } from "./browser.ts";

const URN = "urn:shop:order";
const PART = "urn:shop:order:part";
const SKIP = await absentChromium() || await absentRedis({ own: true }) ||
  await absentSql("postgres");
const DOCS = readFileSync(new URL("../../../docs/brokers/redis.md", import.meta.url), "utf8");
const ACL_RULES = [.../ACL SETUSER \S+ (.+)/.exec(DOCS)![1]!.split(" "), "~{bq:companion}:*"];

interface Scene {
  readonly bq: BabelQueue;
  /** Starts a worker on `orders`. Its handler runs until the test ends, unless `isQuick` is set. */
  startWorker(options: RunOptions): void;
  /** Opens a page, waits until its text matches, and returns that text on one line. */
  read(path: string, expected: RegExp): Promise<string>;
  /** Returns the output of `bq stats orders`. */
  stats(): Promise<string>;
}

function testOnBothCompanions(name: string, run: (scene: Scene) => Promise<void>): void {
  for (const store of ["Redis", "PostgreSQL"]) {
    test(`${name} (${store} companion)`, async () => {
      const [broker, database] = await Promise.all([
        startRedis({ own: true }),
        startSql("postgres"),
      ]);
      const server = await RespClient.connect(broker.port);
      await server.call("ACL", "SETUSER", "worker", ...ACL_RULES);
      await server.close();
      const pool = new pg.Pool({ connectionString: database.url, max: 4 });
      const connect = (url: string): BabelQueue =>
        new BabelQueue(redis(url), {
          queue: "orders",
          companion: store === "Redis" ? true : sqlCompanion(pgExecutor(pool)),
          onEvent(): void {},
        });
      const bq = connect(broker.url);
      const workers: BabelQueue[] = [];
      const testEnd = Promise.withResolvers<void>();
      const env = { BQ_URL: broker.url, ...(store !== "Redis" && { BQ_COMPANION: database.url }) };
      try {
        await inChromium(bq, async (open) => {
          const page = await open();
          await run({
            bq,
            startWorker(options): void {
              const worker = connect(`redis://worker:secret@127.0.0.1:${broker.port}`);
              workers.push(worker);
              worker.handle(URN, ({ isQuick }) => isQuick ? undefined : testEnd.promise);
              void worker.run(options);
            },
            async read(path, expected): Promise<string> {
              await page.goto(new URL(path, page.url()).href);
              const text = await eventually(async () => {
                const text = (await page.locator("main").innerText()).replace(/\s+/g, " ");
                assert.match(text, expected);
                return text;
              }, { timeoutMs: 40_000 });
              await assertAccessible(page);
              return text;
            },
            stats: async () => assertExitCode(await runBq(["stats", "orders"], { env })).stdout,
          });
        });
      } finally {
        const closing = Promise.all([bq, ...workers].map((client) => client.close()));
        testEnd.resolve();
        await closing;
        await pool.end();
        await Promise.all([broker.stop(), database.stop()]);
      }
    }, { ignore: SKIP, sanitize: false });
  }
}

async function publish(
  bq: BabelQueue,
  count: number,
  data: { customer: string; isQuick?: true },
): Promise<void> {
  await bq.publishMany(Array.from({ length: count }, () => ({ message: URN, data })));
}

testOnBothCompanions("a capped customer's backlog is counted", async (scene) => {
  const { bq, startWorker, read, stats } = scene;
  await publish(bq, 302, { customer: "acme" });
  const concurrency = { max: 4, key: byCustomer, shared: { perKey: 2 } };
  startWorker({ concurrency });
  startWorker({ concurrency });

  const row = /acme at its cap 2 across all workers 2 300 /;
  const text = await read("messages?queue=orders", row);

  assert.match(text, /limited One key is at its cap of 2 handlers across all workers/);
  assert.doesNotMatch(text, /Next step/);
  await read("workers", row);
  assert.match(await stats(), /acme +at its cap +2 across all workers +2 +300\n/);
});

testOnBothCompanions("only the rate limit that binds is named", async (scene) => {
  const { bq, startWorker, read, stats } = scene;
  await publish(bq, 30, { customer: "acme", isQuick: true });
  startWorker({
    rateLimit: [
      { name: "requests", max: 10, perMs: 3_600_000, shared: true },
      { name: "tokens", max: 200_000, perMs: 3_600_000, shared: true, cost: () => 100 },
    ],
  });
  const sentence = /limit 'requests' of 10 messages per hour across all workers \('rateLimit'\)/;

  const texts = [await read("messages?queue=orders", sentence), await stats()];

  for (const text of texts) {
    assert.match(text, sentence);
    assert.doesNotMatch(text, /tokens|200,000/);
  }
});

testOnBothCompanions("a parent's deadline is not shown as its due time", async (scene) => {
  const { bq, read, stats } = scene;
  const jobs = new Jobs(bq);
  const after = [{ message: PART, data: {}, queue: "parts" }];
  await jobs.publish(URN, {}, { after });

  const text = await read("messages?queue=orders", /the next is a parent job that waits for its/);

  assert.doesNotMatch(text, /the next is due/);
  assert.match(await stats(), /after its parts\norders: the next timer is a parent job that waits/);

  // An earlier timer has a real due time.
  await bq.publish(URN, {}, { delayMs: 3.5 * 86_400_000, cancelable: true });
  assert.match(await stats(), / in 3d/);
});

testOnBothCompanions("a delayed parent whose parts are done shows its due time", async (scene) => {
  const { bq, read, stats } = scene;
  const jobs = new Jobs(bq).handle(PART, () => {});
  const after = [{ message: PART, data: {}, queue: "parts" }];
  await jobs.publish(URN, {}, { after, delayMs: 3.5 * 86_400_000 });

  await bq.consume({ queue: "parts", maxMessages: 1 });

  await read("messages?queue=orders", /the next is due in 3 d/);
  assert.match(await stats(), / in 3d/);
});

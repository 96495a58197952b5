/**
 * Runs the samples that begin with a file name in the guides on the outbox, the companion,
 * encryption and the edge, from the pages' own text and on real servers.
 *
 * `tests/outbox/edge_test.ts` runs the edge guide's `migration.ts` and `shop.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import { parseSampleFileName, readSamples } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, absentSql, startRedis, startSql } from "../fixtures/brokers/mod.ts";
import { withCleanup } from "../fixtures/cleanup.ts";
import { child, type ChildOptions, eventually, test } from "../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../fixtures/workerd_program.ts";
import { withBridge } from "../transports/redis/http_bridge.ts";

const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres", { own: true });

/** Starts a Redis, and saves a guide's files with the addresses of the test's servers. */
async function setUp(cleanup: AsyncDisposableStack, page: string, postgresUrl = "") {
  const server = cleanup.adopt(await startRedis({ own: true }), (it) => it.stop());
  const bq = cleanup.use(new BabelQueue(redis(server.url), { companion: true, onEvent() {} }));
  mkdirSync(`${root}.out/guides`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/guides/`);
  cleanup.defer(() => rmSync(folder, { recursive: true }));
  for (const { code } of readSamples(`docs/guides/${page}`)) {
    const name = parseSampleFileName(code);
    const source = code.replaceAll("redis://localhost:6379", server.url)
      .replaceAll("postgres://app@localhost/shop", postgresUrl);
    if (name) writeFileSync(`${folder}/${name}`, source);
  }
  return { server, bq, folder };
}

/** Runs a program, asserts that it exits by itself with 0, and returns its output. */
async function outputOf(file: string, options: ChildOptions = {}): Promise<string> {
  const { code, stdout, stderr } = await child("deno", ["run", "-A", file], {
    timeoutMs: 120_000,
    ...options,
  });
  assert.equal(code, 0, stderr);
  return stdout;
}

/** Runs a service during `work`, and asserts that it then exits with 0 on SIGTERM. */
async function withService(file: string, work: () => Promise<void>): Promise<void> {
  let pid: number | undefined;
  const ended = outputOf(file, {
    onSpawn(subprocess) {
      pid = subprocess.pid;
      subprocess.on("exit", () => pid = undefined);
    },
  });
  // On Deno, `subprocess.kill` would hide the exit code.
  const worked = work().finally(() => pid && process.kill(pid, "SIGTERM"));
  await Promise.allSettled([worked, ended]);
  await Promise.all([worked, ended]);
}

test(
  "the outbox guide's relay publishes its app's order, also after a database restart",
  withCleanup(async (cleanup) => {
    const database = cleanup.adopt(await startSql("postgres", { own: true }), (it) => it.stop());
    const { bq, folder } = await setUp(cleanup, "outbox.md", database.url);
    const orders: unknown[] = [];
    bq.handle("urn:babel:orders:created", (order) => void orders.push(order));

    await withService(`${folder}/relay.ts`, async () => {
      await outputOf(`${folder}/app.ts`);
      await eventually(async () => (await bq.size()).ready === 1);
      await database.kill();
      await database.restart();
      await outputOf(`${folder}/app.ts`);
      await eventually(async () => (await bq.size()).ready >= 2);
    });

    await bq.consume({ waitMs: 0 });
    assert.deepEqual(orders, [{ sku: "A-7" }, { sku: "A-7" }]);
  }),
  { ignore: noRedis || noPostgres },
);

test(
  "the companion guide's client delivers one delayed message, and cancels another",
  withCleanup(async (cleanup) => {
    const { folder } = await setUp(cleanup, "companion.md");
    writeFileSync(
      `${folder}/main.ts`,
      `import { bq } from "./client.ts";
    const URN = "urn:babel:carts:remind";
    await bq.publish(URN, { cart: 1 }, { delayMs: 60_000, cancelable: true, messageId: "first" });
    console.log(await bq.cancel("first"));
    await bq.publish(URN, { cart: 2 }, { delayMs: 100 });
    bq.handle(URN, ({ cart }) => {
      console.log("cart " + cart);
      void bq.stop();
    });
    await bq.run();
    await bq.close();`,
    );
    assert.equal(await outputOf(`${folder}/main.ts`), "true\ncart 2\n");
  }),
  { ignore: noRedis },
);

test(
  "the encryption guide's handler prints the address and its ciphertext",
  withCleanup(async (cleanup) => {
    const { folder } = await setUp(cleanup, "gdpr.md");
    const usage = readSamples("docs/guides/gdpr.md")[1]!.code;
    const program = `import { bq, USER } from "./client.ts";\n${usage}\nawait bq.close();`;
    writeFileSync(`${folder}/main.ts`, program);

    const output = await outputOf(`${folder}/main.ts`, {
      env: { QUEUE_KEY: btoa("k".repeat(32)) },
    });
    assert.match(output, /^ada@example\.com\n[A-Za-z0-9+/]{40,}=*\n$/);
  }),
  { ignore: noRedis },
);

test(
  "the edge guide's function starts concurrent jobs, and its worker finishes them",
  withCleanup(async (cleanup) => {
    const { server, bq, folder } = await setUp(cleanup, "edge.md");
    await withBridge(server.port, async ({ url, token }) => {
      const edge = await startWorkerd(`${folder}/edge.ts`, { URL: url, TOKEN: token });
      const placeOrder = async (serial: number): Promise<unknown> => {
        const response = await fetch(edge.url, {
          method: "POST",
          body: JSON.stringify({ serial }),
        });
        assert.equal(response.status, 202, edge.log());
        const { id } = await response.json();
        return await new Jobs(bq).result(id, { signal: AbortSignal.timeout(60_000) });
      };
      await withService(`${folder}/worker.ts`, async () => {
        const results = await Promise.all([1, 2, 3].map(placeOrder));
        assert.deepEqual(results, ["packed", "packed", "packed"]);
      }).finally(() => edge.stop());
    });
  }),
  { ignore: noRedis || absentWorkerd() },
);

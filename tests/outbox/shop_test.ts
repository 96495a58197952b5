/**
 * Runs the application in `examples/shop` as a process, both without servers and on PostgreSQL and
 * Redis.
 *
 * For each order, the shop prints a confirmation mail and sets a timer for a payment _reminder_.
 * Paying the order cancels the reminder.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import process from "node:process";
import postgres from "postgres";
import { root } from "../../tools/shell.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { environment, eventually, platformPath, test } from "../fixtures/harness.ts";

const ignore = await absentSql("postgres") || await absentRedis();
const database = brokerOfFile(ignore, () => startSql("postgres"));
const redis = brokerOfFile(ignore, () => startRedis());

const LONG_WAIT = { timeoutMs: 60_000 };
const ARGS = {
  // Use the arguments of `deno task shop`, so that its permissions are tested too.
  deno: JSON.parse(readFileSync(`${root}deno.json`, "utf8")).tasks.shop.split(" ").slice(1),
  bun: ["examples/shop/main.ts"],
};

interface RunningShop {
  /** Waits until the shop has printed `text`. */
  waitForOutput(text: string): Promise<unknown>;
  /** Places an order, waits for its mail, and returns its id. */
  order(email: string): Promise<string>;
  /** Pays an order, and returns the HTTP status. */
  pay(id: string): Promise<number>;
  /** Returns the HTTP status of a health probe. */
  probe(path: string): Promise<number>;
  terminate(): void;
}

/** Starts the shop, runs `work`, asserts that the shop exits cleanly, and returns its output. */
async function withShop(
  platform: "deno" | "bun",
  variables: Readonly<Record<string, string>>,
  work: (shop: RunningShop) => Promise<void>,
): Promise<string> {
  const inherited = ["PATH", "HOME", "DENO_DIR", "XDG_CACHE_HOME"];
  const env = Object.fromEntries(inherited.map((name) => [name, environment(name)]));
  const child = spawn(platformPath(platform)!, ARGS[platform], {
    cwd: root,
    env: { ...env, NO_COLOR: "1", PORT: "0", PROBES_PORT: "0", ...variables },
  });
  const closed = new Promise((resolve) => child.on("close", resolve));
  let printed = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text) => printed += text);
  }
  const waitForOutput = (text: string) =>
    eventually(
      () => assert.ok(printed.includes(text), `the shop has not printed: ${text}`),
      LONG_WAIT,
    );
  const request = async (server: string, path: string, init?: RequestInit) => {
    const urlOf = () => printed.match(`${server} on (\\S+)\n`)?.[1];
    await eventually(
      () => assert.notEqual(urlOf(), undefined, `no URL is printed for ${server}`),
      LONG_WAIT,
    );
    const response = await fetch(urlOf() + path, init);
    return { status: response.status, text: await response.text() };
  };
  try {
    await work({
      waitForOutput,
      async order(email) {
        const body = JSON.stringify({ item: "lamp", email, address: "1 Main St" });
        const { id } = JSON.parse((await request("API", "/orders", { method: "POST", body })).text);
        await waitForOutput(`Mail to ${email}: Order ${id}: we will send your lamp to 1 Main St.`);
        return id;
      },
      pay: async (id) => (await request("API", `/orders/${id}/pay`, { method: "POST" })).status,
      probe: async (path) => (await request("probes", path)).status,
      // After `child.kill`, Deno reports the signal in place of the exit code.
      terminate: () => process.kill(child.pid!, "SIGTERM"),
    });
    await eventually(
      () => assert.notEqual(child.exitCode, null, "the shop has no exit code"),
      LONG_WAIT,
    );
    assert.equal(await closed, 0);
    assert.match(printed, /The shop has stopped\n$/);
    return printed;
  } catch (cause) {
    throw new Error(`The shop has printed:\n${printed}`, { cause });
  } finally {
    child.kill("SIGKILL");
    await closed;
  }
}

for (const platform of ["deno", "bun"] as const) {
  test(`the shop sends a payment reminder without a database or broker server, on ${platform}`, async () => {
    await withShop(platform, { REMIND_AFTER_SECONDS: "0.2" }, async (shop) => {
      const orderId = await shop.order("ada@example.com");
      await shop.waitForOutput(`Order ${orderId}: please pay.`);
      assert.equal(await shop.probe("/ready"), 200);
      shop.terminate();
    });
  });

  test(
    `the shop keeps its reminders across a restart, and finishes a running handler after SIGTERM, on ${platform}`,
    async () => {
      const sql = postgres(database().url);
      const timers = () => sql`SELECT data FROM babelqueue_companion_timers`;
      const variables = {
        DATABASE_URL: database().url,
        BQ_URL: redis().url,
        SHOP_KEY: "ab".repeat(32),
        REMIND_AFTER_SECONDS: "3600",
      };
      let paidOrderId = "";
      let unpaidOrderId = "";
      try {
        // The first run leaves two reminders, whose email addresses are encrypted.
        await withShop(platform, variables, async (shop) => {
          paidOrderId = await shop.order("ada@example.com");
          unpaidOrderId = await shop.order("bob@example.com");
          shop.terminate();
        });
        const stored = (await timers()).map(({ data }) => new TextDecoder().decode(data));
        assert.equal(stored.length, 2);
        for (const text of stored) assert.match(text, /"email":"[\w+/=]{40,}"/);

        // In the second run, Ada pays, and Bob's reminder becomes due.
        const printed = await withShop(platform, variables, async (shop) => {
          assert.equal(await shop.pay(paidOrderId), 200);
          await eventually(async () => assert.equal((await timers()).length, 1), LONG_WAIT);
          // The lock blocks the handler of Bob's reminder, so that it is running at SIGTERM.
          await sql.begin(async (tx) => {
            await tx`LOCK TABLE shop_orders`;
            await sql`UPDATE babelqueue_companion_timers SET due_at = 0`;
            const lockWaiters = () =>
              sql`SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'shop_orders'::regclass`;
            await eventually(async () => {
              assert.ok((await lockWaiters()).length > 0, "no handler is waiting for the lock");
            }, LONG_WAIT);
            shop.terminate();
            await eventually(async () => assert.equal(await shop.probe("/ready"), 503), LONG_WAIT);
            assert.equal(await shop.probe("/live"), 200);
          });
        });
        assert.deepEqual(printed.match(/^Mail .*/gm), [
          `Mail to bob@example.com: Order ${unpaidOrderId}: please pay.`,
        ]);
        assert.equal((await timers()).length, 0);
        assert.equal((await sql`SELECT id FROM babelqueue_outbox`).length, 0);
      } finally {
        await sql.end();
      }
    },
    { ignore },
  );
}

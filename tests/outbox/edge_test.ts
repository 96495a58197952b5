/**
 * Tests `OutboxRelay` (`outbox/relay.ts`) as serverless code uses it: with short-lived clients,
 * with Redis over HTTP, and in the Worker of `docs/guides/edge.md`.
 *
 * An _outage_ is a failure of the whole broker, and counts against no row. A _parked_ row is no
 * longer tried. The _bridge_ serves Redis over HTTP, and lets a test replace its responses.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue } from "@bq/core";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { redisHttp } from "@bq/redis/http";
import { parseSampleFileName, readSamples } from "../../tools/docs/samples.ts";
import { root } from "../../tools/shell.ts";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { withClient } from "../fixtures/client.ts";
import { child, eventually, test } from "../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../fixtures/workerd_program.ts";
import { type Bridge, withBridge } from "../transports/redis/http_bridge.ts";
import { FAST_RELAY, runRelayUntil, URN, withOutbox } from "./fixture.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

for (const method of ["flush", "drain"] as const) {
  withOutbox(
    `${method}() on a closed client rejects, and releases its rows for the next relay`,
    () => "confirmed",
    async ({ bq, store, write }) => {
      for (const n of [1, 2, 3]) await write(n);
      await bq.close();
      await assert.rejects(new OutboxRelay(bq, store, { maxAttempts: 1 })[method](), {
        code: "closed",
      });
      await withClient({}, async (next) => {
        assert.equal((await new OutboxRelay(next.bq, store).drain()).published, 3);
      });
    },
  );
}

test("only drain() without maxPasses purges expired rows, up to 10,000, and a failed purge only warns", () =>
  withClient({}, async ({ bq, seen }) => {
    const db = new DatabaseSync(":memory:");
    const newStore = () => sqliteStore(db, { keepPublishedMs: 3_600_000 });
    const countRows = () => db.prepare("SELECT count(*) AS n FROM babelqueue_outbox").get()!.n;
    await newStore().migrate();
    const { sql, params } = await new Outbox(bq, newStore()).statement(URN, {});
    const insert = db.prepare(sql);
    // 10,500 rows were published long ago, and one more is pending.
    for (let n = 0; n < 10_500; n++) insert.run(...params);
    db.exec(`UPDATE babelqueue_outbox SET status = 'published',
      created_at = '2020-01-01 00:00:00', published_at = '2020-01-01 00:00:00'`);
    insert.run(...params);

    // The first three calls do not purge, and the database denies the purge of the fourth.
    await new OutboxRelay(bq, newStore()).flush();
    await new OutboxRelay(bq, newStore()).drain(10);
    await new OutboxRelay(bq, newStore(), { backlogIntervalMs: 0 }).drain();
    db.exec(`CREATE TRIGGER no_right BEFORE DELETE ON babelqueue_outbox
      BEGIN SELECT RAISE(ABORT, 'denied'); END`);
    await new OutboxRelay(bq, newStore()).drain();
    assert.equal(countRows(), 10_501);
    assert.equal(seen.of("outboxBlocked").length, 1);

    // Each drain deletes up to 10,000 rows. The row that was just published has not expired.
    db.exec("DROP TRIGGER no_right");
    for (const remaining of [501, 1]) {
      await new OutboxRelay(bq, newStore()).drain();
      assert.equal(countRows(), remaining);
    }
  }));

/** Writes two rows for `orders` and one for `audit`. The relay parks a row at its first refusal. */
async function setUpOutbox({ url, token }: Bridge) {
  const server = { url, credentials: { token } };
  const blocked: unknown[] = [];
  const bq = new BabelQueue(redisHttp(server), {
    queue: "orders",
    onEvent(event) {
      if (event.type === "outboxBlocked") blocked.push(event);
    },
  });
  const db = new DatabaseSync(":memory:");
  const store = sqliteStore(db);
  await store.migrate();
  for (const options of [{}, {}, { queue: "audit" }]) {
    await new Outbox(bq, store).publish(db, URN, {}, options);
  }
  const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
  return { bq, db, store, relay, blocked };
}

const OUTAGE_RESPONSES = [
  { status: 401, error: "Unauthorized" },
  { status: 403, error: "Forbidden" },
  { status: 400, error: "WRONGPASS invalid or missing auth token" },
  { status: 400, error: "NOPERM this user has no permissions to run the 'rpush' command" },
  { status: 400, error: "ERR max requests limit exceeded. Limit: 500000, Usage: 500000" },
  { status: 400, error: "ERR max daily request limit exceeded. Limit: 10000, Usage: 10000" },
  { status: 400, error: "ERR DB capacity quota exceeded" },
];

for (const { status, error } of OUTAGE_RESPONSES) {
  test(
    `'${error}' over HTTP is an outage, and uses no attempt`,
    () =>
      withBridge(broker().port, async (bridge) => {
        const { bq, db, store, relay, blocked } = await setUpOutbox(bridge);
        // The outage lasts until the running relay has emitted `outboxBlocked`.
        bridge.intercept = (run) =>
          blocked.length > 0 ? run() : Response.json({ error }, { status });
        await assert.rejects(relay.flush(), /Cannot publish/);
        await assert.rejects(relay.drain(), /Cannot publish/);
        const rows = db.prepare("SELECT attempts FROM babelqueue_outbox").all();
        assert.deepEqual(rows.map(({ attempts }) => attempts), [0, 0, 0]);

        await runRelayUntil(relay, async () => assert.equal((await store.backlog()).pending, 0));
        assert.deepEqual(await store.parked(), []);
        await bq.close();
      }),
    { ignore },
  );
}

const REFUSAL_RESPONSES = [
  { status: 400, error: "WRONGTYPE Operation against a key holding the wrong kind of value" },
  { status: 400, error: "ERR max request size exceeded. Limit: 1048576 bytes" },
  { status: 403, error: "NOPERM this user has no permissions to access the 'audit' key" },
];

for (const { status, error } of REFUSAL_RESPONSES) {
  test(
    `'${error}' over HTTP parks only the row of the affected queue`,
    () =>
      withBridge(broker().port, async (bridge) => {
        const { bq, store, relay } = await setUpOutbox(bridge);
        bridge.intercept = (run, command) =>
          command.includes("audit") ? Response.json({ error }, { status }) : run();
        assert.equal((await relay.drain()).published, 2);
        assert.deepEqual((await store.parked()).map(({ queue }) => queue), ["audit"]);
        await bq.close();
      }),
    { ignore },
  );
}

/** Wraps the guide's Worker in routes that stand in for the migration and the cron trigger. */
const HOST_SOURCE = `import shop from "./shop.ts";
export { d1, Server } from "../../tests/outbox/programs/d1_server.ts";
export default {
  async fetch(request, env, ctx) {
    const { pathname } = new URL(request.url);
    if (pathname === "/order") return shop.fetch(request, env, ctx);
    if (pathname === "/migrate") await env.DB.prepare(env.MIGRATION).run();
    if (pathname === "/cron") await shop.scheduled({}, env);
    return new Response();
  },
};`;

test(
  "the guide's Worker takes orders while Redis is down, and its cron handler sends them",
  () =>
    withBridge(broker().port, async (bridge) => {
      const folder = `${root}.out/edge-outbox`;
      mkdirSync(folder, { recursive: true });
      writeFileSync(`${folder}/host.ts`, HOST_SOURCE);
      for (const { code } of readSamples("docs/guides/edge.md")) {
        const fileName = parseSampleFileName(code);
        if (fileName) writeFileSync(`${folder}/${fileName}`, code);
      }
      const { stdout } = await child("bun", [`${folder}/migration.ts`]);
      const bindings = { URL: bridge.url, TOKEN: bridge.token, MIGRATION: stdout.trim() };
      const edge = await startWorkerd(`${folder}/host.ts`, bindings, true);
      const statusOf = async (path: string) => {
        const response = await fetch(edge.url + path);
        await response.text();
        return response.status;
      };
      const queueLength = () => bridge.redis.call("LLEN", "default");
      try {
        assert.equal(await statusOf("/migrate"), 200, edge.log());
        assert.equal(await statusOf("/order"), 201, edge.log());
        await eventually(async () => assert.equal(await queueLength(), 1));

        // While Redis is down, five more orders succeed, but the cron handler fails.
        bridge.intercept = () => new Response("no upstream", { status: 503 });
        for (let n = 0; n < 5; n++) assert.equal(await statusOf("/order"), 201);
        await eventually(async () => assert.equal(await statusOf("/cron"), 500));

        // Redis is back, so the five messages join the first.
        bridge.intercept = undefined;
        await eventually(async () => {
          assert.equal(await statusOf("/cron"), 200);
          assert.equal(await queueLength(), 6);
        });
      } finally {
        await edge.stop();
      }
    }),
  { ignore: ignore || absentWorkerd() },
);

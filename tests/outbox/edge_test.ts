/**
 * An outbox without a long-lived relay: clients that close, Redis over HTTP, and the Worker of the edge guide.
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
    `${method}() on a closed client releases its rows`,
    () => "confirmed",
    async (fixture) => {
      const { bq, store, write } = fixture;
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

test("only drain() without a limit deletes kept rows, 10,000 at most, and a refusal only warns", () =>
  withClient({}, async ({ bq, seen }) => {
    const db = new DatabaseSync(":memory:");
    const store = () => sqliteStore(db, { keepPublishedMs: 3_600_000 });
    const rows = () => db.prepare("SELECT count(*) AS n FROM babelqueue_outbox").get()!.n;
    await store().migrate();
    const { sql, params } = await new Outbox(bq, store()).statement(URN, {});
    const insert = db.prepare(sql);
    for (let n = 0; n < 10_500; n++) insert.run(...params);
    db.exec(`UPDATE babelqueue_outbox SET status = 'published',
      created_at = '2020-01-01 00:00:00', published_at = '2020-01-01 00:00:00'`);
    insert.run(...params);

    await new OutboxRelay(bq, store()).flush();
    await new OutboxRelay(bq, store()).drain(10);
    await new OutboxRelay(bq, store(), { backlogIntervalMs: 0 }).drain();
    db.exec(`CREATE TRIGGER no_right BEFORE DELETE ON babelqueue_outbox
      BEGIN SELECT RAISE(ABORT, 'denied'); END`);
    await new OutboxRelay(bq, store()).drain();
    assert.deepEqual({ rows: rows(), warnings: seen.of("outboxBlocked").length }, {
      rows: 10_501,
      warnings: 1,
    });
    db.exec("DROP TRIGGER no_right");
    for (const left of [501, 1]) {
      await new OutboxRelay(bq, store()).drain();
      assert.equal(rows(), left);
    }
  }));

/** A relay that parks a row at its first refusal, and three rows of two queues. */
async function outboxOver({ url, token }: Bridge) {
  const server = { url, credentials: { token } };
  const blocked: unknown[] = [];
  const bq = new BabelQueue(redisHttp(server), {
    queue: "orders",
    onEvent: (event) => void (event.type === "outboxBlocked" && blocked.push(event)),
  });
  const db = new DatabaseSync(":memory:");
  const store = sqliteStore(db);
  await store.migrate();
  for (const options of [{}, {}, { queue: "audit" }]) {
    await new Outbox(bq, store).publish(db, URN, {}, options);
  }
  const relay = new OutboxRelay(bq, store, { ...FAST_RELAY, maxAttempts: 1 });
  return { bq, store, relay, blocked };
}

for (
  const [status, error] of [
    [401, "Unauthorized"],
    [403, "Forbidden"],
    [400, "WRONGPASS invalid or missing auth token"],
    [400, "NOPERM this user has no permissions to run the 'rpush' command"],
    [400, "ERR max requests limit exceeded. Limit: 500000, Usage: 500000"],
    [400, "ERR max daily request limit exceeded. Limit: 10000, Usage: 10000"],
    [400, "ERR DB capacity quota exceeded"],
  ] as const
) {
  test(
    `'${error}' over HTTP is an outage, and uses no attempt`,
    () =>
      withBridge(broker().port, async (bridge) => {
        const { bq, store, relay, blocked } = await outboxOver(bridge);
        bridge.intercept = (run) =>
          blocked.length > 0 ? run() : Response.json({ error }, { status });
        await assert.rejects(relay.flush(), /Cannot publish/);
        await assert.rejects(relay.drain(), /Cannot publish/);
        await runRelayUntil(relay, async () => (await store.backlog()).pending === 0);
        assert.deepEqual(await store.parked(), []);
        await bq.close();
      }),
    { ignore },
  );
}

for (
  const [status, error] of [
    [400, "WRONGTYPE Operation against a key holding the wrong kind of value"],
    [400, "ERR max request size exceeded. Limit: 1048576 bytes"],
    [403, "NOPERM this user has no permissions to access the 'audit' key"],
  ] as const
) {
  test(
    `'${error}' over HTTP parks the row of its queue`,
    () =>
      withBridge(broker().port, async (bridge) => {
        const { bq, store, relay } = await outboxOver(bridge);
        bridge.intercept = (run, command) =>
          command.includes("audit") ? Response.json({ error }, { status }) : run();
        assert.equal((await relay.drain()).published, 2);
        assert.deepEqual((await store.parked()).map(({ queue }) => queue), ["audit"]);
        await bq.close();
      }),
    { ignore },
  );
}

/** Gives the guide's Worker routes for what the platform does: the migration and the cron trigger. */
const HOST = `import shop from "./shop.ts";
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
      writeFileSync(`${folder}/host.ts`, HOST);
      for (const { code } of readSamples("docs/guides/edge.md")) {
        if (parseSampleFileName(code)) {
          writeFileSync(`${folder}/${parseSampleFileName(code)}`, code);
        }
      }
      const { stdout } = await child("bun", [`${folder}/migration.ts`]);
      const bindings = { URL: bridge.url, TOKEN: bridge.token, MIGRATION: stdout.trim() };
      const edge = await startWorkerd(`${folder}/host.ts`, bindings, true);
      const ask = async (path: string) => {
        const response = await fetch(edge.url + path);
        await response.text();
        return response.status;
      };
      const sent = () => bridge.redis.call("LLEN", "default");
      try {
        assert.equal(await ask("/migrate"), 200, edge.log());
        assert.equal(await ask("/order"), 201, edge.log());
        await eventually(async () => await sent() === 1);

        bridge.intercept = () => new Response("no upstream", { status: 503 });
        for (let n = 0; n < 5; n++) assert.equal(await ask("/order"), 201);
        await eventually(async () => await ask("/cron") === 500);

        bridge.intercept = undefined;
        await eventually(async () => await ask("/cron") === 200 && await sent() === 6);
      } finally {
        await edge.stop();
      }
    }),
  { ignore: ignore || absentWorkerd() },
);

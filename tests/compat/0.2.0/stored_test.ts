// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.2.0 stored: outbox rows, idempotency marks, Redis queues of both
 * layouts, encrypted fields and a signed replay marker. The three data files are frozen: never
 * generate them again. Each time in them lies in 2016 or after 2200.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import {
  idempotent,
  postgresExecutor,
  redisStore,
  sqliteExecutor,
  sqlStore,
} from "@bq/core/idempotency";
import { Outbox, OutboxRelay, postgresStore, sqliteStore } from "@bq/core/outbox";
import { redrive, replayGuard } from "@bq/core/redrive";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import postgres from "postgres";
import { absentRedis, absentSql, startRedis, startSql } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const file = (end: string) => readFileSync(new URL(`./stored.${end}`, import.meta.url), "utf8");
const frozen = JSON.parse(file("json"));
const URN = "urn:babel:orders:created", TEXT = "Zoë 😀 \"q\" 'a' \\ /";
const quiet = { deadLetter: true, maxAttempts: 5, onEvent: () => {} };
const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres", { own: true });

function same(what: string, got: unknown, wanted: unknown) {
  assert.deepEqual({ [what]: got }, { [what]: wanted });
}

async function outboxRows(name: string, store: any, client: unknown, dump: string) {
  const sent: any[] = [];
  const transport: any = memory();
  const publish = transport.publish.bind(transport);
  transport.publish = (queue: string, messages: any[], options: unknown) => {
    for (const m of messages) {
      const body = new TextDecoder().decode(m.body);
      sent.push({ ...m, queue, body, n: JSON.parse(body).data.n });
    }
    return publish(queue, messages, options);
  };
  const bq = new BabelQueue(transport, { queue: "out", ...quiet });
  await store.migrate();
  const relay = new OutboxRelay(bq, store);
  await relay.drain();
  const names = sent.map((m) => m.n), of = (n: string) => sent.find((m) => m.n === n) ?? {};
  same(`${name} relayed`, names.toSorted(), [
    "behind-failed",
    "bytes-key",
    "claimed",
    "delay-far",
    "delay-over",
    "failed",
    "headers",
    "key-1",
    "key-2",
    "key-3",
    "null-key",
    "pending",
  ]);
  same(
    `${name} bodies`,
    sent.filter((m) => !dump.includes(`'${m.queue}', '${m.body.replaceAll("'", "''")}'`)).map((m) =>
      m.n
    ),
    [],
  );
  same(`${name} order`, [/^key/, /failed$/].map((is) => names.filter((n) => is.test(n))), [[
    "key-1",
    "key-2",
    "key-3",
  ], ["failed", "behind-failed"]]);
  same(`${name} keys`, [
    of("key-2").key,
    [...of("bytes-key").key ?? []],
    of("null-key").key,
    of("pending").key,
  ], ["Zoë/1042", [0, 255, 7], null, undefined]);
  same(`${name} headers`, [of("headers").headers?.tenant, of("headers").headers?.traceparent], [
    "Zoë",
    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
  ]);
  same(`${name} delays`, [
    of("delay-over").delayMs ?? 0,
    Math.abs(Date.now() + of("delay-far").delayMs - 7790094312000) < 600_000,
  ], [0, true]);
  same(
    `${name} parked`,
    (await store.parked()).map((row: any) => [row.id, row.key, /WRONGTYPE/.test(row.lastError)]),
    [["2", "p", true]],
  );
  sent.length = 0;
  await new Outbox(bq, store).publish(client, URN, { n: "new" }, { queue: "broken", key: "p" });
  await store.unpark();
  await relay.drain();
  same(`${name} unparked`, sent.map((m) => m.n), ["parked", "behind-parked", "new"]);
  await bq.close();
}

async function marks(name: string, store: any, over: string[]) {
  await store.migrate?.();
  const done = ["for-ever", "kept", "L".repeat(300), "Zoë 😀"],
    ran: string[] = [],
    duplicates: string[] = [];
  const bq = new BabelQueue(memory(), { queue: "q", ...quiet });
  bq.use(idempotent(store, { onDuplicate: (ctx) => void duplicates.push(ctx.messageId) }));
  bq.handle(URN, (_, ctx) => void ran.push(ctx.messageId));
  for (const id of [...done, "claim-held", ...over, "new"]) {
    const meta = { id, queue: "q", lang: "php", schema_version: 1, created_at: 1 };
    await bq.publishRaw(
      "q",
      new TextEncoder().encode(
        JSON.stringify({ job: URN, trace_id: crypto.randomUUID(), data: {}, meta, attempts: 0 }),
      ),
    );
  }
  await bq.consume({ waitMs: 0 });
  same(`${name} marks`, { ran, duplicates }, { ran: [...over, "new"], duplicates: done });
  await bq.close();
}

test("the tables of 0.2.0 open on SQLite", async () => {
  const db = new DatabaseSync(":memory:");
  db.exec(file("sqlite.sql"));
  await outboxRows("sqlite", sqliteStore(db), db, file("sqlite.sql"));
  await marks("sqlite", sqlStore(sqliteExecutor(db)), ["expired", "claim-over"]);
  db.close();
});

test("the tables of 0.2.0 open on PostgreSQL", async () => {
  const database = await startSql("postgres", { own: true });
  const sql = postgres(database.url, { onnotice: () => {} });
  try {
    await sql.unsafe(file("postgres.sql"));
    const connection = await sql.reserve();
    await outboxRows("postgres", postgresStore(sql), connection, file("postgres.sql"))
      .finally(() => connection.release());
    await marks("postgres", sqlStore(postgresExecutor(sql)), ["expired", "claim-over"]);
  } finally {
    await sql.end();
    await database.stop();
  }
}, { ignore: noPostgres, sanitize: false });

/** Registers a test on a server of its own that holds the frozen keys. */
function onRedis(what: string, work: (url: string, client: Redis) => Promise<void>) {
  test(`Redis data of 0.2.0 opens: ${what}`, async () => {
    const server = await startRedis({ own: true });
    const client = new Redis(server.url);
    try {
      for (const [command, ...args] of frozen.redis) await client.call(command, ...args);
      await work(server.url, client);
    } finally {
      client.disconnect();
      await server.stop();
    }
  }, { ignore: noRedis, sanitize: false });
}

onRedis("idempotency marks", (_, client) => marks("redis", redisStore(client), []));
for (const layout of ["legacy", "zset"] as const) {
  onRedis(`the ${layout} layout`, async (url) => {
    const bq = new BabelQueue(redis({ url, layout }), { queue: layout, ...quiet });
    const got: string[] = [], tenant = layout === "legacy" ? " Zoë" : "";
    bq.handle(
      URN,
      (data, ctx) =>
        void got.push(
          `${data.text === TEXT ? data.n : "changed"} ${ctx.headers.tenant ?? ""}`.trim(),
        ),
    );
    const { redriven, items } = await redrive(bq, `${layout}.dlq`);
    same(`${layout} redrive`, [redriven, items.map((item) => item.skipped ?? item.to)], [1, [
      layout,
      "unreadable",
    ]]);
    const wanted = [
      `dead${tenant}`,
      ...layout === "zset" ? ["delay-over"] : [],
      "ready-1",
      `ready-2${tenant}`,
      `reserved${tenant}`,
    ];
    const stop = new AbortController(), running = bq.run({ signal: stop.signal });
    await eventually(() => got.length >= wanted.length);
    stop.abort();
    await running;
    same(`${layout} handled`, got.toSorted(), wanted);
    const left: string[] = [];
    for (const queue of [layout, `${layout}.dlq`]) {
      for await (const { state, body } of bq.peek(queue)) {
        const message = JSON.parse(new TextDecoder().decode(body));
        left.push(`${state} ${message.raw ?? message.data.n}`);
      }
    }
    same(`${layout} left`, left, [
      ...layout === "zset" ? ["delayed delay-far"] : [],
      "ready not json",
    ]);
    await bq.close();
  });
}
onRedis("encrypted fields", async (url) => {
  const bq = new BabelQueue(redis(url), { queue: "users", ...quiet }), got: unknown[] = [];
  bq.use(
    gdpr({
      schemas: mapProvider({ "urn:babel:users:created": frozen.schema }),
      cipher: new AesGcmCipher(frozen.gdprKey),
    }),
  );
  bq.handle("urn:babel:users:created", (user) => void got.push(JSON.parse(JSON.stringify(user))));
  await bq.consume({ waitMs: 0 });
  same("decrypted", got, [frozen.user]);
  await bq.close();
});
onRedis("replay markers", async (url) => {
  const events: string[] = [], effects: unknown[] = [];
  const onEvent = (event: any) =>
    void (/^replay/.test(event.type) && events.push(event.keyId ?? event.problem));
  const bq = new BabelQueue(redis(url), { queue: "replay", ...quiet, onEvent });
  bq.use(replayGuard({ policy: "require", keys: frozen.replayKeys }));
  bq.handle(URN, (data, ctx) => ctx.effect(() => effects.push(data.n)));
  await bq.consume({ waitMs: 0 });
  same("markers", { events, effects }, { events: ["k1", "expired"], effects: ["expired"] });
  await bq.close();
});

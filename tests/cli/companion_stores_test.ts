/**
 * Tests `bq` on the real stores of a companion, and where it waits for workers.
 *
 * @module
 * @level long
 */

import { BabelQueue } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { mysqlExecutor, pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import mysql from "mysql2/promise";
import assert from "node:assert/strict";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import pg from "pg";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  RespClient,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { assertExitCode, programOn, runBq, Running, valuesIn } from "./command.ts";
import { crewTest, DAY_MS } from "./crew.ts";
import { ORDER, Shop } from "./shop.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

const onRedis = (line: string, url = broker().url) =>
  runBq(line.split(" "), { env: { BQ_URL: url } });

crewTest("pause and resume name the workers that have followed", async (crew) => {
  const [worker, other] = [await crew.worker("web-1"), await crew.worker("web-2", "mail")];
  const paused = assertExitCode(await crew.bq("pause orders --reason migration --yes"));
  assert.equal(paused.stdout, "Paused 'orders'.\n  confirmed: web-1 on 'orders'\n");
  assert.equal(other.health().queues[0]!.paused, undefined);
  await worker.publish(ORDER, { shop: 7 });
  assert.match(assertExitCode(await crew.bq("workers orders")).stdout, /paused\b.*: migration/);
  assert.deepEqual(crew.handled, []);

  const [report] = valuesIn(assertExitCode(await crew.bq("resume orders --yes --json")));
  assert.deepEqual([report.changed, report.followed[0].name, report.pending], [
    true,
    "web-1",
    [],
  ]);
  await eventually(() => assert.deepEqual(crew.handled, [7]));
});

test("a pause reaches a worker process, and outlasts its kill and restart", async () => {
  const queue = `q-${crypto.randomUUID()}`;
  const program = [
    ...programOn("deno").slice(0, -1),
    join(import.meta.dirname!, "worker_program.ts"),
  ];
  const start = (): Running => new Running([...program, broker().url, queue]);
  const workers = async () =>
    valuesIn(assertExitCode(await onRedis(`workers ${queue} --json`)))[0].workers;
  const publish = async (shop: number) =>
    assertExitCode(await onRedis(`publish ${ORDER} {"shop":${shop}} --queue ${queue}`));
  let worker = start();
  try {
    await publish(1);
    await worker.prints(/shop 1/);
    const [{ followed }] = valuesIn(assertExitCode(await onRedis(`pause ${queue} --yes --json`)));
    assert.equal(followed.length, 1);
    await publish(2);
    worker.child.kill("SIGKILL");
    assert.equal((await worker.ended).stdout, "shop 1\n");

    worker = start();
    await eventually(async () => {
      const [only, ...more] = await workers();
      return more.length === 0 && only.id !== followed[0].id && only.state === "paused";
    }, { timeoutMs: 60_000 });
    assert.equal(valuesIn(assertExitCode(await onRedis(`stats ${queue} --json`)))[0].ready, 1);
    assert.match(assertExitCode(await onRedis(`resume ${queue} --yes`)).stdout, /^ {2}confirmed:/m);
    await worker.prints(/shop 2/);
  } finally {
    worker.child.kill("SIGKILL");
    await worker.ended;
  }
}, { ignore });

test("the broker's own server is only read, and a refusal of that breaks nothing", async () => {
  const queue = `q-${crypto.randomUUID()}`;
  const client = new BabelQueue(redis(broker().url), { queue, companion: true });
  await client.publish(ORDER, { shop: 1 });
  await client.publish(ORDER, { shop: 2 }, { delayMs: 2.5 * DAY_MS });
  await client.close();
  const server = await RespClient.connect(broker().port);
  const user = async (name: string, ...rules: string[]): Promise<string> => {
    await server.call("ACL", "SETUSER", name, "reset", "on", ">hunter22", "+@all", ...rules);
    return broker().url.replace(/\/\/(.*@)?/, `//${name}:hunter22@`);
  };
  const reader = await user("reader", "-@write", "~*");
  const limited = await user("limited", `~${queue}*`);
  await server.close();

  assert.match(assertExitCode(await onRedis(`stats ${queue}`, reader)).stdout, / 1 +in 2d\n/);
  const peeked = assertExitCode(await onRedis(`peek ${queue} --json`, reader));
  assert.deepEqual([valuesIn(peeked).map(({ data }) => data.shop), peeked.stderr], [[1, 2], ""]);

  const refused = assertExitCode(await onRedis(`stats ${queue} --json`, limited));
  assert.deepEqual([valuesIn(refused)[0].ready, valuesIn(refused)[0].timers], [1, null]);
  assert.match(refused.stderr, /^warning: Cannot read the timers\. .*\n$/);
  assert.equal(valuesIn(assertExitCode(await onRedis(`peek ${queue} --json`, limited))).length, 1);

  // No worker may be there to release a timer, so a publish takes only a companion that was named.
  const delayed = `publish ${ORDER} {} --queue ${queue} --delay 60`;
  assert.notEqual((await onRedis(delayed)).code, 0);
  assertExitCode(await onRedis(`${delayed} --companion ${broker().url}`));
  assert.equal(valuesIn(assertExitCode(await onRedis(`stats ${queue} --json`)))[0].timers, 2);
}, { ignore });

/** A pause and timers go to the store of a URL, and come back from it. */
async function keepsState(shop: Shop, url: string): Promise<void> {
  const given = { env: { BQ_COMPANION: url } };
  assertExitCode(await shop.bq("pause orders --reason night --yes", given));
  assert.equal(
    valuesIn(assertExitCode(await shop.bq("workers --json", given)))[0].pause.reason,
    "night",
  );
  assert.match(assertExitCode(await shop.bq("resume orders --yes", given)).stdout, /Resumed/);
  const stdin = ["a", "b", "c"].map((body) =>
    JSON.stringify({ queue: "timed", dueAtMs: 4e12, body })
  ).join("\n");
  assertExitCode(await shop.bq("import - --yes", { ...given, stdin }));
  assertExitCode(await shop.bq("timers now timed --where b --yes", given));
  assert.deepEqual(valuesIn(await shop.bq("export timed")).map(({ body }) => body), ["b"]);
  assert.match(
    assertExitCode(await shop.bq("timers drop timed --yes", given)).stdout,
    /Dropped 2 of 2/,
  );
  assert.equal(assertExitCode(await shop.bq("timers export timed", given)).stdout, "");
}

test("a companion on Redis serves another broker", () => keepsState(new Shop(), broker().url), {
  ignore,
});

test("a companion in SQLite is used only when it has its tables", async () => {
  const shop = new Shop();
  const database = new DatabaseSync(join(shop.cwd, "shop.db"));
  try {
    assert.match(
      assertExitCode(await shop.bq("workers --companion sqlite:shop.db"), 4).stderr,
      /table/,
    );
    await sqlCompanion(sqliteExecutor(database)).migrate();
  } finally {
    database.close();
  }
  await keepsState(shop, "sqlite:shop.db");
});

for (const kind of ["postgres", "mariadb"] as const) {
  test(`a companion in ${kind} keeps a pause, and a refused login shows no password`, async () => {
    const server = await startSql(kind);
    const { url } = server;
    const pool = kind === "postgres"
      ? new pg.Pool({ connectionString: url })
      : mysql.createPool(url);
    try {
      await sqlCompanion(pool instanceof pg.Pool ? pgExecutor(pool) : mysqlExecutor(pool))
        .migrate();
      await keepsState(new Shop(), url);
      const wrong = url.replace(/\/\/(.*@)?/, "//nobody:hunter22@");
      const { stderr } = assertExitCode(await new Shop().bq(["workers", "--companion", wrong]), 4);
      assert.match(stderr, /^error: .* in the companion .*nobody/);
      assert.doesNotMatch(stderr, /hunter22/);
    } finally {
      await pool.end();
      await server.stop();
    }
  }, { ignore: await absentSql(kind), sanitize: false });
}

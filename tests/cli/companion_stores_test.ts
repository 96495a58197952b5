/**
 * Tests `bq` with companions in Redis and SQL databases (`cli/setup/companions.ts`), and how
 * `pause` and `resume` wait for workers (`cli/commands/pauses.ts`).
 *
 * The _companion_ stores pauses, worker reports and _timers_ (delayed messages). A worker has
 * _followed_ a pause or resume once its report confirms the change. Exit code 4 means that the
 * companion is unreachable.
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

const bqOnRedis = (line: string, url = broker().url) =>
  runBq(line.split(" "), { env: { BQ_URL: url } });

crewTest(
  "pause and resume affect only the queue's workers, and list those that confirm",
  async (crew) => {
    const worker = await crew.worker("web-1");
    const mailWorker = await crew.worker("web-2", "mail");
    const paused = assertExitCode(await crew.bq("pause orders --reason migration --yes"));
    assert.equal(paused.stdout, "Paused 'orders'.\n  confirmed: web-1 on 'orders'\n");
    assert.equal(mailWorker.health().queues[0]!.paused, undefined);
    await worker.publish(ORDER, { shop: 7 });
    assert.match(assertExitCode(await crew.bq("workers orders")).stdout, /paused\b.*: migration/);
    assert.deepEqual(crew.handled, []);

    const [report] = valuesIn(assertExitCode(await crew.bq("resume orders --yes --json")));
    assert.equal(report.changed, true);
    assert.equal(report.followed[0].name, "web-1");
    assert.deepEqual(report.pending, []);
    await eventually(() => assert.deepEqual(crew.handled, [7]));
  },
);

test("a paused worker process is still paused after it is killed and restarted", async () => {
  const queue = `q-${crypto.randomUUID()}`;
  const program = [
    ...programOn("deno").slice(0, -1),
    join(import.meta.dirname!, "worker_program.ts"),
  ];
  const startWorker = (): Running => new Running([...program, broker().url, queue]);
  const listWorkers = async () =>
    valuesIn(assertExitCode(await bqOnRedis(`workers ${queue} --json`)))[0].workers;
  const publish = async (shop: number) =>
    assertExitCode(await bqOnRedis(`publish ${ORDER} {"shop":${shop}} --queue ${queue}`));
  let worker = startWorker();
  try {
    await publish(1);
    await worker.prints(/shop 1/);

    // The paused worker is killed without having handled order 2.
    const [{ followed }] = valuesIn(assertExitCode(await bqOnRedis(`pause ${queue} --yes --json`)));
    assert.equal(followed.length, 1);
    await publish(2);
    worker.child.kill("SIGKILL");
    assert.equal((await worker.ended).stdout, "shop 1\n");

    // Its replacement starts paused, and handles order 2 only after the resume.
    worker = startWorker();
    await eventually(async () => {
      const [only, ...more] = await listWorkers();
      return more.length === 0 && only.id !== followed[0].id && only.state === "paused";
    }, { timeoutMs: 60_000 });
    assert.equal(valuesIn(assertExitCode(await bqOnRedis(`stats ${queue} --json`)))[0].ready, 1);
    assert.match(
      assertExitCode(await bqOnRedis(`resume ${queue} --yes`)).stdout,
      /^ {2}confirmed:/m,
    );
    await worker.prints(/shop 2/);
  } finally {
    worker.child.kill("SIGKILL");
    await worker.ended;
  }
}, { ignore });

test(
  "without --companion, bq only reads timers from Redis, and still works if that is denied",
  async () => {
    const queue = `q-${crypto.randomUUID()}`;
    const client = new BabelQueue(redis(broker().url), { queue, companion: true });
    await client.publish(ORDER, { shop: 1 });
    await client.publish(ORDER, { shop: 2 }, { delayMs: 2.5 * DAY_MS });
    await client.close();
    const server = await RespClient.connect(broker().port);
    const createUserUrl = async (name: string, ...rules: string[]): Promise<string> => {
      await server.call("ACL", "SETUSER", name, "reset", "on", ">hunter22", "+@all", ...rules);
      return broker().url.replace(/\/\/(.*@)?/, `//${name}:hunter22@`);
    };
    const readOnlyUrl = await createUserUrl("reader", "-@write", "~*");
    const queueKeysOnlyUrl = await createUserUrl("limited", `~${queue}*`);
    await server.close();

    // A user who cannot write sees the timer. Its 2.5 days are rounded down.
    assert.match(
      assertExitCode(await bqOnRedis(`stats ${queue}`, readOnlyUrl)).stdout,
      / 1 +in 2d\n/,
    );
    const peeked = assertExitCode(await bqOnRedis(`peek ${queue} --json`, readOnlyUrl));
    assert.deepEqual(valuesIn(peeked).map(({ data }) => data.shop), [1, 2]);
    assert.equal(peeked.stderr, "");

    // A user who cannot read the companion's keys still sees the ready message.
    const refused = assertExitCode(await bqOnRedis(`stats ${queue} --json`, queueKeysOnlyUrl));
    const [{ ready, timers }] = valuesIn(refused);
    assert.deepEqual({ ready, timers }, { ready: 1, timers: null });
    assert.match(refused.stderr, /^warning: Cannot read the timers\. .*\n$/);
    assert.equal(
      valuesIn(assertExitCode(await bqOnRedis(`peek ${queue} --json`, queueKeysOnlyUrl))).length,
      1,
    );

    // The workers may have no companion, and would then never release a timer. So a delayed publish
    // requires an explicit companion.
    const delayed = `publish ${ORDER} {} --queue ${queue} --delay 60`;
    assert.notEqual((await bqOnRedis(delayed)).code, 0);
    assertExitCode(await bqOnRedis(`${delayed} --companion ${broker().url}`));
    assert.equal(valuesIn(assertExitCode(await bqOnRedis(`stats ${queue} --json`)))[0].timers, 2);
  },
  { ignore },
);

/** Asserts that commands can write, read and remove a pause and timers in the store at `url`. */
async function assertStoresPausesAndTimers(shop: Shop, url: string): Promise<void> {
  const given = { env: { BQ_COMPANION: url } };
  assertExitCode(await shop.bq("pause orders --reason night --yes", given));
  assert.equal(
    valuesIn(assertExitCode(await shop.bq("workers --json", given)))[0].pause.reason,
    "night",
  );
  assert.match(assertExitCode(await shop.bq("resume orders --yes", given)).stdout, /Resumed/);

  // Import three timers, release one early, and drop the other two.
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

test(
  "a companion on Redis stores pauses and timers for a different broker",
  () => assertStoresPausesAndTimers(new Shop(), broker().url),
  {
    ignore,
  },
);

test("a SQLite companion is rejected until its tables exist, and then stores pauses and timers", async () => {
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
  await assertStoresPausesAndTimers(shop, "sqlite:shop.db");
});

for (const kind of ["postgres", "mariadb"] as const) {
  test(
    `a companion in ${kind} stores pauses and timers, and a login error hides the password`,
    async () => {
      const server = await startSql(kind);
      const { url } = server;
      const pool = kind === "postgres"
        ? new pg.Pool({ connectionString: url })
        : mysql.createPool(url);
      try {
        await sqlCompanion(pool instanceof pg.Pool ? pgExecutor(pool) : mysqlExecutor(pool))
          .migrate();
        await assertStoresPausesAndTimers(new Shop(), url);
        const wrongLoginUrl = url.replace(/\/\/(.*@)?/, "//nobody:hunter22@");
        const { stderr } = assertExitCode(
          await new Shop().bq(["workers", "--companion", wrongLoginUrl]),
          4,
        );
        assert.match(stderr, /^error: .* in the companion .*nobody/);
        assert.doesNotMatch(stderr, /hunter22/);
      } finally {
        await pool.end();
        await server.stop();
      }
    },
    { ignore: await absentSql(kind), sanitize: false },
  );
}

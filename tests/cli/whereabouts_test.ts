/**
 * Tests that a plan says where it acts and whom it reaches, and that an empty answer names its causes.
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import { locationOf } from "@bq/core/operations";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { transportOf } from "../../cli/setup/brokers.ts";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis());

const PLACES: Readonly<Record<string, string>> = {
  "redis://ann:hunter22@127.0.0.1:1/3?layout=zset&prefix=shop:":
    "redis at 127.0.0.1:1, database 3, layout zset, prefix shop:",
  "amqp://ann:hunter22@127.0.0.1:1,127.0.0.1:2/shop":
    "rabbitmq at 127.0.0.1:1,127.0.0.1:2, vhost shop",
  "kafka://ann:hunter22@127.0.0.1:1?group=billing&prefix=eu.":
    "kafka at 127.0.0.1:1, prefix eu., group billing",
  "kafka://127.0.0.1:1": "kafka at 127.0.0.1:1, group babelqueue (the default)",
  "artemis://ann:hunter22@127.0.0.1:1": "artemis at 127.0.0.1:1",
  "ws://127.0.0.1:1?token=hunter22&subscription=billing":
    "pulsar at 127.0.0.1:1, namespace public/default, subscription billing",
  "sqs://eu-central-1?prefix=http://127.0.0.1:1/123456789012":
    "sqs at 127.0.0.1:1, region eu-central-1, account 123456789012",
  "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=ann;SharedAccessKey=hunter22":
    "azure-service-bus at 127.0.0.1:1",
};

test("each broker names its place without a connection, and without its login", async () => {
  for (const [url, text] of Object.entries(PLACES)) {
    const client = new BabelQueue(await transportOf(url));
    const location = locationOf(client);
    await client.close();
    assert.equal(location.text, text);
    assert.doesNotMatch(JSON.stringify(location), /hunter22|ann\b/);
  }
});

test("every plan has the label, in its colour on a terminal", async () => {
  const shop = await new Shop({ label: "production" }).fail(...orders(2));
  for (const command of ["redrive", "drop", "edit --set shop=1"]) {
    const { stdout } = assertExitCode(await shop.bq(`dlq ${command} orders.dlq --dry-run`));
    assert.match(stdout, /^Plan: .*\n {2}on \[production\] memory\n/);
  }
  const plan = "dlq drop orders.dlq --dry-run";
  const terminal = { columns: 80, env: { NO_COLOR: "" } };
  assert.ok((await shop.bq(plan, terminal)).stdout.includes("\x1b[31m[production]"));
  assert.ok((await shop.bq(`${plan} --label qa:green`, terminal)).stdout.includes("\x1b[32m[qa]"));
  const [{ label, location }] = valuesIn(
    await shop.bq(`${plan} --json`, { env: { BQ_LABEL: "qa" } }),
  );
  assert.deepEqual([label, location.broker], ["qa", "memory"]);
  assert.match(
    assertExitCode(await shop.bq(`${plan} --label qa:pink`), 2).stderr,
    /red, yellow, green, blue/,
  );
});

test("a target that the broker does not know gets a warning with the nearest name", async () => {
  const shop = await new Shop().fail(...orders(2));
  const plan = async (more: string) =>
    valuesIn(assertExitCode(await shop.bq(`dlq redrive orders.dlq --dry-run --json${more}`)))[0];
  assert.match((await plan(" --to ordres")).warnings.join(), /'ordres'.*nearest name is 'orders'/);
  const { warnings, consumers } = await plan("");
  assert.deepEqual([warnings, consumers], [[], { orders: null }]);
  assert.match(
    assertExitCode(await shop.bq("dlq ls ordres.dlq")).stderr,
    /nearest name is 'orders.dlq'/,
  );
});

test("a label does not pass to the broker of another URL", async () => {
  const { url } = broker();
  const other = "redis://127.0.0.1:1";
  const plan = ["dlq", "drop", "none.dlq", "--dry-run", "--url", url];
  const env = { BQ_URL: other, BQ_LABEL: "staging" };
  const cwd = folderWithConfig({ url: other, label: "staging" });
  assert.doesNotMatch(assertExitCode(await runBq(plan, { env, cwd })).stdout, /staging/);
  assert.match(
    assertExitCode(await runBq(plan, { env: { ...env, BQ_URL: url } })).stdout,
    /\[staging\] redis at/,
  );
}, { ignore });

test("a pause and a resume name their broker and their companion", async () => {
  const { url } = broker();
  for (const action of ["pause", "resume"]) {
    const env = { BQ_URL: url, BQ_COMPANION: url, BQ_LABEL: "qa" };
    const { stdout } = assertExitCode(await runBq([action, "orders", "--dry-run"], { env }));
    assert.match(stdout, /on \[qa\] redis at .*layout legacy\n {2}through the companion redis:/);
  }
}, { ignore });

test("a pause that leaves out a companion and reaches no worker does not exit with 0", async () => {
  const env = { BQ_URL: "redis://127.0.0.1:1", BQ_COMPANION: "redis://127.0.0.1:1" };
  const args = [`q-${crypto.randomUUID()}`, "--yes", "--url", broker().url];
  assert.match(
    assertExitCode(await runBq(["pause", ...args], { env }), 3).stderr,
    /Cannot confirm the pause/,
  );
  assertExitCode(await runBq(["resume", ...args], { env }));
  assertExitCode(await runBq(["resume", ...args], { env }), 3);
}, { ignore });

test("a look in the wrong layout names the right one, and a redrive there is refused", async () => {
  const { url } = broker();
  const queue = `q-${crypto.randomUUID()}`;
  const options = { queue, maxAttempts: 1, deadLetter: true, onEvent: () => {} };
  const worker = new BabelQueue(redis({ url, layout: "zset" }), options);
  try {
    worker.handle(ORDER, () => Promise.reject(new Error("down")));
    await worker.publish(ORDER, {});
    await worker.consume({ waitMs: 0 });
    const run = (args: string, query = "") =>
      runBq(args.split(" "), { env: { BQ_URL: url + query } });
    const dead = `${queue}.dlq`;
    for (
      const look of [
        `stats ${queue}`,
        `dlq groups ${dead}`,
        `peek ${dead}`,
        `export ${dead}`,
        `dlq redrive ${dead} -y`,
      ]
    ) {
      assert.match(
        assertExitCode(await run(look)).stderr,
        /warning: .*use layout=zset&prefix=queues:/,
        look,
      );
    }
    assert.match(
      (await run(`dlq ls ${dead}`, "?layout=zset&prefix=shop:")).stderr,
      /prefix=queues:/,
    );
    assert.match(
      assertExitCode(await run(`dlq redrive queues:${dead} -y`), 2).stderr,
      /layout=zset/,
    );
    assert.equal((await worker.size(dead)).ready, 1);

    const { stderr } = assertExitCode(await run(`dlq redrive ${dead} -y`, "?layout=zset"));
    assert.doesNotMatch(stderr, /warning/);
    assert.equal((await worker.size(queue)).ready, 1);
  } finally {
    await worker.close();
  }
}, { ignore });

test("with a companion, a plan knows that no worker consumes its target", async () => {
  const { url } = broker();
  const queue = `q-${crypto.randomUUID()}`;
  const env = { BQ_URL: url, BQ_COMPANION: url };
  assertExitCode(await runBq(["publish", ORDER, "{}", "-q", queue], { env }));
  const { stdout: stdin } = assertExitCode(await runBq(["export", queue], { env }));
  const { stderr } = assertExitCode(await runBq(["import", "-", "--dry-run"], { env, stdin }));
  assert.match(stderr, new RegExp(`warning: No running worker was found on '${queue}'`));
}, { ignore });

test("a look at a database without keys names those that have some", async () => {
  const own = await startRedis({ own: true });
  const on = (database: number) => ({ env: { BQ_URL: new URL(`/${database}`, own.url).href } });
  try {
    assertExitCode(await runBq(["publish", ORDER, "{}", "-q", "orders"], on(2)));
    assert.match(
      assertExitCode(await runBq(["stats"], on(0))).stderr,
      /Database 0 is empty; these databases have keys: 2/,
    );
  } finally {
    await own.stop();
  }
}, { ignore });

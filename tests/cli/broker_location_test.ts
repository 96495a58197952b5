/**
 * Tests that a plan names the broker that it acts on and the workers that it reaches, and that an
 * empty result lists its likely causes (`cli/steps/broker_location.ts`).
 *
 * A _plan_ is the preview of a change. A _label_ is the operator's name for a broker, such as
 * "production". Exit code 2 is a usage error, and 3 means partly done.
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { locationOf } from "@bq/core/operations";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { transportOf } from "../../cli/setup/brokers.ts";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { crewTest } from "./crew.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis());

const LOCATION_BY_URL: Readonly<Record<string, string>> = {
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

for (const [url, text] of Object.entries(LOCATION_BY_URL)) {
  test(`locationOf() returns '${text}' without connecting, and omits credentials`, async () => {
    const client = new BabelQueue(await transportOf(url));
    const location = locationOf(client);
    await client.close();
    assert.equal(location.text, text);
    assert.doesNotMatch(JSON.stringify(location), /hunter22|ann\b/);
  });
}

const DROP_PLAN = "dlq drop orders.dlq --dry-run";

function productionShop(): Promise<Shop> {
  return new Shop({ label: "production" }).fail(...orders(2));
}

for (const command of ["redrive", "drop", "edit --set shop=1"]) {
  test(`the plan of 'dlq ${command}' shows the config's label`, async () => {
    const shop = await productionShop();
    const { stdout } = assertExitCode(await shop.bq(`dlq ${command} orders.dlq --dry-run`));
    assert.match(stdout, /^Plan: .*\n {2}on \[production\] memory\n/);
  });
}

crewTest("the plans of import, timers, jobs and schedules show the label", async (crew) => {
  const client = crew.client();
  const jobs = new Jobs(client).handle(ORDER, () => Promise.reject(new Error("no stock")));
  const failedId = await jobs.publish(ORDER, {});
  await client.consume({ waitMs: 0 });
  const queuedId = await jobs.publish(ORDER, {});
  await crew.timer(1);
  await client.schedule("nightly", { nextRun: () => new Date("2100-01-01") }, ORDER, {});
  const { stdout: stdin } = assertExitCode(await crew.bq("export orders.dlq"));

  const commands = [
    "import -",
    "timers drop orders",
    "timers now orders",
    `jobs retry ${failedId}`,
    `jobs cancel ${queuedId}`,
    "schedules run nightly",
    "schedules remove nightly",
  ];
  for (const command of commands) {
    const { stdout } = assertExitCode(await crew.bq(`${command} --dry-run --label qa`, { stdin }));
    assert.match(stdout, /^ {2}on \[qa\] memory$/m, `'${command}' printed: ${stdout}`);
  }
});

test("on a terminal, the label 'production' is red, and 'qa:green' is green", async () => {
  const shop = await productionShop();
  const terminal = { columns: 80, env: { NO_COLOR: "" } };
  const red = await shop.bq(DROP_PLAN, terminal);
  assert.ok(red.stdout.includes("\x1b[31m[production]"), JSON.stringify(red.stdout));
  const green = await shop.bq(`${DROP_PLAN} --label qa:green`, terminal);
  assert.ok(green.stdout.includes("\x1b[32m[qa]"), JSON.stringify(green.stdout));
});

test("a JSON plan names the broker, and prefers BQ_LABEL to the config's label", async () => {
  const shop = await productionShop();
  const [plan] = valuesIn(await shop.bq(`${DROP_PLAN} --json`, { env: { BQ_LABEL: "qa" } }));
  assert.equal(plan.label, "qa");
  assert.equal(plan.location.broker, "memory");
});

test("--label with an unknown colour is a usage error that lists the colours", async () => {
  const shop = await productionShop();
  const { stderr } = assertExitCode(await shop.bq(`${DROP_PLAN} --label qa:pink`), 2);
  assert.match(stderr, /red, yellow, green, blue/);
});

test("a redrive plan warns only of an unknown target, and suggests the nearest name", async () => {
  const shop = await new Shop().fail(...orders(2));
  const plan = async (flags: string) =>
    valuesIn(assertExitCode(await shop.bq(`dlq redrive orders.dlq --dry-run --json${flags}`)))[0];
  assert.match((await plan(" --to ordres")).warnings.join(), /'ordres'.*nearest name is 'orders'/);
  const { warnings, consumers } = await plan("");
  assert.deepEqual(warnings, []);
  // Null means that the queue's consumers are unknown.
  assert.deepEqual(consumers, { orders: null });
});

test("dlq ls suggests the nearest name for an unknown queue", async () => {
  const shop = await new Shop().fail(...orders(2));
  assert.match(
    assertExitCode(await shop.bq("dlq ls ordres.dlq")).stderr,
    /nearest name is 'orders.dlq'/,
  );
});

test("a label is shown only if --url names the broker that it was configured for", async () => {
  const { url } = broker();
  const otherUrl = "redis://127.0.0.1:1";
  const plan = ["dlq", "drop", "none.dlq", "--dry-run", "--url", url];
  const env = { BQ_URL: otherUrl, BQ_LABEL: "staging" };
  const cwd = folderWithConfig({ url: otherUrl, label: "staging" });
  assert.doesNotMatch(assertExitCode(await runBq(plan, { env, cwd })).stdout, /staging/);
  assert.match(
    assertExitCode(await runBq(plan, { env: { ...env, BQ_URL: url } })).stdout,
    /\[staging\] redis at/,
  );
}, { ignore });

test("the plans of pause and resume name the broker and the companion", async () => {
  const { url } = broker();
  for (const action of ["pause", "resume"]) {
    const env = { BQ_URL: url, BQ_COMPANION: url, BQ_LABEL: "qa" };
    const { stdout } = assertExitCode(await runBq([action, "orders", "--dry-run"], { env }));
    assert.match(stdout, /on \[qa\] redis at .*layout legacy\n {2}through the companion redis:/);
  }
}, { ignore });

test("pause exits with 3 if it ignores BQ_COMPANION and reaches no worker", async () => {
  // BQ_COMPANION belongs to BQ_URL's broker, so it is ignored when --url names another broker.
  const env = { BQ_URL: "redis://127.0.0.1:1", BQ_COMPANION: "redis://127.0.0.1:1" };
  const args = [`q-${crypto.randomUUID()}`, "--yes", "--url", broker().url];
  assert.match(
    assertExitCode(await runBq(["pause", ...args], { env }), 3).stderr,
    /Cannot confirm the pause/,
  );

  // The first resume lifts the pause. The second changes nothing, so it cannot be confirmed.
  assertExitCode(await runBq(["resume", ...args], { env }));
  assertExitCode(await runBq(["resume", ...args], { env }), 3);
}, { ignore });

test("with the wrong Redis layout, commands name the right one, and redrive nothing", async () => {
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
    const dlq = `${queue}.dlq`;

    // The worker uses the zset layout, but these commands use the default layout.
    const commands = [
      `stats ${queue}`,
      `dlq groups ${dlq}`,
      `peek ${dlq}`,
      `export ${dlq}`,
      `dlq redrive ${dlq} -y`,
    ];
    for (const command of commands) {
      const { stderr } = assertExitCode(await run(command));
      assert.match(stderr, /warning: .*use layout=zset&prefix=queues:/, `'${command}': ${stderr}`);
    }

    // The layout is right, but the prefix is wrong.
    assert.match(
      (await run(`dlq ls ${dlq}`, "?layout=zset&prefix=shop:")).stderr,
      /prefix=queues:/,
    );

    // Naming the Redis key as the queue is refused, and the dead letter stays.
    assert.match(
      assertExitCode(await run(`dlq redrive queues:${dlq} -y`), 2).stderr,
      /layout=zset/,
    );
    assert.equal((await worker.size(dlq)).ready, 1);

    // With the right layout, the redrive succeeds.
    const { stderr } = assertExitCode(await run(`dlq redrive ${dlq} -y`, "?layout=zset"));
    assert.doesNotMatch(stderr, /warning/);
    assert.equal((await worker.size(queue)).ready, 1);
  } finally {
    await worker.close();
  }
}, { ignore });

test("with a companion, an import plan says that no worker reports on its target", async () => {
  const { url } = broker();
  const queue = `q-${crypto.randomUUID()}`;
  const env = { BQ_URL: url, BQ_COMPANION: url };
  assertExitCode(await runBq(["publish", ORDER, "{}", "-q", queue], { env }));
  const { stdout: stdin } = assertExitCode(await runBq(["export", queue], { env }));
  const { stdout } = assertExitCode(await runBq(["import", "-", "--dry-run"], { env, stdin }));
  assert.match(stdout, /no worker is reporting to the companion/);
}, { ignore });

test("stats on an empty Redis database names the databases that have keys", async () => {
  const server = await startRedis({ own: true });
  const onDatabase = (database: number) => ({
    env: { BQ_URL: new URL(`/${database}`, server.url).href },
  });
  try {
    assertExitCode(await runBq(["publish", ORDER, "{}", "-q", "orders"], onDatabase(2)));
    assert.match(
      assertExitCode(await runBq(["stats"], onDatabase(0))).stderr,
      /Database 0 is empty; these databases have keys: 2/,
    );
  } finally {
    await server.stop();
  }
}, { ignore });

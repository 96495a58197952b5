/**
 * Tests what an operator can do with timers: by the command, by a plan, and on the page.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { parseFilter, planDropTimers, planSendTimers } from "@bq/core/operations";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { PARKED_AT_MS } from "../../features/companion/timers/timer.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { linkTo, visibleText, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

const listed = async (crew: Crew, more = "") =>
  valuesIn(assertExitCode(await crew.bq(`timers list --json ${more}`.trim())));
const shops = async (crew: Crew, more?: string) =>
  (await listed(crew, more)).map(({ data }) => data?.shop);

crewTest("timers list shows every queue, and 'due' takes a duration or a time", async (crew) => {
  await Promise.all([crew.timer(1), crew.timer(2, 5 * DAY_MS), crew.timer(3, DAY_MS, "mail")]);
  assert.deepEqual(await shops(crew), [3, 1, 2]);
  assert.deepEqual(await shops(crew, "--max 2"), [3, 1]);
  assert.deepEqual(await shops(crew, "orders --where due<2d"), [1]);
  assert.deepEqual(await shops(crew, `--where due>${new Date(Date.now() + 2 * DAY_MS).toJSON()}`), [
    2,
  ]);
  assert.deepEqual(await shops(crew, "--where due<0s"), []);
  assert.throws(() => parseFilter("due:1h"), /takes > or </);
  for (const time of ["soon", "2030-02-31", "2030-01-31T09:00", "2030-01-31T25:00Z"]) {
    assert.throws(() => parseFilter(`due<${time}`), /not a duration or time/);
  }
});

crewTest("no timers command shortens a text that does not go to a terminal", async (crew) => {
  const note = "and more ".repeat(3_000) + "end";
  await crew.client().publish(ORDER, { note }, { delayMs: DAY_MS, cancelable: true });
  for (const line of ["list orders", "export orders", "drop orders --dry-run", "now orders -y"]) {
    const { stdout, stderr } = assertExitCode(await crew.bq(`timers ${line}`));
    assert.doesNotMatch(stdout + stderr, /…/, line);
    if (line.endsWith("orders")) assert.ok(stdout.includes(note), line);
  }
});

crewTest("timers drop asks, and an import of its copy restores time and id", async (crew) => {
  const [id] = [await crew.timer(1), await crew.timer(2, 2 * DAY_MS)];
  const before = assertExitCode(await crew.bq("timers export orders")).stdout;
  const line = "timers drop orders --where data.shop:1 --keep kept.ndjson";
  assertExitCode(await crew.bq(line), 2);
  assert.match(
    assertExitCode(await crew.bq(`${line} --dry-run`)).stdout,
    /drop 1 timer of 2 examined/,
  );
  assert.match((await crew.bq(line, { columns: 80, stdin: "n\n" })).stderr, /Drop 1 timer\?/);
  assert.deepEqual(await shops(crew), [1, 2]);
  assert.equal(assertExitCode(await crew.bq(`${line} --yes`)).stdout, "Dropped 1 of 1 timer.\n");
  assert.deepEqual(await shops(crew), [2]);
  assertExitCode(await crew.bq("import kept.ndjson --yes"));
  assert.equal(assertExitCode(await crew.bq("timers export orders")).stdout, before);
  await crew.client().publish(ORDER, { shop: 3 }, {
    messageId: id,
    delayMs: DAY_MS,
    cancelable: true,
  });
  assertExitCode(await crew.bq("import kept.ndjson --yes"));
  assert.deepEqual(await shops(crew), [3, 2]);
  assert.equal(await crew.client().cancel(id), true);
  const stdin = assertExitCode(await crew.bq("timers export orders")).stdout;
  assert.match(
    assertExitCode(await new Shop().bq("import - --yes", { stdin }), 1).stderr,
    /the entry is a timer.*pass --companion/s,
  );
  const undelayed = new Shop({ transport: () => memory({ like: redis() }) });
  const refused = await undelayed.bq(`publish ${ORDER} {} --delay 1h`);
  assert.match(refused.stderr, /pass --companion/);
});

crewTest("timers now sends only the chosen ones, in order and without a worker", async (crew) => {
  await crew.timer(-1, 1);
  for (let shop = 249; shop >= 0; shop--) await crew.timer(shop, (shop + 1) * DAY_MS);
  assert.match(
    assertExitCode(await crew.bq("timers now orders -w data.shop>0 -y")).stdout,
    /Sent 249 of 249/,
  );
  assert.deepEqual(await shops(crew), [-1, 0]);
  const ready = valuesIn(await crew.bq("peek orders -w state:ready -n 300 --json"));
  assert.deepEqual(
    ready.map(({ data }) => data.shop),
    Array.from({ length: 249 }, (_, at) => at + 1),
  );
});

for (const planOf of [planDropTimers, planSendTimers]) {
  crewTest(`${planOf.name} leaves what was replaced or added after the plan`, async (crew) => {
    const client = crew.client();
    const [messageId, gone] = [await crew.timer(1), await crew.timer(2), await crew.timer(3)];
    const plan = await planOf(client, "orders");
    await client.publish(ORDER, { shop: 4 }, { messageId, delayMs: DAY_MS, cancelable: true });
    await client.cancel(gone);
    await crew.timer(5, 2 * DAY_MS);
    assert.deepEqual(await plan.apply(), {
      done: 1,
      total: 3,
      failed: 0,
      missing: 2,
      stopped: false,
    });
    assert.deepEqual(await shops(crew), [4, 5]);
  });
}

crewTest(
  "a timer that is being sent cannot be cancelled, and a refused one can again",
  async (crew) => {
    const [client, id] = [crew.client(), await crew.timer(1)];
    const before = await crew.store.count("memory:orders");
    client.transport.publish =
      async () => [{ status: "failed", error: new Error(`cancelled: ${await client.cancel(id)}`) }];
    const { done, failed, error } = await (await planSendTimers(client, "orders")).apply();
    assert.deepEqual({ done, failed, why: error?.message }, {
      done: 0,
      failed: 1,
      why: "cancelled: false",
    });
    assert.deepEqual(await crew.store.count("memory:orders"), before);
    assert.equal(await client.cancel(id), true);
  },
);

crewTest("parked and unreadable timers are shown, and can be dropped", async (crew) => {
  const queue = "memory:orders";
  await crew.timer(1);
  await crew.store.put([{ id: "x", version: "x", queue, dueAtMs: 1, data: Uint8Array.of(255) }]);
  await crew.store.postpone(await crew.store.list(queue, { max: 2 }), PARKED_AT_MS);
  assert.match(assertExitCode(await crew.bq("stats")).stdout, / 2 +parked\n$/);
  await crew.timer(2);
  assert.match(
    assertExitCode(await crew.bq("timers list")).stdout,
    /parked .* too large.*\n.* parked .* unreadable/,
  );
  const [{ count, skipped }] = valuesIn(await crew.bq("timers now orders --dry-run --json"));
  assert.deepEqual({ count, skipped }, { count: 2, skipped: { unreadable: 1 } });
  assertExitCode(await crew.bq("timers drop orders -w state:parked -y"));
  assert.deepEqual(await shops(crew), [2]);
});

crewTest("an encrypted field is masked, and a plan warns of a filter on it", async (crew) => {
  const email = "q1+Zx9/AbC3dEf7GhI0jKl5MnO2pQr8StU4vWx6YzA1b";
  await crew.client().publish(ORDER, { email }, { delayMs: DAY_MS, cancelable: true });
  assert.deepEqual((await listed(crew))[0].data, { email: "[encrypted]" });
  assert.match(
    (await crew.bq("timers drop orders -w data.email:a@b.c -y")).stderr,
    /data\.email looks encrypted/,
  );
});

crewTest("a drop by filter on a queue says when matching timers remain", async (crew) => {
  await crew.timer(1);
  const drop = async (queue: string, shop: number) =>
    assertExitCode(await crew.bq(`dlq drop ${queue} -w data.shop:${shop} -y`)).stderr;
  for (const queue of ["orders", "orders.dlq"]) {
    assert.match(await drop(queue, 1), /1 matching timer remains in the companion for 'orders'/);
    assert.doesNotMatch(await drop(queue, 2), /matching timer/i);
  }
  crew.isDown = true;
  assert.match(await drop("orders", 1), /Matching timers may remain/);
});

crewTest("publish takes a time, a duration, or seconds", async (crew) => {
  const publish = (more: string) => crew.bq(`publish ${ORDER} {} -q orders ${more}`);
  const times: number[] = [];
  const cwd = folderWithConfig({
    transport: () => memory(),
    plugins: [{ name: "times", publish: ({ delayMs }, next) => (times.push(delayMs!), next()) }],
  });
  const at = new Date(Date.now() + DAY_MS).toJSON();
  for (const option of ["--delay=5m", "--delay=1.5", `--at=${at}`]) {
    assertExitCode(await runBq(["publish", ORDER, "{}", option], { cwd }));
  }
  assert.deepEqual(times.slice(0, 2), [300_000, 1_500]);
  assert.equal(Math.round(times[2]! / 3_600_000), 24);
  for (
    const wrong of ["--delay 5x", "--delay 0s", "--at 2030-01-31T09:00", `--at ${at} --delay 1`]
  ) assertExitCode(await publish(wrong), 2);
  assert.match(assertExitCode(await publish("--at 2001-01-01")).stderr, /is in the past/);
});

crewTest("a companion belongs to the URL that it was configured with", async (crew) => {
  // Listing timers does not connect to the broker.
  const [own, other] = ["amqp://127.0.0.1/own", "amqp://127.0.0.1/other"];
  const cwd = folderWithConfig({ url: own, options: { companion: crew.companion("tool") } });
  const list = ["timers", "list"];
  assertExitCode(await runBq([...list, "--url", own], { cwd }));
  for (
    const ran of [
      await runBq([...list, "--url", other], { cwd }),
      await runBq(list, { cwd, env: { BQ_URL: other } }),
      await runBq([...list, "--url", other], {
        env: { BQ_URL: own, BQ_COMPANION: "sqlite:own.db" },
      }),
    ]
  ) {
    assert.match(
      assertExitCode(ran, 2).stderr,
      /belongs with a different broker URL[^]*without the workers' companion/,
    );
  }
});

crewTest("a companion applies to its broker under any login, and to no other", async (crew) => {
  const own = "amqp://127.0.0.1:1/own";
  const codes = {
    "amqp://ops:made-up@127.0.0.1:1/own": 0,
    "amqp://localhost:1,localhost:2/own": 0,
    "amqp://127.0.0.1:2/own": 2,
    "amqp://127.0.0.1:1/other": 2,
    "kafka://127.0.0.1:1": 2,
  };
  const list = async (url: string, config: object, env: Record<string, string> = {}) => {
    const options = env["BQ_COMPANION"] ? {} : { companion: crew.companion("tool") };
    const cwd = folderWithConfig({ ...config, options });
    return await runBq(["timers", "list", ...url ? ["--url", url] : []], { cwd, env });
  };
  for (const [url, code] of Object.entries(codes)) {
    assertExitCode(await list("", { url: own }, { BQ_URL: url }), code);
    assertExitCode(await list(url, { transport: () => rabbitmq(own) }), code);
    assertExitCode(await list(url, {}, { BQ_URL: own }), code);
    assertExitCode(await list(url, {}));
    const { stderr } = await list(url, {}, { BQ_URL: own, BQ_COMPANION: "sqlite:own.db" });
    assert.equal(stderr.includes("belongs with a different broker URL"), code !== 0);
  }
  assertExitCode(await list("kafka://127.0.0.1:1?group=a", { url: "kafka://127.0.0.1:1?group=b" }));
});

crewTest("the command and the page show a schedule with its next time", async (crew) => {
  const visit = new Visit({}, memory(), { companion: crew.companion("page") });
  try {
    await visit.bq.schedule("nightly", { nextRun: () => new Date("2100-01-01") }, ORDER, {});
    assert.match(
      assertExitCode(await crew.bq("timers list")).stdout,
      /orders +nightly .* 2100-01-01T00:00:00Z/,
    );
    assert.deepEqual(await listed(crew, "mail"), []);
    for (const path of ["/", "/messages?queue=orders&timers=true"]) {
      assert.match(
        visibleText(await visit.get(path)),
        /1 schedule .* nightly .* 2100-01-01 00:00:00 UTC/,
      );
    }
    assert.match(
      assertExitCode(await crew.bq("timers drop orders -y")).stderr,
      /a schedule's next tick/,
    );
    assert.deepEqual((await listed(crew)).map(({ name }) => name), ["nightly"]);
  } finally {
    await visit.bq.close();
  }
});

crewTest("the page exports, drops and sends timers", async (crew) => {
  const visit = new Visit({}, memory(), { companion: crew.companion("page") });
  try {
    for (const shop of [1, 2, 3]) await crew.timer(shop, shop * DAY_MS);
    const page = await visit.get("/messages?queue=orders&timers=true&where=data.shop:1");
    const [first, { ref }] = await listed(crew);
    assert.equal(JSON.parse((await visit.get(linkTo("export", page))).text).dueAtMs, first.dueAtMs);
    assert.equal((await visit.post(linkTo("plan", page), { action: "redrive" })).status, 400);
    assert.match(
      await visit.apply(await visit.post(linkTo("plan", page), { action: "drop" })),
      /1 of 1 dropped/,
    );
    const picked = await visit.post("/plan?queue=orders&timers=true&picked=true", {
      action: "now",
      ref,
    });
    assert.match(await visit.apply(picked), /Send 1 timer .* 1 of 1 sent/);
    assert.deepEqual(await shops(crew), [3]);
    assert.equal((await visit.bq.size()).ready, 1);
  } finally {
    await visit.bq.close();
  }
});

/**
 * Tests how an operator lists, drops and sends timers: with `cli/commands/timers.ts`, with the
 * plans of `features/operations/changing/timer_writers.ts`, and in the inspector.
 *
 * A _timer_ is a delayed message that waits in the companion. It is _parked_ if it cannot be
 * published. `crew.timer(n)` stores a timer with the data `{ shop: n }`, by default on `orders` and
 * due in a day. Exit code 2 is a usage error.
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
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, type Ran, runBq, valuesIn } from "./command.ts";
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { linkTo, visibleText, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

const listTimers = async (crew: Crew, args = "") =>
  valuesIn(assertExitCode(await crew.bq(`timers list --json ${args}`.trim())));
const shopsWithTimers = async (crew: Crew, args?: string) =>
  (await listTimers(crew, args)).map(({ data }) => data?.shop);

crewTest("timers list covers all queues, and applies --max and a due filter", async (crew) => {
  await Promise.all([crew.timer(1), crew.timer(2, 5 * DAY_MS), crew.timer(3, DAY_MS, "mail")]);
  // The queue `mail` is listed before `orders`.
  assert.deepEqual(await shopsWithTimers(crew), [3, 1, 2]);
  assert.deepEqual(await shopsWithTimers(crew, "--max 2"), [3, 1]);
  assert.deepEqual(await shopsWithTimers(crew, "orders --where due<2d"), [1]);
  const inTwoDays = new Date(Date.now() + 2 * DAY_MS).toJSON();
  assert.deepEqual(await shopsWithTimers(crew, `--where due>${inTwoDays}`), [2]);
  assert.deepEqual(await shopsWithTimers(crew, "--where due<0s"), []);
});

const INVALID_DUE_FILTERS = [
  { what: "no comparison", filter: "due:1h", error: /takes > or </ },
  { what: "a word", filter: "due<soon", error: /not a duration or time/ },
  { what: "an impossible date", filter: "due<2030-02-31", error: /not a duration or time/ },
  { what: "no time zone", filter: "due<2030-01-31T09:00", error: /not a duration or time/ },
  { what: "an impossible hour", filter: "due<2030-01-31T25:00Z", error: /not a duration or time/ },
];

for (const { what, filter, error } of INVALID_DUE_FILTERS) {
  test(`parseFilter() rejects a due term with ${what}`, () => {
    assert.throws(() => parseFilter(filter), error);
  });
}

crewTest("no timers command truncates long text when it writes to a pipe", async (crew) => {
  const note = "and more ".repeat(3_000) + "end";
  await crew.client().publish(ORDER, { note }, { delayMs: DAY_MS, cancelable: true });
  const commands = [
    { line: "list orders", printsData: true },
    { line: "export orders", printsData: true },
    { line: "drop orders --dry-run", printsData: false },
    { line: "now orders -y", printsData: false },
  ];
  for (const { line, printsData } of commands) {
    const { stdout, stderr } = assertExitCode(await crew.bq(`timers ${line}`));
    assert.doesNotMatch(stdout + stderr, /…/, `'${line}' printed an ellipsis`);
    if (printsData) {
      assert.ok(stdout.includes(note), `'${line}' omits the note: ${stdout.slice(0, 500)}`);
    }
  }
});

crewTest(
  "timers drop needs consent, and importing its --keep file restores the timer",
  async (crew) => {
    const id = await crew.timer(1);
    await crew.timer(2, 2 * DAY_MS);
    const before = assertExitCode(await crew.bq("timers export orders")).stdout;
    const line = "timers drop orders --where data.shop:1 --keep kept.ndjson";

    // Nothing is dropped in a pipe without --yes, in a dry run, or if the operator answers no.
    assertExitCode(await crew.bq(line), 2);
    assert.match(
      assertExitCode(await crew.bq(`${line} --dry-run`)).stdout,
      /drop 1 timer of 2 examined/,
    );
    assert.match((await crew.bq(line, { columns: 80, stdin: "n\n" })).stderr, /Drop 1 timer\?/);
    assert.deepEqual(await shopsWithTimers(crew), [1, 2]);

    // After a drop and an import, the export is identical, including ids and due times.
    assert.equal(assertExitCode(await crew.bq(`${line} --yes`)).stdout, "Dropped 1 of 1 timer.\n");
    assert.deepEqual(await shopsWithTimers(crew), [2]);
    assertExitCode(await crew.bq("import kept.ndjson --yes"));
    assert.equal(assertExitCode(await crew.bq("timers export orders")).stdout, before);

    // An import does not overwrite a newer timer with the same id.
    await crew.client().publish(ORDER, { shop: 3 }, {
      messageId: id,
      delayMs: DAY_MS,
      cancelable: true,
    });
    assertExitCode(await crew.bq("import kept.ndjson --yes"));
    assert.deepEqual(await shopsWithTimers(crew), [3, 2]);
    assert.equal(await crew.client().cancel(id), true);
  },
);

crewTest("importing a timer without a companion fails, and suggests --companion", async (crew) => {
  await crew.timer(2, 2 * DAY_MS);
  const stdin = assertExitCode(await crew.bq("timers export orders")).stdout;
  assert.match(
    assertExitCode(await new Shop().bq("import - --yes", { stdin }), 1).stderr,
    /the entry is a timer.*pass --companion/s,
  );
});

test("publish --delay suggests --companion if the broker cannot delay messages", async () => {
  const shop = new Shop({ transport: () => memory({ like: redis() }) });
  const refused = await shop.bq(`publish ${ORDER} {} --delay 1h`);
  assert.match(refused.stderr, /pass --companion/);
});

crewTest(
  "timers now sends only matching timers, earliest first, without a worker",
  async (crew) => {
    // Shop -1 is due but does not match. The other timers are stored latest first.
    await crew.timer(-1, 1);
    for (let shop = 249; shop >= 0; shop--) await crew.timer(shop, (shop + 1) * DAY_MS);
    assert.match(
      assertExitCode(await crew.bq("timers now orders -w data.shop>0 -y")).stdout,
      /Sent 249 of 249/,
    );
    assert.deepEqual(await shopsWithTimers(crew), [-1, 0]);
    const ready = valuesIn(await crew.bq("peek orders -w state:ready -n 300 --json"));
    assert.deepEqual(
      ready.map(({ data }) => data.shop),
      Array.from({ length: 249 }, (_, index) => index + 1),
    );
  },
);

for (const createPlan of [planDropTimers, planSendTimers]) {
  crewTest(`${createPlan.name}() skips timers replaced or added after planning`, async (crew) => {
    const client = crew.client();
    const replacedId = await crew.timer(1);
    const cancelledId = await crew.timer(2);
    await crew.timer(3);
    const plan = await createPlan(client, "orders");
    await client.publish(ORDER, { shop: 4 }, {
      messageId: replacedId,
      delayMs: DAY_MS,
      cancelable: true,
    });
    await client.cancel(cancelledId);
    await crew.timer(5, 2 * DAY_MS);

    // Of the three planned timers, only shop 3's is unchanged.
    assert.deepEqual(await plan.apply(), {
      done: 1,
      total: 3,
      failed: 0,
      missing: 2,
      stopped: false,
    });
    assert.deepEqual(await shopsWithTimers(crew), [4, 5]);
  });
}

crewTest(
  "cancel() returns false while a timer is being sent, and true after the send has failed",
  async (crew) => {
    const client = crew.client();
    const id = await crew.timer(1);
    const before = await crew.store.count("memory:orders");
    // The publish fails, and its error carries the result of a `cancel()` during the send.
    client.transport.publish = async () => {
      const wasCancelled = await client.cancel(id);
      return [{ status: "failed", error: new Error(`cancelled: ${wasCancelled}`) }];
    };
    const { done, failed, error } = await (await planSendTimers(client, "orders")).apply();
    assert.deepEqual({ done, failed }, { done: 0, failed: 1 });
    assert.equal(error?.message, "cancelled: false");
    assert.deepEqual(await crew.store.count("memory:orders"), before);
    assert.equal(await client.cancel(id), true);
  },
);

crewTest("parked and unreadable timers are shown, and can be dropped", async (crew) => {
  // Park a valid timer and a timer whose bytes cannot be decoded.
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

  // `timers now` would send both readable timers, including the parked one.
  const [{ count, skipped }] = valuesIn(await crew.bq("timers now orders --dry-run --json"));
  assert.deepEqual({ count, skipped }, { count: 2, skipped: { unreadable: 1 } });
  assertExitCode(await crew.bq("timers drop orders -w state:parked -y"));
  assert.deepEqual(await shopsWithTimers(crew), [2]);
});

crewTest("timers list masks an encrypted field, and drop warns of a filter on it", async (crew) => {
  const email = "q1+Zx9/AbC3dEf7GhI0jKl5MnO2pQr8StU4vWx6YzA1b";
  await crew.client().publish(ORDER, { email }, { delayMs: DAY_MS, cancelable: true });
  assert.deepEqual((await listTimers(crew))[0].data, { email: "[encrypted]" });
  assert.match(
    (await crew.bq("timers drop orders -w data.email:a@b.c -y")).stderr,
    /data\.email looks encrypted/,
  );
});

crewTest("dlq drop with a filter warns if matching timers remain, or may remain", async (crew) => {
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

test("publish accepts --delay as a duration or in seconds, and --at as a time", async () => {
  const delaysMs: number[] = [];
  const cwd = folderWithConfig({
    transport: () => memory(),
    plugins: [{
      name: "times",
      publish: ({ delayMs }, next) => {
        delaysMs.push(delayMs!);
        return next();
      },
    }],
  });
  const tomorrow = new Date(Date.now() + DAY_MS).toJSON();
  for (const option of ["--delay=5m", "--delay=1.5", `--at=${tomorrow}`]) {
    assertExitCode(await runBq(["publish", ORDER, "{}", option], { cwd }));
  }
  assert.deepEqual(delaysMs.slice(0, 2), [300_000, 1_500]);
  // The delay of --at depends on when the command ran, so compare whole hours.
  assert.equal(Math.round(delaysMs[2]! / 3_600_000), 24);
});

const INVALID_DELAYS = [
  { what: "a --delay with an unknown unit", flags: "--delay 5x" },
  { what: "a --delay of zero", flags: "--delay 0s" },
  { what: "--at without a time zone", flags: "--at 2030-01-31T09:00" },
  { what: "--at with --delay", flags: `--at ${new Date(Date.now() + DAY_MS).toJSON()} --delay 1` },
];

for (const { what, flags } of INVALID_DELAYS) {
  crewTest(`publish rejects ${what}`, async (crew) => {
    assertExitCode(await crew.bq(`publish ${ORDER} {} -q orders ${flags}`), 2);
  });
}

crewTest("publish succeeds with a warning if --at is in the past", async (crew) => {
  const { stderr } = assertExitCode(await crew.bq(`publish ${ORDER} {} -q orders --at 2001-01-01`));
  assert.match(stderr, /is in the past/);
});

crewTest("timers list refuses a companion that was configured for another broker", async (crew) => {
  // Listing timers does not connect to the broker.
  const ownUrl = "amqp://127.0.0.1/own";
  const otherUrl = "amqp://127.0.0.1/other";
  const cwd = folderWithConfig({ url: ownUrl, options: { companion: crew.companion("tool") } });
  const list = ["timers", "list"];
  assertExitCode(await runBq([...list, "--url", ownUrl], { cwd }));

  const refusal = /belongs with a different broker URL[^]*without the workers' companion/;
  const flagOverConfig = await runBq([...list, "--url", otherUrl], { cwd });
  assert.match(assertExitCode(flagOverConfig, 2).stderr, refusal);

  const envOverConfig = await runBq(list, { cwd, env: { BQ_URL: otherUrl } });
  assert.match(assertExitCode(envOverConfig, 2).stderr, refusal);

  const env = { BQ_URL: ownUrl, BQ_COMPANION: "sqlite:own.db" };
  const flagOverEnv = await runBq([...list, "--url", otherUrl], { env });
  assert.match(assertExitCode(flagOverEnv, 2).stderr, refusal);
});

interface BrokerSettings {
  readonly urlFlag?: string;
  readonly config?: object;
  readonly env?: Record<string, string>;
}

/** Runs `timers list`. The config has the crew's companion, unless `BQ_COMPANION` is set. */
function listWith(crew: Crew, { urlFlag, config = {}, env = {} }: BrokerSettings): Promise<Ran> {
  const options = env["BQ_COMPANION"] ? {} : { companion: crew.companion("tool") };
  const cwd = folderWithConfig({ ...config, options });
  return runBq(["timers", "list", ...urlFlag ? ["--url", urlFlag] : []], { cwd, env });
}

const OWN_URL = "amqp://127.0.0.1:1/own";
const OVERRIDING_URLS = [
  { what: "another login", url: "amqp://ops:made-up@127.0.0.1:1/own", code: 0 },
  { what: "its host among several", url: "amqp://localhost:1,localhost:2/own", code: 0 },
  { what: "another port", url: "amqp://127.0.0.1:2/own", code: 2 },
  { what: "another vhost", url: "amqp://127.0.0.1:1/other", code: 2 },
  { what: "another kind of broker", url: "kafka://127.0.0.1:1", code: 2 },
];

for (const { what, url, code } of OVERRIDING_URLS) {
  const outcome = code === 0 ? "used" : "refused";
  crewTest(`a broker's companion is ${outcome} for a URL with ${what}`, async (crew) => {
    const transport = () => rabbitmq(OWN_URL);
    assertExitCode(await listWith(crew, { config: { url: OWN_URL }, env: { BQ_URL: url } }), code);
    assertExitCode(await listWith(crew, { urlFlag: url, config: { transport } }), code);
    assertExitCode(await listWith(crew, { urlFlag: url, env: { BQ_URL: OWN_URL } }), code);

    // A companion that was configured without a broker applies to any URL.
    assertExitCode(await listWith(crew, { urlFlag: url }));

    const env = { BQ_URL: OWN_URL, BQ_COMPANION: "sqlite:own.db" };
    const { stderr } = await listWith(crew, { urlFlag: url, env });
    assert.equal(stderr.includes("belongs with a different broker URL"), code !== 0, stderr);
  });
}

crewTest("a broker's companion is used for a URL with another consumer group", async (crew) => {
  const config = { url: "kafka://127.0.0.1:1?group=b" };
  assertExitCode(await listWith(crew, { urlFlag: "kafka://127.0.0.1:1?group=a", config }));
});

crewTest("timers list and the inspector show a schedule with its next run", async (crew) => {
  const visit = new Visit({}, memory(), { companion: crew.companion("page") });
  try {
    await visit.bq.schedule("nightly", { nextRun: () => new Date("2100-01-01") }, ORDER, {});
    assert.match(
      assertExitCode(await crew.bq("timers list")).stdout,
      /orders +nightly .* 2100-01-01T00:00:00Z/,
    );
    assert.deepEqual(await listTimers(crew, "mail"), []);
    for (const path of ["/", "/messages?queue=orders&timers=true"]) {
      const text = visibleText(await visit.get(path));
      assert.match(text, /1 schedule .* nightly .* 2100-01-01 00:00:00 UTC/, `${path}: ${text}`);
    }

    // A drop leaves the timer of the next run, and the schedule.
    assert.match(
      assertExitCode(await crew.bq("timers drop orders -y")).stderr,
      /leaves the next tick of each schedule \('nightly'\)/,
    );
    assert.equal((await listTimers(crew)).length, 2);
  } finally {
    await visit.bq.close();
  }
});

crewTest(
  "the inspector exports, drops and sends timers, but does not redrive them",
  async (crew) => {
    const visit = new Visit({}, memory(), { companion: crew.companion("page") });
    try {
      for (const shop of [1, 2, 3]) await crew.timer(shop, shop * DAY_MS);

      // Export and drop shop 1's timer, selected by a filter.
      const page = await visit.get("/messages?queue=orders&timers=true&where=data.shop:1");
      const [first, second] = await listTimers(crew);
      const exported = await visit.get(linkTo("export", page));
      assert.equal(JSON.parse(exported.text).dueAtMs, first.dueAtMs);
      assert.equal((await visit.post(linkTo("plan", page), { action: "redrive" })).status, 400);
      assert.match(
        await visit.apply(await visit.post(linkTo("plan", page), { action: "drop" })),
        /1 of 1 dropped/,
      );

      // Send shop 2's timer, selected by its `ref`.
      const picked = await visit.post("/plan?queue=orders&timers=true&picked=true", {
        action: "now",
        ref: second.ref,
      });
      assert.match(await visit.apply(picked), /Send 1 timer .* 1 of 1 sent/);
      assert.deepEqual(await shopsWithTimers(crew), [3]);
      assert.equal((await visit.bq.size()).ready, 1);
    } finally {
      await visit.bq.close();
    }
  },
);

/**
 * Tests the commands that use a companion: workers, pauses and timers.
 *
 * @module
 * @level short
 */

import { RateLimitError } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { barsOf, planPause, planResume, stats } from "@bq/core/operations";
import assert from "node:assert/strict";
import { chartLines } from "../../cli/terminal/work_chart.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { assertExitCode, type Surroundings, valuesIn } from "./command.ts";
import { crewTest, DAY_MS } from "./crew.ts";
import { ORDER, Shop } from "./shop.ts";

const namesOf = (workers: readonly { name: string }[]): string[] => workers.map(({ name }) => name);

crewTest("workers shows who runs what, and the counts, but no payload", async (crew) => {
  const producer = crew.client();
  for (const data of [{ shop: 1 }, { shop: 2 }, { fail: true }]) {
    await producer.publish(ORDER, data);
  }
  const id = await producer.publish(ORDER, { hang: true, card: "4111-secret" });
  await crew.worker("web-1");
  await eventually(async () => {
    const { stdout } = assertExitCode(await crew.bq("workers"));
    assert.match(
      stdout,
      /^orders {2}working\. 1 worker, 1 running handler\.\n.*\nweb-1 +working +\d+s +1\/2 +2 +1\n/,
    );
    assert.match(stdout, new RegExp(`${id} +${ORDER} +1 +\\d+s +web-1`));
    assert.match(stdout, /Last hour: 2 handled, 1 failed[^]*Last day: 2 handled, 1 failed/);
  });
  const ran = assertExitCode(await crew.bq("workers orders mail --json"));
  const [orders, mail] = valuesIn(ran);
  assert.equal(orders.workers[0].running[0].messageId, id);
  const { status, ...rest } = mail;
  assert.deepEqual(rest, { queue: "mail", pause: null, workers: [], minutes: [] });
  assert.equal(status.state, "idle");
  assert.doesNotMatch(ran.stdout, /4111-secret/);
});

test("a chart ends with the present minute, and scales each line to its peak", () => {
  const nowMs = 10 * DAY_MS + 30_000;
  const minute = (ago: number, handled: number, failed = 0) => (
    { minuteMs: 10 * DAY_MS - ago * 60_000, handled, failed }
  );
  const minutes = [
    minute(1_440, 9),
    minute(60, 5),
    minute(59, 800),
    minute(1, 1, 3),
    minute(-1, 400),
  ];
  assert.deepEqual(barsOf(minutes, nowMs, 2, 1), [minute(1, 1, 3), minute(0, 400)]);
  const lines = chartLines(minutes, nowMs).map((parts) =>
    parts.map((part) => typeof part === "string" ? part : part.text).join("")
  );
  assert.equal(lines[1], `  handled █${"·".repeat(57)}▁▄ █ 800`);
  assert.equal(lines[2], `  failed  ${"·".repeat(58)}█· █ 3`);
  assert.match(lines[3]!, /^Last day: 1,206 handled, 3 failed/);
});

crewTest("workers lists ten running messages on a terminal, and all in a pipe", async (crew) => {
  const nowMs = Date.now();
  const running = Array.from(
    { length: 15 },
    (_, n) => ({ urn: "urn:babel:a:b", messageId: `job-${n}`, attempt: 1, sinceMs: nowMs }),
  );
  const queue = { queue: "orders", fullName: "memory:orders", state: "working" };
  const queues = [{ ...queue, concurrency: 15, runningCount: 15, running }];
  const row = JSON.stringify({ v: 1, id: "1", name: "busy", scope: "memory:", queues });
  await crew.store.report({ id: "1", row, nowMs, untilMs: nowMs + DAY_MS, counts: [] });
  const listed = async (given: Surroundings): Promise<number | undefined> =>
    assertExitCode(await crew.bq("workers", given)).stdout.match(/^job-/gm)?.length;
  assert.deepEqual({ terminal: await listed({ columns: 80 }), pipe: await listed({}) }, {
    terminal: 10,
    pipe: 15,
  });
});

crewTest("pause asks first, and takes one queue or --all", async (crew) => {
  assert.match(assertExitCode(await crew.bq("pause orders"), 2).stderr, /pass --yes/);
  for (const line of ["pause -y", "resume -y", "pause orders --all -y", "pause -y "]) {
    assertExitCode(await crew.bq(line), 2);
  }
  assertExitCode(await crew.bq("pause orders", { columns: 80, stdin: "n\n" }), 1);
  assert.match(
    assertExitCode(await crew.bq("pause --all --dry-run")).stdout,
    /Plan: pause all queues/,
  );
  assert.deepEqual(await crew.store.pauses(), []);

  const { stderr } = assertExitCode(await crew.bq("pause ordres", { columns: 80, stdin: "y\n" }));
  assert.match(stderr, /warning: No worker that uses this companion is consuming 'ordres'/);
  assert.match(assertExitCode(await crew.bq("workers")).stdout, /^ordres {2}paused\. An operator/);
});

crewTest("a second pause keeps the start and the reason of the first", async (crew) => {
  const admin = await companionAdmin(crew.client());
  assertExitCode(await crew.bq("pause orders --reason first -y"));
  const [first] = await admin.pauses();
  assert.match(assertExitCode(await crew.bq("pause orders -y")).stdout, /Already paused/);
  assert.deepEqual(await admin.pauses(), [first]);
  assertExitCode(await crew.bq("pause orders --reason second -y"));
  assert.deepEqual(await admin.pauses(), [{ ...first, reason: "second" }]);
});

crewTest("resume says which pause still holds", async (crew) => {
  assertExitCode(await crew.bq("pause --all -y"));
  assert.match(
    assertExitCode(await crew.bq("resume orders -y"), 1).stderr,
    /because all queues are/,
  );
  assertExitCode(await crew.bq("pause mail -y"));
  assert.match(assertExitCode(await crew.bq("resume --all -y"), 3).stderr, /'mail' stays paused/);
  assertExitCode(await crew.bq("resume mail -y"));
  assert.match(assertExitCode(await crew.bq("resume mail -y")).stdout, /No pause was set/);
});

crewTest(
  "a worker that does not follow is pending, also after a stop or an outage",
  async (crew) => {
    const queues = [{ queue: "orders", fullName: "memory:orders", state: "working" }];
    const row = JSON.stringify({ v: 1, id: "1", name: "frozen", scope: "memory:", queues });
    const nowMs = Date.now();
    await crew.store.report({ id: "1", row, nowMs, untilMs: nowMs + DAY_MS, counts: [] });
    const client = crew.client();
    const late = await (await planPause(client, "orders")).apply({ waitMs: 0 });
    assert.deepEqual([late.followed, namesOf(late.pending)], [[], ["frozen"]]);
    await (await planResume(client, "orders")).apply();

    const stop = new AbortController();
    const running = crew.bq("pause orders -y", { signal: stop.signal });
    await eventually(async () => (await crew.store.pauses()).length === 1);
    stop.abort();
    const { stdout, stderr } = assertExitCode(await running, 130);
    assert.match(stdout, /Paused 'orders'.\n {2}not confirmed: frozen/);
    assert.doesNotMatch(stderr, /Nothing was changed/);

    const applying = (await planPause(client, null)).apply({ waitMs: DAY_MS });
    await eventually(async () => (await crew.store.pauses()).length === 2);
    crew.isDown = true;
    assert.match((await applying).error!.message, /no route/);
  },
);

test("without a companion the commands say what is missing", async () => {
  const shop = Shop.withoutCompanion();
  for (const line of ["workers", "pause q -y", "resume --all", "timers run", "peek q --timers"]) {
    const { stdout, stderr } = assertExitCode(await shop.bq(line), 2);
    assert.deepEqual([
      stdout,
      /on 'memory' without the workers' companion.*--companion/.test(stderr),
    ], [
      "",
      true,
    ]);
  }
  assert.doesNotMatch(assertExitCode(await shop.bq("stats orders")).stdout, /TIMERS|unknown/);
});

test("a wrong companion is a usage error that shows no password", async () => {
  const shop = new Shop();
  const urls = [
    "http://app:hunter22@127.0.0.1",
    "app:hunter22@127.0.0.1",
    "postgres://a:hunter22#@:x",
    "sqlite:absent.db",
  ];
  for (const url of urls) {
    const asOption = assertExitCode(await shop.bq(["workers", "--companion", url]), 2);
    const asVariable = assertExitCode(await shop.bq("workers", { env: { BQ_COMPANION: url } }), 2);
    assert.equal(asOption.stderr, asVariable.stderr);
    assert.match(asOption.stderr, /companion/);
    assert.doesNotMatch(asOption.stderr, /hunter22/);
  }
});

crewTest("stats and peek show timers with their time", async (crew) => {
  const [later, sooner] = [await crew.timer(1, 5.5 * DAY_MS), await crew.timer(2, 3.5 * DAY_MS)];
  // The broker does not list a queue that has nothing but timers.
  const { stdout } = assertExitCode(await crew.bq("stats"));
  assert.match(stdout, /TIMERS +NEXT DUE\norders +0 +2 +0 .* 2 +in 3d\n$/);
  const ready = await crew.client().publish(ORDER, { shop: 3 });
  const [row] = valuesIn(assertExitCode(await crew.bq("stats orders --json")));
  assert.deepEqual([row.ready, row.delayed, row.timers], [1, 2, 2]);

  const found = valuesIn(assertExitCode(await crew.bq("peek orders --json")));
  assert.deepEqual(found.map(({ id }) => id), [ready, sooner, later]);
  assert.deepEqual([found[0].dueAtMs, found[1].dueAtMs], [undefined, row.nextDueAtMs]);
  const one = assertExitCode(await crew.bq("peek orders --timers --where data.shop:1")).stdout;
  assert.match(one, new RegExp(`^TIMER .*\n${later} +${ORDER} +in 5d +\\S+Z +{"shop":1}\n$`));
  assert.match(
    assertExitCode(await crew.bq("peek orders --max 1")).stderr,
    /also has 2 timers \(next due in 3d/,
  );
  assert.equal(valuesIn(assertExitCode(await crew.bq("peek orders --max 2 --json"))).length, 2);
});

crewTest(
  "a companion that is down gives 'unknown', and is not asked for each queue",
  async (crew) => {
    await crew.timer(1);
    await crew.client().publish(ORDER, { shop: 2 });
    crew.isDown = true;
    const counted = assertExitCode(await crew.bq("stats"), 3);
    assert.match(counted.stdout, /\norders +≥ 1 +unknown +0 .* unknown +unknown\n$/);
    const json = assertExitCode(await crew.bq("stats --json"), 3);
    assert.equal(valuesIn(json)[0].timers, null);
    const peeked = assertExitCode(await crew.bq("peek orders"), 3);
    assert.match(peeked.stdout, /"shop":2/);
    const ofLine =
      /^warning: .*may be incomplete: if 'orders' is a fair queue, .* could not be read\. .*\n/;
    assert.match(peeked.stderr, ofLine);
    for (const { stdout, stderr } of [counted, json, peeked]) {
      assert.match(
        stderr.replace(ofLine, ""),
        /^warning: Cannot read the timers\. .*no route.*\n$/,
      );
      assert.doesNotMatch(stdout + stderr, /hunter22/);
    }
    for (const line of ["workers", "pause orders -y", "timers run", "peek orders --timers"]) {
      const { stdout, stderr } = assertExitCode(await crew.bq(line), 4);
      assert.match(stdout + stderr, /^error: .* in the companion .*\n$/);
    }

    crew.refused = 0;
    const queues = Array.from({ length: 40 }, (_, at) => `q${at}`);
    assert.ok((await stats(crew.client(), { queues })).every(({ timers }) => timers === null));
    assert.ok(crew.refused <= 8, `${crew.refused} calls`);
  },
);

crewTest("a timer is no dead letter, and no writer or export touches it", async (crew) => {
  await crew.timer(1, DAY_MS, "orders.dlq");
  const client = crew.client("producer", { onUnknownUrn: "dead_letter" });
  const fail = async (): Promise<void> => {
    await client.publish(ORDER, { shop: 2 });
    await client.consume({ waitMs: 0 });
  };
  await fail();
  assert.equal(valuesIn(assertExitCode(await crew.bq("stats orders --json")))[0].deadLetters, 1);
  for (const line of ["export orders.dlq", "dlq ls orders.dlq --json"]) {
    assert.equal(valuesIn(assertExitCode(await crew.bq(line))).length, 1);
  }
  for (const action of ["drop", "redrive"]) {
    const [report] = valuesIn(assertExitCode(await crew.bq(`dlq ${action} orders.dlq -y --json`)));
    assert.deepEqual([report.examined, report.done, report.skipped], [1, 1, {}]);
    await fail();
  }
  assert.equal((await client.size("orders.dlq")).timers, 1);
});

crewTest("timers run releases the due timers of its queues until it is stopped", async (crew) => {
  const client = crew.client();
  await Promise.all([crew.timer(1, 1), crew.timer(2), crew.timer(3, 1, "mail")]);
  for (const [line, queue] of [["timers run orders", "orders"], ["timers run", "mail"]] as const) {
    assert.equal((await client.size(queue)).ready, 0);
    const stop = new AbortController();
    const running = crew.bq(line, { signal: stop.signal });
    await eventually(async () => (await client.size(queue)).ready === 1).finally(() =>
      stop.abort()
    );
    assert.equal(assertExitCode(await running).stdout, "Released 1 timer.\n");
  }
  assert.equal((await client.size("orders")).timers, 1);
});

crewTest("a resume names the pause of a 429, which it cannot end", async (crew) => {
  const worker = await crew.worker("refused");
  worker.handle("urn:babel:parcels:book", () => Promise.reject(new RateLimitError(DAY_MS)));
  await worker.publish("urn:babel:parcels:book", {});
  await eventually(async () => `${await crew.store.workers(Date.now())}`.includes("retryAfter"));
  const { stdout } = assertExitCode(await crew.bq("resume orders -y"));
  assert.match(stdout, /still paused: refused on 'orders', .*RateLimitError/);
  assert.doesNotMatch(stdout, /confirmed/);
});

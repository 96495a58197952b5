/**
 * Tests the commands that use a companion (`workers.ts`, `pauses.ts`, `timers.ts`, `stats.ts` and
 * `peek.ts` in `cli/commands/`).
 *
 * The _companion_ stores worker reports, pauses and _timers_ (delayed messages). A `crew` shares
 * one broker and one companion between the command and its clients. `hunter22` is a password that
 * must never be printed.
 *
 * Exit codes: 1 failed or declined, 2 usage error, 3 partly done, 4 unreachable, 130 interrupted.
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

crewTest(
  "workers shows each worker's counts and running messages, but no payload",
  async (crew) => {
    const producer = crew.client();
    for (const data of [{ shop: 1 }, { shop: 2 }, { fail: true }]) {
      await producer.publish(ORDER, data);
    }
    const id = await producer.publish(ORDER, { hang: true, card: "4111-secret" });
    await crew.worker("web-1");
    await eventually(async () => {
      // The hanging order occupies 1 of the 2 handlers. Two orders were handled, and one failed.
      const { stdout } = assertExitCode(await crew.bq("workers"));
      assert.match(
        stdout,
        /^orders {2}working\. 1 worker, 1 running handler\.\n.*\nweb-1 +working +\d+s +1\/2 +2 +1\n/,
      );
      assert.match(stdout, new RegExp(`${id} +${ORDER} +1 +\\d+s +web-1`));
      assert.match(stdout, /Last hour: 2 handled, 1 failed[^]*Last day: 2 handled, 1 failed/);
      assert.doesNotMatch(stdout, /4111-secret/);
    });

    // `mail` has neither workers nor messages.
    const ran = assertExitCode(await crew.bq("workers orders mail --json"));
    const [orders, mail] = valuesIn(ran);
    assert.equal(orders.workers[0].running[0].messageId, id);
    const { status, ...rest } = mail;
    assert.deepEqual(rest, { queue: "mail", pause: null, workers: [], minutes: [] });
    assert.equal(status.state, "idle");
    assert.doesNotMatch(ran.stdout, /4111-secret/);
  },
);

test("a chart's last bar is the current minute, and each row is scaled to its own peak", () => {
  const nowMs = 10 * DAY_MS + 30_000;
  const minutesAgo = (ago: number, { handled = 0, failed = 0 }) => (
    { minuteMs: 10 * DAY_MS - ago * 60_000, handled, failed }
  );
  const minutes = [
    minutesAgo(1_440, { handled: 9 }), // Just outside the last day.
    minutesAgo(60, { handled: 5 }), // Just outside the last hour.
    minutesAgo(59, { handled: 800 }),
    minutesAgo(1, { handled: 1, failed: 3 }),
    minutesAgo(-1, { handled: 400 }), // From a clock that is ahead, so it counts as now.
  ];
  assert.deepEqual(barsOf(minutes, nowMs, 2, 1), [
    minutesAgo(1, { handled: 1, failed: 3 }),
    minutesAgo(0, { handled: 400 }),
  ]);

  // Each row has 60 bars, followed by its peak.
  const lines = chartLines(minutes, nowMs).map((parts) =>
    parts.map((part) => typeof part === "string" ? part : part.text).join("")
  );
  assert.equal(lines[1], `  handled █${"·".repeat(57)}▁▄ █ 800`);
  assert.equal(lines[2], `  failed  ${"·".repeat(58)}█· █ 3`);
  // 5 + 800 + 1 + 400 = 1,206.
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
  const countListed = async (given: Surroundings): Promise<number | undefined> =>
    assertExitCode(await crew.bq("workers", given)).stdout.match(/^job-/gm)?.length;
  assert.deepEqual({ terminal: await countListed({ columns: 80 }), pipe: await countListed({}) }, {
    terminal: 10,
    pipe: 15,
  });
});

crewTest(
  "pause changes nothing without confirmation, or without either one queue or --all",
  async (crew) => {
    assert.match(assertExitCode(await crew.bq("pause orders"), 2).stderr, /pass --yes/);
    // The trailing space in the last command passes an empty queue name.
    for (const line of ["pause -y", "resume -y", "pause orders --all -y", "pause -y "]) {
      assertExitCode(await crew.bq(line), 2);
    }
    assertExitCode(await crew.bq("pause orders", { columns: 80, stdin: "n\n" }), 1);
    assert.match(
      assertExitCode(await crew.bq("pause --all --dry-run")).stdout,
      /Plan: pause all queues/,
    );
    assert.deepEqual(await crew.store.pauses(), []);
  },
);

crewTest(
  "pause warns if no worker consumes the queue, and pauses it once confirmed",
  async (crew) => {
    const { stderr } = assertExitCode(await crew.bq("pause ordres", { columns: 80, stdin: "y\n" }));
    assert.match(stderr, /warning: No worker that uses this companion is consuming 'ordres'/);
    assert.match(
      assertExitCode(await crew.bq("workers")).stdout,
      /^ordres {2}paused\. An operator/,
    );
  },
);

crewTest(
  "a repeated pause keeps its start time, and keeps its reason unless given a new one",
  async (crew) => {
    const admin = await companionAdmin(crew.client());
    assertExitCode(await crew.bq("pause orders --reason first -y"));
    const [first] = await admin.pauses();
    assert.match(assertExitCode(await crew.bq("pause orders -y")).stdout, /Already paused/);
    assert.deepEqual(await admin.pauses(), [first]);
    assertExitCode(await crew.bq("pause orders --reason second -y"));
    assert.deepEqual(await admin.pauses(), [{ ...first, reason: "second" }]);
  },
);

crewTest(
  "resume reports when another pause still applies, or when no pause was set",
  async (crew) => {
    assertExitCode(await crew.bq("pause --all -y"));
    assert.match(
      assertExitCode(await crew.bq("resume orders -y"), 1).stderr,
      /because all queues are/,
    );

    // A queue's own pause outlasts `resume --all`.
    assertExitCode(await crew.bq("pause mail -y"));
    assert.match(assertExitCode(await crew.bq("resume --all -y"), 3).stderr, /'mail' stays paused/);
    assertExitCode(await crew.bq("resume mail -y"));
    assert.match(assertExitCode(await crew.bq("resume mail -y")).stdout, /No pause was set/);
  },
);

crewTest(
  "a pause stops waiting for an unresponsive worker on a timeout, an abort or an outage",
  async (crew) => {
    const queues = [{ queue: "orders", fullName: "memory:orders", state: "working" }];
    const row = JSON.stringify({ v: 1, id: "1", name: "frozen", scope: "memory:", queues });
    const nowMs = Date.now();
    await crew.store.report({ id: "1", row, nowMs, untilMs: nowMs + DAY_MS, counts: [] });
    const client = crew.client();

    // The report of `frozen` never changes, so the wait times out with the worker still pending.
    const timedOut = await (await planPause(client, "orders")).apply({ waitMs: 0 });
    assert.deepEqual(timedOut.followed, []);
    assert.deepEqual(namesOf(timedOut.pending), ["frozen"]);
    await (await planResume(client, "orders")).apply();

    // The user interrupts the command after the pause has been stored.
    const stop = new AbortController();
    const running = crew.bq("pause orders -y", { signal: stop.signal });
    await eventually(async () => (await crew.store.pauses()).length === 1);
    stop.abort();
    const { stdout, stderr } = assertExitCode(await running, 130);
    assert.match(stdout, /Paused 'orders'.\n {2}not confirmed: frozen/);
    assert.doesNotMatch(stderr, /Nothing was changed/);

    // The companion goes down after a pause of all queues has been stored.
    const applying = (await planPause(client, null)).apply({ waitMs: DAY_MS });
    await eventually(async () => (await crew.store.pauses()).length === 2);
    crew.isDown = true;
    const { error, pending } = await applying;
    assert.match(error!.message, /no route/);
    assert.deepEqual(namesOf(pending), ["frozen"]);
  },
);

for (const line of ["workers", "pause q -y", "resume --all", "timers run", "peek q --timers"]) {
  test(`without a companion, '${line}' is a usage error that suggests --companion`, async () => {
    const { stdout, stderr } = assertExitCode(await Shop.withoutCompanion().bq(line), 2);
    assert.equal(stdout, "");
    assert.match(stderr, /on 'memory' without the workers' companion.*--companion/);
  });
}

test("without a companion, stats omits the timer columns", async () => {
  const shop = Shop.withoutCompanion();
  assert.doesNotMatch(assertExitCode(await shop.bq("stats orders")).stdout, /TIMERS|unknown/);
});

const INVALID_COMPANIONS = [
  { what: "an unsupported scheme", url: "http://app:hunter22@127.0.0.1" },
  { what: "no scheme", url: "app:hunter22@127.0.0.1" },
  { what: "invalid syntax", url: "postgres://a:hunter22#@:x" },
  { what: "a missing SQLite file", url: "sqlite:absent.db" },
];

for (const { what, url } of INVALID_COMPANIONS) {
  test(`a companion URL with ${what} is a usage error that shows no password`, async () => {
    const shop = new Shop();
    const asOption = assertExitCode(await shop.bq(["workers", "--companion", url]), 2);
    const asVariable = assertExitCode(await shop.bq("workers", { env: { BQ_COMPANION: url } }), 2);
    assert.equal(asOption.stderr, asVariable.stderr);
    assert.match(asOption.stderr, /companion/);
    assert.doesNotMatch(asOption.stderr, /hunter22/);
  });
}

crewTest("stats and peek show timers with their due times", async (crew) => {
  // The output rounds these delays down to 5d and 3d.
  const later = await crew.timer(1, 5.5 * DAY_MS);
  const sooner = await crew.timer(2, 3.5 * DAY_MS);

  // The broker does not list a queue that has nothing but timers.
  const { stdout } = assertExitCode(await crew.bq("stats"));
  assert.match(stdout, /TIMERS +NEXT DUE\norders +0 +2 +0 .* 2 +in 3d\n$/);
  const ready = await crew.client().publish(ORDER, { shop: 3 });
  const [row] = valuesIn(assertExitCode(await crew.bq("stats orders --json")));
  assert.equal(row.ready, 1);
  assert.equal(row.delayed, 2);
  assert.equal(row.timers, 2);

  const found = valuesIn(assertExitCode(await crew.bq("peek orders --json")));
  assert.deepEqual(found.map(({ id }) => id), [ready, sooner, later]);
  assert.equal(found[0].dueAtMs, undefined);
  assert.equal(found[1].dueAtMs, row.nextDueAtMs);
  const filtered = assertExitCode(await crew.bq("peek orders --timers --where data.shop:1")).stdout;
  assert.match(filtered, new RegExp(`^TIMER .*\n${later} +${ORDER} +in 5d +\\S+Z +{"shop":1}\n$`));

  // `--max` counts ready messages and timers together.
  assert.match(
    assertExitCode(await crew.bq("peek orders --max 1")).stderr,
    /also has 2 timers \(next due in 3d/,
  );
  assert.equal(valuesIn(assertExitCode(await crew.bq("peek orders --max 2 --json"))).length, 2);
});

crewTest(
  "if the companion is down, stats and peek give partial results, and commands that need it fail",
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
    const fairQueueWarning =
      /^warning: .*may be incomplete: if 'orders' is a fair queue, .* could not be read\. .*\n/;
    assert.match(peeked.stderr, fairQueueWarning);
    for (const { stdout, stderr } of [counted, json, peeked]) {
      assert.match(
        stderr.replace(fairQueueWarning, ""),
        /^warning: Cannot read the timers\. .*no route.*\n$/,
      );
      assert.doesNotMatch(stdout + stderr, /hunter22/);
    }

    // These commands can do nothing without the companion.
    for (const line of ["workers", "pause orders -y", "timers run", "peek orders --timers"]) {
      const { stdout, stderr } = assertExitCode(await crew.bq(line), 4);
      assert.match(stdout + stderr, /^error: .* in the companion .*\n$/);
    }
  },
);

crewTest("stats() does not query a companion that is down once for each queue", async (crew) => {
  crew.isDown = true;
  const queues = Array.from({ length: 40 }, (_, at) => `q${at}`);

  const rows = await stats(crew.client(), { queues });

  assert.deepEqual(rows.filter(({ timers }) => timers !== null), []);
  // `stats()` counts 8 queues concurrently, so 8 calls may start before the first one fails.
  assert.ok(crew.refused <= 8, `the companion got ${crew.refused} calls`);
});

crewTest(
  "a timer on a dead-letter queue is not counted, listed, exported, dropped or redriven",
  async (crew) => {
    await crew.timer(1, DAY_MS, "orders.dlq");
    const client = crew.client("producer", { onUnknownUrn: "dead_letter" });
    const addDeadLetter = async (): Promise<void> => {
      await client.publish(ORDER, { shop: 2 });
      await client.consume({ waitMs: 0 });
    };
    await addDeadLetter();
    assert.equal(valuesIn(assertExitCode(await crew.bq("stats orders --json")))[0].deadLetters, 1);
    for (const line of ["export orders.dlq", "dlq ls orders.dlq --json"]) {
      const { length } = valuesIn(assertExitCode(await crew.bq(line)));
      assert.equal(length, 1, `'${line}' printed ${length} messages`);
    }
    for (const action of ["drop", "redrive"]) {
      const [report] = valuesIn(
        assertExitCode(await crew.bq(`dlq ${action} orders.dlq -y --json`)),
      );
      const { examined, done, skipped } = report;
      assert.deepEqual({ action, examined, done, skipped }, {
        action,
        examined: 1,
        done: 1,
        skipped: {},
      });
      await addDeadLetter();
    }
    assert.equal((await client.size("orders.dlq")).timers, 1);
  },
);

crewTest("timers run releases the due timers of its queues until it is stopped", async (crew) => {
  const client = crew.client();
  // Each queue has a timer that is due after 1 ms. `orders` also has one that is due tomorrow.
  await Promise.all([crew.timer(1, 1), crew.timer(2), crew.timer(3, 1, "mail")]);
  const runs = [
    { line: "timers run orders", queue: "orders" },
    { line: "timers run", queue: "mail" },
  ];
  for (const { line, queue } of runs) {
    assert.equal((await client.size(queue)).ready, 0, `${queue} is not empty before '${line}'`);
    const stop = new AbortController();
    const running = crew.bq(line, { signal: stop.signal });
    await eventually(async () => (await client.size(queue)).ready === 1).finally(() =>
      stop.abort()
    );
    assert.equal(assertExitCode(await running).stdout, "Released 1 timer.\n");
  }
  assert.equal((await client.size("orders")).timers, 1);
});

crewTest("resume reports that a worker is still paused by a RateLimitError", async (crew) => {
  const worker = await crew.worker("refused");
  worker.handle("urn:babel:parcels:book", () => Promise.reject(new RateLimitError(DAY_MS)));
  await worker.publish("urn:babel:parcels:book", {});
  await eventually(async () => `${await crew.store.workers(Date.now())}`.includes("retryAfter"));
  const { stdout } = assertExitCode(await crew.bq("resume orders -y"));
  assert.match(stdout, /still paused: refused on 'orders', .*RateLimitError/);
  assert.doesNotMatch(stdout, /confirmed/);
});

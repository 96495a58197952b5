/**
 * Every command names the same cause of an incident.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import { BabelQueue, memory, RateLimitError } from "@bq/core";
import { companionAdmin, memoryCompanion } from "@bq/core/companion";
import { statuses, workers } from "@bq/core/operations";
import { systemClock } from "@bq/core/transport";
import assert from "node:assert/strict";
import { RateMeter } from "../../cli/commands/stats_watch.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { crewTest, DAY_MS } from "./crew.ts";
import { causeIncidents, CAUSES, killedWorker } from "./incidents.ts";
import { ORDER } from "./shop.ts";

async function stateOf(bq: BabelQueue): Promise<string> {
  return (await statuses(bq, { queues: ["orders"] }))[0]!.status.state;
}

async function pageOf(bq: BabelQueue, path: string): Promise<string> {
  const handler = inspector(bq, { authorize: () => true });
  return await (await handler(new Request(`http://localhost${path}`))).text();
}

crewTest(
  "stats, workers and doctor name a pause, hung handlers, dead workers and overdue timers",
  async (crew) => {
    await causeIncidents(crew);
    for (const command of ["stats", "workers", "doctor"]) {
      const { stdout } = assertExitCode(await crew.bq(command, { columns: 80 }));
      for (const [queue, [label, reason]] of Object.entries(CAUSES)) {
        assert.match(stdout, new RegExp(`${queue}.*${label}\\. ${reason}`), command);
      }
    }
  },
);

crewTest(
  "a queue with messages and no worker is listed, and unknown while the companion is down",
  async (crew) => {
    const client = crew.client();
    assert.equal(await stateOf(client), "idle");
    await client.publish(ORDER, {});
    assert.match(
      assertExitCode(await crew.bq("workers")).stdout,
      /^orders {2}no worker\. 1 message is waiting/,
    );
    crew.isDown = true;
    assert.equal(await stateOf(client), "unknown");
  },
);

crewTest("a silent worker is named for five minutes, and is not pending", async (crew) => {
  await killedWorker(crew, "web-1", "orders", 60_000);
  await killedWorker(crew, "web-0", "orders", 400_000);
  const [work] = (await workers(crew.client())).queues;
  assert.deepEqual({ live: work!.workers, silent: work!.silent?.map(({ name }) => name) }, {
    live: [],
    silent: ["web-1"],
  });
  const ran = assertExitCode(await crew.bq("pause orders -y --json"));
  assert.match(ran.stderr, /warning: Worker web-1 on 'orders' has stopped reporting/);
  assert.deepEqual(valuesIn(ran)[0].pending, []);
});

crewTest("a worker's report lets the store keep the rows of silent workers", async (crew) => {
  const report = crew.store.report.bind(crew.store);
  let forgetsUntilMs = Infinity;
  crew.store.report = (given) => (forgetsUntilMs = given.nowMs, report(given));
  await crew.worker("web-1");
  assert.ok(forgetsUntilMs <= Date.now() - 300_000);
});

test("the age of a timer counts from its due time, and a raw body stays as it is", async () => {
  let aheadMs = 0;
  const clock = { ...systemClock, now: (): number => Date.now() + aheadMs };
  const transport = memory();
  // Redis does not tell when a message has arrived.
  const peek = transport.peek.bind(transport);
  transport.peek = async function* (queue, options) {
    for await (const { enqueuedAtMs: _, ...message } of peek(queue, options)) yield message;
  };
  const bq = new BabelQueue(transport, {
    queue: "orders",
    companion: memoryCompanion(),
    clock,
  });
  const admin = await companionAdmin(bq);
  const raw = new TextEncoder().encode('{"meta":{},"data":{"n":1},"attempts":0}');
  await bq.publishRaw("raw", raw, { delayMs: 9 * DAY_MS });
  assert.deepEqual((await Array.fromAsync(bq.peek("raw")))[0]!.body, raw);
  await bq.publish(ORDER, {}, { delayMs: 3 * DAY_MS, cancelable: true });
  aheadMs = 3 * DAY_MS + 1_000;
  const stop = new AbortController();
  const releasing = admin.runTimers({ queues: ["orders"], signal: stop.signal });
  await eventually(async () => (await bq.size()).ready === 1);
  stop.abort();
  await releasing;
  const further = async (): Promise<string[]> =>
    (await statuses(bq, { queues: ["orders"] }))[0]!.further.map(({ state }) => state);
  assert.deepEqual(await further(), []);
  aheadMs += 3_600_000;
  assert.deepEqual(await further(), ["fallingBehind"]);
  await bq.close();
});

crewTest("a cheap size bounds the count of timers, and names the limit", async (crew) => {
  const limits: unknown[] = [];
  crew.store.count = (queue: string, _signal?: AbortSignal, max?: number) => {
    // A line has a bound of its own.
    if (queue.startsWith("line ")) return Promise.resolve({ count: 0 });
    limits.push(max);
    return Promise.resolve({ count: max!, nextDueAtMs: Date.now() + DAY_MS, isLowerBound: true });
  };
  const [row] = await statuses(crew.client(), { queues: ["orders"], cheap: true });
  assert.deepEqual(limits.filter((max) => max === undefined || Number(max) > 10_000), []);
  assert.equal(row!.timers, 10_000);
  assert.deepEqual(row!.unknown, ["delayed"]);
  assert.match(row!.limitation!, /at most 10000 timers/);
});

test("a count that has failed does not enter a rate", () => {
  const meter = new RateMeter();
  const counts = { queue: "orders", ready: 500, deadLetters: 0 };
  meter.add(counts, 0);
  const { readyPerSecond, emptyInMs } = meter.add(
    { ...counts, ready: 0, unknown: ["ready"] },
    1_000,
  );
  assert.deepEqual({ readyPerSecond, emptyInMs }, { readyPerSecond: null, emptyInMs: null });
  assert.equal(meter.add(counts, 40_000).readyPerSecond ?? 0, 0);
});

crewTest(
  "the pages count cheaply, show 50 queues with trouble first, and read only the hour",
  async (crew) => {
    const client = crew.client();
    const admin = await companionAdmin(client);
    for (let n = 10; n < 70; n++) await crew.timer(n, DAY_MS, `queue-${n}`);
    await admin.pause("queue-69");
    const size = client.transport.size!.bind(client.transport);
    const costly: string[] = [];
    client.transport.size = (queue, options) => {
      if (!options?.cheap) costly.push(queue);
      return size(queue, options);
    };
    const namesOn = async (path: string): Promise<string[]> =>
      (await pageOf(client, path)).match(/(?<=>)queue-\d+(?=<\/a>)/g) ?? [];
    const [first, second] = [await namesOn("/"), await namesOn("/?page=2")];
    assert.deepEqual({ top: first[0], first: first.length, second: second.length, costly }, {
      top: "queue-69",
      first: 50,
      second: 10,
      costly: [],
    });

    const spans: number[] = [];
    crew.store.minutes = (_queue, sinceMs) => {
      spans.push(Math.round((Date.now() - sinceMs) / 3_600_000));
      return Promise.resolve([]);
    };
    await pageOf(client, "/workers");
    assert.deepEqual(spans, Array(50).fill(1));
  },
);

crewTest(
  "a failing queue comes before a planned pause, in another colour, and with its rates",
  async (crew) => {
    const client = crew.client();
    const admin = await companionAdmin(client);
    await admin.pause("alpha");
    await client.publish(ORDER, {}, { delayMs: DAY_MS, cancelable: true });
    const nowMs = Date.now();
    const counts = [{
      queue: admin.fullNameOf("orders"),
      minuteMs: nowMs - nowMs % 60_000,
      handled: 0,
      failed: 90,
    }];
    await crew.store.report({ id: "gone", row: null, nowMs, untilMs: nowMs, counts });
    assert.match(
      await pageOf(client, "/"),
      /chip warn">failing.*0 handled and \d\d failed per minute.*chip ready">paused/s,
    );
    assert.match(
      assertExitCode(await crew.bq("stats")).stdout,
      /HANDLED\/MIN +FAILED\/MIN.*orders .* failing .* 0 +\d\d\n/s,
    );
  },
);

crewTest("no page shows a planned pause or its backlog as an outage", async (crew) => {
  const client = crew.client();
  await (await companionAdmin(client)).pause("orders");
  const earlier = crew.client("earlier", {
    clock: { ...systemClock, now: () => Date.now() - DAY_MS },
  });
  await earlier.publish(ORDER, {}, { queue: "orders" });
  await crew.worker("one");
  await eventually(async () => (await workers(client)).queues[0]?.workers[0]?.paused === "manual");
  const chipsOn = async (path: string) =>
    (await pageOf(client, path)).match(/(?<=chip )\w+">(paused|falling behind)/g);
  assert.deepEqual({ first: await chipsOn("/"), workers: await chipsOn("/workers") }, {
    first: ['ready">paused', 'ready">falling behind'],
    workers: ['ready">paused', 'ready">paused'],
  });
});

crewTest("stats, also named status, prints the cure below a problem", async (crew) => {
  await crew.client().publish(ORDER, {});
  for (const command of ["stats", "status"]) {
    assert.match(
      assertExitCode(await crew.bq(command)).stdout,
      /orders: no worker\..*\n +cure +Start a worker/,
    );
    assert.equal(valuesIn(assertExitCode(await crew.bq(`${command} --json`))).length, 1);
  }
});

crewTest("a pause after a 429 shows when it ends", async (crew) => {
  const worker = crew.client("web-1").handle(ORDER, () => {
    throw new RateLimitError(600_000);
  });
  await worker.publish(ORDER, {});
  const startMs = Date.now();
  void worker.run();
  await eventually(async () => await stateOf(worker) === "paused");
  const { status } = valuesIn(assertExitCode(await crew.bq("stats --json")))[0];
  const pausedAtMs = status.pausedUntilMs - 600_000;
  // The wall clock counts whole milliseconds.
  assert.ok(pausedAtMs >= startMs - 1 && pausedAtMs <= Date.now());
  assert.equal(status.reason, "Every worker has paused, because a handler requested a pause.");
  const end = /The pause ends at \S+Z \(in \d+m\)/;
  assert.match(assertExitCode(await crew.bq("stats")).stdout, end);
  assert.match(await pageOf(worker, "/"), end);
});

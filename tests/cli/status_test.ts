/**
 * Tests a queue's _status_, which names the cause of an incident (`features/operations/status/`),
 * and that the commands and the inspector report it consistently.
 *
 * A worker is _silent_ if it has recently stopped reporting to the companion. A _timer_ is a
 * delayed message in the companion. A _cheap_ count trades exactness for less load. The inspector
 * shows a status as a _chip_, whose CSS class (`warn` or `ready`) sets its colour.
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

async function stateOfOrders(bq: BabelQueue): Promise<string> {
  return (await statuses(bq, { queues: ["orders"] }))[0]!.status.state;
}

async function fetchPage(bq: BabelQueue, path: string): Promise<string> {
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
        const cause = new RegExp(`${queue}.*${label}\\. ${reason}`);
        assert.match(stdout, cause, `'${command}' does not match ${cause}:\n${stdout}`);
      }
    }
  },
);

crewTest(
  "a queue with unconsumed messages shows 'no worker', or 'unknown' if the companion is down",
  async (crew) => {
    const client = crew.client();
    assert.equal(await stateOfOrders(client), "idle");
    await client.publish(ORDER, {});
    assert.match(
      assertExitCode(await crew.bq("workers")).stdout,
      /^orders {2}no worker\. 1 message is waiting/,
    );
    crew.isDown = true;
    assert.equal(await stateOfOrders(client), "unknown");
  },
);

crewTest(
  "a silent worker is listed for five minutes, and pause does not wait for it",
  async (crew) => {
    // web-1 last reported a minute ago, and web-0 more than five minutes ago.
    await killedWorker(crew, "web-1", "orders", 60_000);
    await killedWorker(crew, "web-0", "orders", 400_000);
    const [work] = (await workers(crew.client())).queues;
    assert.deepEqual(work!.workers, []);
    assert.deepEqual(work!.silent?.map(({ name }) => name), ["web-1"]);

    const ran = assertExitCode(await crew.bq("pause orders -y --json"));
    assert.match(ran.stderr, /warning: Worker web-1 on 'orders' has stopped reporting/);
    assert.deepEqual(valuesIn(ran)[0].pending, []);
  },
);

crewTest("a worker's report lets the store keep expired rows for five minutes", async (crew) => {
  const report = crew.store.report.bind(crew.store);
  // The store may delete the rows of workers that expired before the report's `nowMs`.
  let cutoffMs = Infinity;
  crew.store.report = (workerReport) => {
    cutoffMs = workerReport.nowMs;
    return report(workerReport);
  };
  await crew.worker("web-1");
  assert.ok(cutoffMs <= Date.now() - 300_000, `the cutoff was ${Date.now() - cutoffMs} ms ago`);
});

test("a released timer ages from its due time, and a delayed raw body is unchanged", async () => {
  let aheadMs = 0;
  const clock = { ...systemClock, now: (): number => Date.now() + aheadMs };
  const transport = memory();
  // Like Redis, this transport does not report when a message was enqueued.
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

  // The message is released three days after it was published, and one second after it was due.
  await bq.publish(ORDER, {}, { delayMs: 3 * DAY_MS, cancelable: true });
  aheadMs = 3 * DAY_MS + 1_000;
  const stop = new AbortController();
  const releasing = admin.runTimers({ queues: ["orders"], signal: stop.signal });
  await eventually(async () => (await bq.size()).ready === 1);
  stop.abort();
  await releasing;
  const furtherStates = async (): Promise<string[]> =>
    (await statuses(bq, { queues: ["orders"] }))[0]!.further.map(({ state }) => state);
  assert.deepEqual(await furtherStates(), []);

  // An hour exceeds the 15 minutes after which a queue is falling behind.
  aheadMs += 3_600_000;
  assert.deepEqual(await furtherStates(), ["fallingBehind"]);
  await bq.close();
});

crewTest(
  "statuses() with cheap counts at most 10,000 timers, and reports that limit",
  async (crew) => {
    const limits: unknown[] = [];
    crew.store.count = (queue: string, _signal?: AbortSignal, max?: number) => {
      // A fair queue's backlog is stored under "line <queue>", and has a separate limit.
      if (queue.startsWith("line ")) return Promise.resolve({ count: 0 });
      limits.push(max);
      return Promise.resolve({ count: max!, nextDueAtMs: Date.now() + DAY_MS, isLowerBound: true });
    };
    const [row] = await statuses(crew.client(), { queues: ["orders"], cheap: true });
    assert.deepEqual(limits.filter((max) => max === undefined || Number(max) > 10_000), []);
    assert.equal(row!.timers, 10_000);
    assert.deepEqual(row!.unknown, ["delayed"]);
    assert.match(row!.limitation!, /at most 10000 timers/);
  },
);

test("RateMeter ignores a ready count that is marked as unknown", () => {
  const meter = new RateMeter();
  const counts = { queue: "orders", ready: 500, deadLetters: 0 };
  meter.add(counts, 0);
  const { readyPerSecond, emptyInMs } = meter.add(
    { ...counts, ready: 0, unknown: ["ready"] },
    1_000,
  );
  assert.deepEqual({ readyPerSecond, emptyInMs }, { readyPerSecond: null, emptyInMs: null });
  // If the placeholder 0 had been recorded, the queue would now seem to be growing.
  assert.equal(meter.add(counts, 40_000).readyPerSecond ?? 0, 0);
});

crewTest(
  "the inspector lists 50 queues per page, problems first, with cheap counts and 1 h of history",
  async (crew) => {
    const client = crew.client();
    const admin = await companionAdmin(client);
    // There are 60 queues, and the last one in alphabetical order is paused.
    for (let n = 10; n < 70; n++) await crew.timer(n, DAY_MS, `queue-${n}`);
    await admin.pause("queue-69");
    const size = client.transport.size!.bind(client.transport);
    const exactlyCounted: string[] = [];
    client.transport.size = (queue, options) => {
      if (!options?.cheap) exactlyCounted.push(queue);
      return size(queue, options);
    };
    const queuesOnPage = async (path: string): Promise<string[]> =>
      (await fetchPage(client, path)).match(/(?<=>)queue-\d+(?=<\/a>)/g) ?? [];
    const firstPage = await queuesOnPage("/");
    const secondPage = await queuesOnPage("/?page=2");
    assert.equal(firstPage[0], "queue-69");
    assert.equal(firstPage.length, 50);
    assert.equal(secondPage.length, 10);
    assert.deepEqual(exactlyCounted, []);

    // The workers page requests one hour of history for each of its 50 queues.
    const requestedHours: number[] = [];
    crew.store.minutes = (_queue, sinceMs) => {
      requestedHours.push(Math.round((Date.now() - sinceMs) / 3_600_000));
      return Promise.resolve([]);
    };
    await fetchPage(client, "/workers");
    assert.deepEqual(requestedHours, Array(50).fill(1));
  },
);

crewTest(
  "a failing queue is shown with its rates, above a paused queue and in a warning colour",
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
      await fetchPage(client, "/"),
      /chip warn">failing.*0 handled and \d\d failed per minute.*chip ready">paused/s,
    );
    assert.match(
      assertExitCode(await crew.bq("stats")).stdout,
      /HANDLED\/MIN +FAILED\/MIN.*orders .* failing .* 0 +\d\d\n/s,
    );
  },
);

crewTest(
  "the inspector does not colour a manual pause or its backlog as an outage",
  async (crew) => {
    const client = crew.client();
    await (await companionAdmin(client)).pause("orders");
    const earlier = crew.client("earlier", {
      clock: { ...systemClock, now: () => Date.now() - DAY_MS },
    });
    await earlier.publish(ORDER, {}, { queue: "orders" });
    await crew.worker("one");
    await eventually(async () =>
      (await workers(client)).queues[0]?.workers[0]?.paused === "manual"
    );
    const chipsOn = async (path: string) =>
      (await fetchPage(client, path)).match(/(?<=chip )\w+">(paused|falling behind)/g);
    assert.deepEqual(await chipsOn("/"), ['ready">paused', 'ready">falling behind']);
    assert.deepEqual(await chipsOn("/workers"), ['ready">paused', 'ready">paused']);
  },
);

for (const command of ["stats", "status"]) {
  crewTest(`bq ${command} prints a fix below a problem, but only the row in JSON`, async (crew) => {
    await crew.client().publish(ORDER, {});
    const { stdout } = assertExitCode(await crew.bq(command));
    assert.match(stdout, /orders: no worker\..*\n +cure +Start a worker/);
    assert.equal(valuesIn(assertExitCode(await crew.bq(`${command} --json`))).length, 1);
  });
}

crewTest(
  "after a RateLimitError, stats and the inspector show when the pause ends",
  async (crew) => {
    const worker = crew.client("web-1").handle(ORDER, () => {
      throw new RateLimitError(600_000);
    });
    await worker.publish(ORDER, {});
    const startMs = Date.now();
    void worker.run();
    await eventually(async () => await stateOfOrders(worker) === "paused");
    const { status } = valuesIn(assertExitCode(await crew.bq("stats --json")))[0];
    const pausedAtMs = status.pausedUntilMs - 600_000;
    // The wall clock counts whole milliseconds.
    assert.ok(
      pausedAtMs >= startMs - 1 && pausedAtMs <= Date.now(),
      `the pause began ${pausedAtMs - startMs} ms after the worker started`,
    );
    assert.equal(status.reason, "Every worker has paused, because a handler requested a pause.");
    const pauseEnd = /The pause ends at \S+Z \(in \d+m\)/;
    assert.match(assertExitCode(await crew.bq("stats")).stdout, pauseEnd);
    assert.match(await fetchPage(worker, "/"), pauseEnd);
  },
);

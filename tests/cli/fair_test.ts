/**
 * Tests that the operator's tools treat a fair queue's backlog as ready messages
 * (`reading/backlog.ts` and `changing/backlog_drop.ts` in `features/operations/`).
 *
 * Workers move a fair queue's messages from the broker into the _fair backlog_ (the class `Line`),
 * and later _claim_ them to release them to the broker again. The backlog is in the _companion_,
 * the store that also holds _timers_ (delayed messages). Exit code 3 means partly done.
 *
 * @module
 * @level short
 */

import { type BabelQueue, monitor } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { findMessages, planDrop, search, stats, statuses } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { linkOf } from "../../features/companion/admin.ts";
import { Line } from "../../features/companion/fair/line.ts";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { type Crew, crewTest } from "./crew.ts";
import { ORDER } from "./shop.ts";

/** The name under which the companion stores the fair backlog of `orders`. */
const BACKLOG_QUEUE = "line memory:orders";
const HOUR_MS = 3_600_000;

/** Moves every message from the broker into the fair backlog, keyed by shop, as a worker does. */
async function moveToBacklog(bq: BabelQueue): Promise<Line> {
  const line = new Line(await linkOf(bq), "orders");
  const peeked = await Array.fromAsync(bq.transport.peek!("orders", { max: 1_000 }));
  await line.add(peeked.map(({ body, headers }) => ({
    delivery: { queue: "orders", body, headers, key: null, counting: {} },
    key: `${JSON.parse(new TextDecoder().decode(body)).data.shop}`,
    hasHadTurn: false,
  })));
  await bq.transport.remove!("orders", peeked);
  return line;
}

function publishOrders(
  bq: BabelQueue,
  { shop, count }: { shop: number; count: number },
): Promise<unknown> {
  return bq.publishMany(Array.from({ length: count }, () => ({ message: ORDER, data: { shop } })));
}

/**
 * Creates 304 ready orders: 302 in the fair backlog (300 for shop 1, and 2 for shop 2), and one for
 * each shop on the broker. Also creates one timer for shop 1.
 */
async function setUpBacklog(crew: Crew): Promise<{ bq: BabelQueue; line: Line }> {
  const bq = crew.client();
  await Promise.all([
    publishOrders(bq, { shop: 1, count: 300 }),
    publishOrders(bq, { shop: 2, count: 2 }),
  ]);
  const line = await moveToBacklog(bq);
  await Promise.all([
    publishOrders(bq, { shop: 1, count: 1 }),
    publishOrders(bq, { shop: 2, count: 1 }),
    crew.timer(1),
  ]);
  return { bq, line };
}

async function scrapeMetrics(bq: BabelQueue): Promise<string> {
  const fetch = monitor(bq, { queues: ["orders"] });
  return await (await fetch(new Request("http://localhost/metrics"))).text();
}

crewTest(
  "size, peek, search and export include the fair backlog as ready messages",
  async (crew) => {
    const { bq, line } = await setUpBacklog(crew);
    // Claimed messages still count as ready.
    await line.claim(3);
    assert.deepEqual(await bq.size(), { ready: 304, delayed: 1, inFlight: 0, timers: 1 });

    // peek() pages through the ready messages, and then returns the timer.
    const states: string[] = [];
    let after = "";
    while (true) {
      const page = await Array.fromAsync(bq.peek("orders", { max: 70, ...(after && { after }) }));
      if (page.length === 0) break;
      states.push(...page.map(({ state, dueAtMs }) => dueAtMs === undefined ? state : "timer"));
      after = page.at(-1)?.cursor ?? "";
    }
    assert.deepEqual(states, [...Array(304).fill("ready"), "timer"]);

    // search() continues from a cursor inside the backlog, without gaps or repeats.
    const first = await Array.fromAsync(search(bq, "orders", { max: 10 }));
    const rest = await Array.fromAsync(search(bq, "orders", { after: first.at(-1)!.cursor }));
    assert.equal(new Set([...first, ...rest].map(({ id }) => id)).size, 304);
    assert.equal(rest.length, 304 - 10);
    const { messages } = await findMessages(bq, rest[5]!.id);
    assert.deepEqual(messages.map(({ state }) => state), ["ready"]);

    // The commands see the same messages. Shop 2 has two in the backlog, and one on the broker.
    assert.equal(valuesIn(assertExitCode(await crew.bq("timers list --json"))).length, 1);
    assert.equal(
      valuesIn(assertExitCode(await crew.bq("peek orders -w data.shop:2 --json"))).length,
      3,
    );
    assert.equal(valuesIn(assertExitCode(await crew.bq("export orders"))).length, 304);
  },
);

crewTest(
  "an old fair backlog without a worker is reported as waiting messages, not overdue timers",
  async (crew) => {
    const clock = fakeClock();
    const bq = crew.client("tool", { clock });
    await publishOrders(bq, { shop: 1, count: 20 });
    await moveToBacklog(bq);
    await clock.advance(HOUR_MS);
    // The broker does not list the queue, as on Redis, where an empty list has no key.
    Object.assign(bq.transport, { async *queues(): AsyncGenerator<string> {} });
    assert.deepEqual((await stats(bq)).map(({ queue }) => queue), ["orders"]);
    const [{ ready, timers, oldestAgeMs, status, further } = assert.fail()] = await statuses(bq);
    assert.deepEqual(
      { ready, timers, oldestAgeMs, states: [status, ...further].map(({ state }) => state) },
      { ready: 20, timers: 0, oldestAgeMs: HOUR_MS, states: ["noWorker", "fallingBehind"] },
    );

    const metrics = await scrapeMetrics(bq);
    assert.match(metrics, /^bq_queue_depth\{queue="orders",state="ready"\} 20$/m);
    assert.match(metrics, /^bq_backlog_age_seconds\{queue="orders"\} 3600$/m);
    assert.match(metrics, /^bq_timer_overdue_seconds\{queue="orders"\} 0$/m);
    assert.match((await crew.bq("doctor")).stdout, /20 messages are waiting, and no worker/);
  },
);

crewTest("a companion that is down does not make a queue look empty", async (crew) => {
  const bq = crew.client();
  await publishOrders(bq, { shop: 1, count: 20 });
  await moveToBacklog(bq);
  crew.isDown = true;
  assert.doesNotMatch(await scrapeMetrics(bq), /state="ready"/);
  assert.match(assertExitCode(await crew.bq("stats orders"), 3).stdout, /^orders +unknown/m);
  for (const command of ["export orders", "dlq drop orders --yes"]) {
    assert.match(
      (await crew.bq(command)).stderr,
      /messages may be waiting in the companion, which could not be read/,
    );
  }
});

crewTest(
  "the manual's commands for erasing a customer also remove messages from the fair backlog",
  async (crew) => {
    const { bq } = await setUpBacklog(crew);
    for (const command of ["timers drop orders", "dlq drop orders", "dlq drop orders.dlq"]) {
      assertExitCode(await crew.bq(`${command} --where data.shop:1 --yes`));
    }
    const remaining = await Array.fromAsync(search(bq, "orders"));
    assert.deepEqual(remaining.map(({ data }) => data!["shop"]), [2, 2, 2]);
    assert.deepEqual(await bq.size(), { ready: 3, delayed: 0, inFlight: 0, timers: 0 });
    assert.equal((await crew.store.count(BACKLOG_QUEUE)).count, 2);
  },
);

crewTest(
  "a drop saves and removes messages that moved to the backlog after planning, but not claimed ones",
  async (crew) => {
    const { bq, line } = await setUpBacklog(crew);
    const kept: string[] = [];
    const plan = await planDrop(bq, "orders", { keep: (lines) => kept.push(...lines) });

    // Before the plan is applied, a worker moves the last 2 of the 304 messages, and claims 4.
    await moveToBacklog(bq);
    await line.claim(4);
    const { done, missing } = await plan.apply();
    assert.deepEqual({ done, missing, kept: kept.length }, { done: 300, missing: 4, kept: 300 });

    // The saved copies can be imported to the broker.
    assertExitCode(await crew.bq("import - --yes", { stdin: kept.join("\n") }));
    assert.equal((await bq.transport.size!("orders")).ready, 300);
  },
);

crewTest("dlq redrive skips the messages in the fair backlog, and explains why", async (crew) => {
  await setUpBacklog(crew);
  const { stderr } = assertExitCode(await crew.bq("dlq redrive orders --to other --yes"), 3);
  assert.match(stderr, /302 skipped: inCompanion \(fair queueing moved them from the broker/);
});

crewTest(
  "messages that are cancelled or dropped in the fair backlog never run, and a dropped job fails",
  async (crew) => {
    const bq = crew.client();
    const jobs = new Jobs(bq);
    const id = await bq.publish(ORDER, { shop: 1 }, { cancelable: true });
    assertExitCode(await crew.bq("timers now orders --yes"));
    await jobs.publish(ORDER, { shop: 2 }, { messageId: "dropped" });
    await jobs.publish(ORDER, { shop: 3 }, { messageId: "cancelled" });
    await publishOrders(bq, { shop: 4, count: 1 });
    await moveToBacklog(bq);
    assert.equal((await crew.store.count(BACKLOG_QUEUE)).count, 4);

    // Cancel or drop every order except the one for shop 4.
    assert.equal(await bq.cancel(id), true);
    assert.equal(await jobs.cancel("cancelled"), true);
    assertExitCode(await crew.bq("dlq drop orders --where data.shop:2 --yes"));
    assert.equal((await jobs.status("dropped"))?.state, "failed");

    const worker = crew.client("worker");
    new Jobs(worker).handle(ORDER, ({ shop }) => void crew.handled.push(shop));
    void worker.run();
    await eventually(async () => crew.handled.length > 0 && (await bq.size()).ready === 0);
    await worker.close();
    assert.deepEqual(crew.handled, [4]);
  },
);

crewTest(
  "runTimers() returns the fair backlog to the broker only after the last worker has closed",
  async (crew) => {
    assertExitCode(await crew.bq("pause orders --yes"));
    const worker = await crew.worker("paused");
    const { bq } = await setUpBacklog(crew);
    const stop = new AbortController();
    const rounds: number[] = [];
    const running = (await companionAdmin(bq)).runTimers({
      signal: stop.signal,
      onProgress: (released) => rounds.push(released),
    });

    // A paused worker still reports to the companion, so the backlog stays there.
    await eventually(() => rounds.length > 0);
    assert.equal((await crew.store.count(BACKLOG_QUEUE)).count, 302);

    await worker.close();
    await eventually(async () => (await bq.transport.size!("orders")).ready === 304);
    stop.abort();
    assert.equal(await running, 302);
    assert.deepEqual(await bq.size(), { ready: 304, delayed: 1, inFlight: 0, timers: 1 });
  },
);

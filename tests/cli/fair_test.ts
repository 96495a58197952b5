/**
 * The backlog of a fair queue waits in the companion, and every tool treats it as ready messages.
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

const LINE = "line memory:orders";
const HOUR_MS = 3_600_000;

/** Moves all that the broker has, as a worker does. */
async function move(bq: BabelQueue): Promise<Line> {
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

function publish(bq: BabelQueue, shop: number, length: number): Promise<unknown> {
  return bq.publishMany(Array.from({ length }, () => ({ message: ORDER, data: { shop } })));
}

/** Leaves 300 orders of shop 1 and 2 of shop 2 in the line, one of each on the broker, and a timer of shop 1. */
async function backlog(crew: Crew): Promise<{ bq: BabelQueue; line: Line }> {
  const bq = crew.client();
  await Promise.all([publish(bq, 1, 300), publish(bq, 2, 2)]);
  const line = await move(bq);
  await Promise.all([publish(bq, 1, 1), publish(bq, 2, 1), crew.timer(1)]);
  return { bq, line };
}

async function scrape(bq: BabelQueue): Promise<string> {
  const fetch = monitor(bq, { queues: ["orders"] });
  return await (await fetch(new Request("http://localhost/metrics"))).text();
}

crewTest("a line counts as ready, and a peek or a search pages through it", async (crew) => {
  const { bq, line } = await backlog(crew);
  await line.claim(3);
  assert.deepEqual(await bq.size(), { ready: 304, delayed: 1, inFlight: 0, timers: 1 });
  const states: string[] = [];
  for (let after: string | undefined, hasMore = true; hasMore;) {
    const page = await Array.fromAsync(bq.peek("orders", { max: 70, ...(after && { after }) }));
    states.push(...page.map(({ state, dueAtMs }) => dueAtMs === undefined ? state : "timer"));
    [after, hasMore] = [page.at(-1)?.cursor, page.length > 0];
  }
  assert.deepEqual(states, [...Array(304).fill("ready"), "timer"]);
  const first = await Array.fromAsync(search(bq, "orders", { max: 10 }));
  const rest = await Array.fromAsync(search(bq, "orders", { after: first.at(-1)!.cursor }));
  assert.equal(new Set([...first, ...rest].map(({ id }) => id)).size, 304);
  assert.equal(rest.length, 294);
  const { messages } = await findMessages(bq, rest[5]!.id);
  assert.deepEqual(messages.map(({ state }) => state), ["ready"]);
  assert.equal(valuesIn(assertExitCode(await crew.bq("timers list --json"))).length, 1);
  assert.equal(
    valuesIn(assertExitCode(await crew.bq("peek orders -w data.shop:2 --json"))).length,
    3,
  );
  assert.equal(valuesIn(assertExitCode(await crew.bq("export orders"))).length, 304);
});

crewTest("an old line without a worker is a backlog, and no overdue timer", async (crew) => {
  const clock = fakeClock();
  const bq = crew.client("tool", { clock });
  await publish(bq, 1, 20);
  await move(bq);
  await clock.advance(HOUR_MS);
  // As on Redis, where an empty list has no key.
  Object.assign(bq.transport, { async *queues(): AsyncGenerator<string> {} });
  assert.deepEqual((await stats(bq)).map(({ queue }) => queue), ["orders"]);
  const [{ ready, timers, oldestAgeMs, status, further } = assert.fail()] = await statuses(bq);
  assert.deepEqual(
    { ready, timers, oldestAgeMs, states: [status, ...further].map(({ state }) => state) },
    { ready: 20, timers: 0, oldestAgeMs: HOUR_MS, states: ["noWorker", "fallingBehind"] },
  );
  const text = await scrape(bq);
  assert.match(text, /^bq_queue_depth\{queue="orders",state="ready"\} 20$/m);
  assert.match(text, /^bq_backlog_age_seconds\{queue="orders"\} 3600$/m);
  assert.match(text, /^bq_timer_overdue_seconds\{queue="orders"\} 0$/m);
  assert.match((await crew.bq("doctor")).stdout, /20 messages are waiting, and no worker/);
});

crewTest("a companion that is down does not make a queue look empty", async (crew) => {
  const bq = crew.client();
  await publish(bq, 1, 20);
  await move(bq);
  crew.isDown = true;
  assert.doesNotMatch(await scrape(bq), /state="ready"/);
  assert.match(assertExitCode(await crew.bq("stats orders"), 3).stdout, /^orders +unknown/m);
  for (const command of ["export orders", "dlq drop orders --yes"]) {
    assert.match(
      (await crew.bq(command)).stderr,
      /messages may be waiting in the companion, which could not be read/,
    );
  }
});

crewTest("the manual's recipe erases a customer from the line", async (crew) => {
  const { bq } = await backlog(crew);
  for (const place of ["timers drop orders", "dlq drop orders", "dlq drop orders.dlq"]) {
    assertExitCode(await crew.bq(`${place} --where data.shop:1 --yes`));
  }
  const left = await Array.fromAsync(search(bq, "orders"));
  assert.deepEqual(left.map(({ data }) => data!["shop"]), [2, 2, 2]);
  assert.deepEqual(await bq.size(), { ready: 3, delayed: 0, inFlight: 0, timers: 0 });
  assert.equal((await crew.store.count(LINE)).count, 2);
});

crewTest("a drop keeps copies, follows a move, and leaves what is being released", async (crew) => {
  const { bq, line } = await backlog(crew);
  const kept: string[] = [];
  const plan = await planDrop(bq, "orders", { keep: (lines) => kept.push(...lines) });
  await move(bq);
  await line.claim(4);
  const { done, missing } = await plan.apply();
  assert.deepEqual({ done, missing, kept: kept.length }, { done: 300, missing: 4, kept: 300 });
  assertExitCode(await crew.bq("import - --yes", { stdin: kept.join("\n") }));
  assert.equal((await bq.transport.size!("orders")).ready, 300);
});

crewTest("a redrive says that it skips the line", async (crew) => {
  await backlog(crew);
  const { stderr } = assertExitCode(await crew.bq("dlq redrive orders --to other --yes"), 3);
  assert.match(stderr, /302 skipped: inCompanion \(fair queueing moved them from the broker/);
});

crewTest("cancels reach the line, and a drop ends its jobs", async (crew) => {
  const bq = crew.client();
  const jobs = new Jobs(bq);
  const id = await bq.publish(ORDER, { shop: 1 }, { cancelable: true });
  assertExitCode(await crew.bq("timers now orders --yes"));
  await jobs.publish(ORDER, { shop: 2 }, { messageId: "dropped" });
  await jobs.publish(ORDER, { shop: 3 }, { messageId: "cancelled" });
  await publish(bq, 4, 1);
  await move(bq);
  assert.equal((await crew.store.count(LINE)).count, 4);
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
});

crewTest("runTimers sends a line back to the broker, once no worker reports", async (crew) => {
  assertExitCode(await crew.bq("pause orders --yes"));
  const worker = await crew.worker("paused");
  const { bq } = await backlog(crew);
  const [stop, rounds] = [new AbortController(), [] as number[]];
  const running = (await companionAdmin(bq)).runTimers({
    signal: stop.signal,
    onProgress: (released) => rounds.push(released),
  });
  await eventually(() => rounds.length > 0);
  assert.equal((await crew.store.count(LINE)).count, 302);
  await worker.close();
  await eventually(async () => (await bq.transport.size!("orders")).ready === 304);
  stop.abort();
  assert.equal(await running, 302);
  assert.deepEqual(await bq.size(), { ready: 304, delayed: 1, inFlight: 0, timers: 1 });
});

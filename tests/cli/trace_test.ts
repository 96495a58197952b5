/**
 * Tests the search for a message, in the terminal and on the page, a plan's status, and the report of a trial.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { findMessages, planPause } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { Crew, crewTest } from "./crew.ts";
import { linksTo, linkTo, test, URN, visibleText, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

/** A memory transport in which some members are replaced. */
function altered(inner: Transport, members: Partial<Transport>): Transport {
  return new Proxy(inner, {
    get(target, name): unknown {
      const value = Reflect.get(name in members ? members : target, name);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}

function receiving(store: MemoryStore = new MemoryStore()): Transport {
  const inner = memory({ store });
  return altered(inner, { capabilities: { ...inner.capabilities, peekReceives: true } });
}

crewTest(
  "trace finds a trace in a queue, a timer, a handler and the dead letters",
  async (crew) => {
    const [producer, traceId] = [crew.client(), "t-1"];
    const dead = await producer.publish(ORDER, { fail: true }, { traceId });
    const running = await producer.publish(ORDER, { hang: true }, { traceId });
    const ready = await producer.publish(ORDER, {}, { traceId, queue: "idle" });
    const later = { traceId, queue: "mail", delayMs: 3_600_000, cancelable: true };
    const timer = await producer.publish(ORDER, {}, later);
    await crew.worker("web-1");
    await eventually(async () => {
      const { stdout } = assertExitCode(await crew.bq("trace t-1"));
      assert.match(stdout, new RegExp(`orders.dlq +${dead} .* dead letter .* no stock`));
      assert.match(stdout, new RegExp(`idle +${ready} .* ready`));
      assert.match(stdout, new RegExp(`mail +${timer} .* timer, due in`));
      assert.match(stdout, new RegExp(`orders +${running} .* web-1`));
    });
    const byId = valuesIn(assertExitCode(await crew.bq(`trace ${timer} --json`)));
    assert.deepEqual(byId.map(({ id }) => id), [timer]);
    assert.equal(assertExitCode(await crew.bq(`trace ${timer} orders`)).stdout, "");
  },
);

crewTest("the search shows a job's state, progress and error, and not its result", async (crew) => {
  const bq = crew.client();
  const jobs = new Jobs(bq).handle(ORDER, ({ fail }, ctx) => {
    ctx.progress({ rows: "<10>" });
    if (fail) throw new Error("no stock");
    return "a secret";
  });
  const [done, failed] = [await jobs.publish(ORDER, {}), await jobs.publish(ORDER, { fail: true })];
  await bq.consume({ waitMs: 0 });
  const after = [{ message: ORDER, data: {} }];
  const parent = await jobs.publish(ORDER, {}, { after });

  const printed = async (id: string) => assertExitCode(await crew.bq(`trace ${id}`)).stdout;
  assert.match(await printed(failed), /orders +\S+ +failed +1 .*\{"rows":"<10>"\} +no stock/);
  assert.match(await printed(parent), /waiting .* 0 of 1 parts finished/);
  const json = assertExitCode(await crew.bq(`trace ${done} --json`));
  assert.deepEqual(valuesIn(json).map(({ updatedAtMs: _, ...rest }) => rest), [
    { id: done, queue: "orders", state: "done", attempt: 1, progress: { rows: "<10>" } },
  ]);
  assert.doesNotMatch(json.stderr, /No message/);

  const options = { companion: crew.companion("inspector") };
  const page = await new Visit({}, memory(), options).get(`/trace?id=${failed}&messages=true`);
  assert.match(
    visibleText(page),
    /Job failed orders attempt 1 .* Progress: .*rows.* Error: no stock/,
  );
  const limited = new Visit({ queues: ["mail"] }, memory(), options);
  assert.match(visibleText(await limited.get(`/trace?id=${failed}`)), /Nothing found/);
});

for (const find of [undefined, () => Promise.reject(new Error("NOPERM"))]) {
  test(`a store that ${find ? "refuses" : "lacks"} find() is searched as ever`, async () => {
    const store = Object.assign(new MemoryCompanionStore(), { find });
    const events: unknown[] = [];
    const bq = new BabelQueue(memory(), {
      companion: defineCompanion(store as MemoryCompanionStore),
      onEvent: (event) => void (event.type === "warning" && events.push(event)),
    });
    const id = await bq.publish(ORDER, {});
    const page = await inspector(bq, { authorize: () => true })(
      new Request(`http://localhost/trace?id=${id}`),
    );
    assert.match(await page.text(), new RegExp(ORDER));
    const { messages, jobs, gaps } = await findMessages(bq, id).finally(() => bq.close());
    assert.deepEqual(
      { found: messages.length, jobs, gaps, events },
      { found: 1, jobs: undefined, gaps: [], events: [] },
    );
  });
}

crewTest("an empty search says where it has looked, and where not", async (crew) => {
  await crew.timer(1);
  const { stderr } = assertExitCode(await crew.bq("trace nothing orders"));
  assert.deepEqual(stderr.split("\n").filter((line) => /^(Not s|S)earched/.test(line)), [
    "Searched the timers: 1 message",
    "Searched the queue 'orders': 0 messages",
    "Searched the running handlers: 0 messages",
    "Searched the dead-letter queue 'orders.dlq': 0 messages",
  ]);
  crew.isDown = true;
  const down = await crew.bq("trace nothing orders");
  assert.notEqual(down.code, 0);
  assert.match(down.stderr, /Not searched: the timers: .*\nNot searched: the running handlers/);
  assert.doesNotMatch(down.stderr, /hunter22/);
  const alone = assertExitCode(await Shop.withoutCompanion().bq("trace nothing orders"));
  assert.match(alone.stderr, /Not searched: the timers: no companion is configured/);
});

crewTest("a search names the handlers that a worker does not report", async (crew) => {
  const running = [{ urn: ORDER, messageId: "m1", attempt: 1, sinceMs: 0 }];
  const queue = { queue: "orders", fullName: "memory:orders", state: "working" };
  const queues = [{ ...queue, concurrency: 30, runningCount: 30, running }];
  const row = JSON.stringify({ v: 1, id: "1", name: "old", scope: "memory:", queues });
  const nowMs = Date.now();
  await crew.store.report({ id: "1", row, nowMs, untilMs: nowMs + 600_000, counts: [] });
  const result = await findMessages(crew.client(), "m1");
  assert.deepEqual(result.running.map(({ worker }) => worker), ["old"]);
  assert.match(
    result.gaps.map(({ text }) => text).join(),
    /^29 .* not reported.*,1 .* does not report trace ids/,
  );
});

test("where looking means receiving, only --receive searches a live queue", async () => {
  const store = new MemoryStore();
  const shop = new Shop({ transport: () => receiving(store) });
  const producer = new BabelQueue(memory({ store }));
  for (const queue of ["orders", "orders.dlq"]) {
    await producer.publish(ORDER, {}, { queue, traceId: "t" });
  }
  await producer.close();
  const piped = await shop.bq("trace t --json");
  assert.match(piped.stderr, /Not searched: the queue 'orders': .*Pass --receive/s);
  assert.notEqual(piped.code, 0);
  const asked = await shop.bq("trace t --json", { columns: 200, stdin: "y\n" });
  const all = assertExitCode(await shop.bq("trace t --json --receive"));
  assert.deepEqual(
    [piped, asked, all].map((ran) => valuesIn(ran).map(({ queue }) => queue).sort()),
    [[], ["orders.dlq"], ["orders", "orders.dlq"]],
  );
  assert.match(asked.stderr, /\d read /);
});

test("the page finds a timer and a running handler by the message id", async () => {
  const crew = new Crew();
  try {
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    const found = await visit.get(`/trace?id=${await crew.timer(1)}`);
    assert.match(visibleText(found), /timer orders .* due in/);
    assert.equal((await visit.get(linkTo("message", found))).status, 200);
    const id = await crew.client().publish(ORDER, { hang: true });
    await crew.worker("web-1");
    await eventually(async () =>
      assert.match(visibleText(await visit.get(`/trace?id=${id}`)), /running orders in web-1/)
    );
    assert.match(
      visibleText(await visit.get("/trace?id=x")),
      /Nothing found .* Searched the timers: 1/,
    );
  } finally {
    await crew.close();
  }
});

test("the page receives dead letters and live queues each with a button of its own", async () => {
  const visit = new Visit({}, receiving());
  await visit.fail(1);
  const id = await visit.bq.publish(URN, {});
  const first = await visit.get(`/trace?id=${id}`);
  assert.match(visibleText(first), /Not searched .* the queue 'orders'.* Search the dead letters/);
  const second = await visit.post(linkTo("trace", first));
  assert.match(
    visibleText(second),
    /Searched the dead-letter queue 'orders.dlq': 1 .* Search live queues/,
  );
  const third = await visit.post(linksTo("trace", second).at(-1)!);
  assert.equal(linksTo("message", third).length, 1);
});

test("a long search shows its progress, and then its result", async () => {
  const [inner, gate] = [memory(), Promise.withResolvers<void>()];
  const slow = altered(inner, {
    async *peek(queue, options) {
      if (queue === "orders.dlq") await gate.promise;
      yield* inner.peek!(queue, options);
    },
  });
  const visit = new Visit({}, slow);
  const id = await visit.bq.publish(URN, {});
  const page = await visit.get(`/trace?id=${id}`).finally(gate.resolve);
  assert.match(visibleText(page), /1 message read, now searching orders.dlq/);
  await eventually(async () => linksTo("message", await visit.get(page.path)).length === 1);
});

test("a plan shows the status of its target, and warns of a pause", async () => {
  const crew = new Crew();
  try {
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    await visit.fail(1);
    await crew.client().publish(ORDER, {}, { queue: "old.dlq" });
    await crew.timer(1);
    const redrive = "dlq redrive old.dlq --to orders --dry-run";
    assert.match(assertExitCode(await crew.bq(redrive)).stdout, /Status of 'orders': idle/);
    await (await planPause(visit.bq, "orders", { reason: "migration" })).apply({ waitMs: 0 });
    for (const line of [redrive, "timers now orders --dry-run"]) {
      const { stdout, stderr } = assertExitCode(await crew.bq(line));
      assert.match(stdout, /Status of 'orders': paused.*migration/);
      assert.match(stderr, /warning: 'orders' is paused/);
    }
    const page = await visit.post("/plan?queue=orders", { action: "redrive" });
    assert.match(visibleText(page), /'orders' is paused.* Status orders: paused.*migration/);
  } finally {
    await crew.close();
  }
});

async function trial(visit: Visit): Promise<() => Promise<string>> {
  await visit.fail(7);
  const plan = await visit.post("/plan?queue=orders", { action: "redrive", trial: "true" });
  await visit.apply(plan);
  return () => visit.report(plan);
}

test("a trial reports what has become of its messages", async () => {
  const store = new MemoryStore();
  const report = await trial(new Visit({}, memory({ store })));
  assert.match(await report(), /5 still waiting/);
  const options = { queue: "orders", maxAttempts: 1, deadLetter: true, onEvent(): void {} };
  const worker = new BabelQueue(memory({ store }), options);
  worker.handle(URN, ({ shop }) => {
    if (shop === 8) throw new Error("still no stock");
  });
  await worker.consume({ waitMs: 0 }).finally(() => worker.close());
  assert.match(await report(), /2 dead-lettered again, 3 gone from the queue.* still no stock/);
});

test("a trial does not call a message gone where it cannot look", async () => {
  const report = await trial(new Visit({}, receiving()));
  assert.match(await report(), /5 unknown/);
});

crewTest("trace hides a password in a job's error, except with --json", async (crew) => {
  const bq = crew.client();
  const jobs = new Jobs(bq);
  jobs.handle(ORDER, () => Promise.reject(new Error("no postgres://shop:opensesame@db/shop")));
  const id = await jobs.publish(ORDER, {});
  await bq.consume({ maxMessages: 1 });

  const { stdout } = assertExitCode(await crew.bq(`trace ${id}`));
  assert.match(stdout, /JOB .*\n.*no postgres:/);
  assert.doesNotMatch(stdout, /opensesame/);
  const job = valuesIn(assertExitCode(await crew.bq(`trace ${id} --json`))).at(-1);
  assert.match(job.error.message, /opensesame/);
});

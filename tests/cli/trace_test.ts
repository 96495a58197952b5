/**
 * Tests the search by trace id or message id (`features/operations/reading/find.ts`), through
 * `bq trace` and the inspector. Also tests the queue status in a plan, and a trial's report.
 *
 * A _gap_ is a place that could not be searched. A _trial_ redrives only five messages, and reports
 * what became of them (`cli/inspector/trial.ts`).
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
import { assertExitCode, type Ran, valuesIn } from "./command.ts";
import { Crew, crewTest } from "./crew.ts";
import { linksTo, linkTo, test, URN, visibleText, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

/** A memory transport in which some members are replaced. */
function withOverrides(inner: Transport, members: Partial<Transport>): Transport {
  return new Proxy(inner, {
    get(target, name): unknown {
      const value = Reflect.get(name in members ? members : target, name);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}

/** A transport that can only browse a queue by receiving its messages. */
function browsingByReceiving(store: MemoryStore = new MemoryStore()): Transport {
  const inner = memory({ store });
  return withOverrides(inner, { capabilities: { ...inner.capabilities, peekReceives: true } });
}

crewTest(
  "trace finds ready, delayed, running and dead-lettered messages",
  async (crew) => {
    const producer = crew.client();
    const traceId = "t-1";
    const deadId = await producer.publish(ORDER, { fail: true }, { traceId });
    const runningId = await producer.publish(ORDER, { hang: true }, { traceId });
    const readyId = await producer.publish(ORDER, {}, { traceId, queue: "idle" });
    const timerOptions = { traceId, queue: "mail", delayMs: 3_600_000, cancelable: true };
    const timerId = await producer.publish(ORDER, {}, timerOptions);
    await crew.worker("web-1");
    await eventually(async () => {
      const { stdout } = assertExitCode(await crew.bq("trace t-1"));
      assert.match(stdout, new RegExp(`orders.dlq +${deadId} .* dead letter .* no stock`));
      assert.match(stdout, new RegExp(`idle +${readyId} .* ready`));
      assert.match(stdout, new RegExp(`mail +${timerId} .* timer, due in`));
      assert.match(stdout, new RegExp(`orders +${runningId} .* web-1`));
    });

    // A message id finds only that message, and only if its queue (`mail`) is searched.
    const byId = valuesIn(assertExitCode(await crew.bq(`trace ${timerId} --json`)));
    assert.deepEqual(byId.map(({ id }) => id), [timerId]);
    assert.equal(assertExitCode(await crew.bq(`trace ${timerId} orders`)).stdout, "");
  },
);

crewTest("a search shows a job's state, progress and error, but not its result", async (crew) => {
  const bq = crew.client();
  const jobs = new Jobs(bq).handle(ORDER, ({ fail }, ctx) => {
    ctx.progress({ rows: "<10>" });
    if (fail) throw new Error("no stock");
    return "a secret";
  });
  const doneId = await jobs.publish(ORDER, {});
  const failedId = await jobs.publish(ORDER, { fail: true });
  await bq.consume({ waitMs: 0 });
  const after = [{ message: ORDER, data: {} }];
  const parentId = await jobs.publish(ORDER, {}, { after });

  const traceOutput = async (id: string) => assertExitCode(await crew.bq(`trace ${id}`)).stdout;
  assert.match(await traceOutput(failedId), /orders +\S+ +failed +1 .*\{"rows":"<10>"\} +no stock/);
  assert.match(await traceOutput(parentId), /waiting .* 0 of 1 parts finished/);
  const json = assertExitCode(await crew.bq(`trace ${doneId} --json`));
  assert.deepEqual(valuesIn(json).map(({ updatedAtMs: _, ...rest }) => rest), [
    { id: doneId, queue: "orders", state: "done", attempt: 1, progress: { rows: "<10>" } },
  ]);
  assert.doesNotMatch(json.stderr, /No message/);
  const doneTable = await traceOutput(doneId);
  assert.match(doneTable, /orders +\S+ +done/);
  assert.doesNotMatch(doneTable, /a secret/);

  // The inspector shows the job too, unless it is limited to another queue.
  const options = { companion: crew.companion("inspector") };
  const page = await new Visit({}, memory(), options).get(`/trace?id=${failedId}&messages=true`);
  assert.match(
    visibleText(page),
    /Job \S+ failed orders attempt 1 .* Progress: .*rows.* Error: no stock/,
  );
  const donePage = await new Visit({}, memory(), options).get(`/trace?id=${doneId}&messages=true`);
  assert.match(visibleText(donePage), /Job \S+ done orders/);
  assert.doesNotMatch(donePage.text, /a secret/);
  const mailOnly = new Visit({ queues: ["mail"] }, memory(), options);
  assert.match(visibleText(await mailOnly.get(`/trace?id=${failedId}`)), /Nothing found/);
});

test("if the store's find() rejects, a search succeeds with no gap or warning", async () => {
  const store = new MemoryCompanionStore();
  store.find = () => Promise.reject(new Error("NOPERM"));
  const warnings: unknown[] = [];
  const bq = new BabelQueue(memory(), {
    companion: defineCompanion(store),
    onEvent: (event) => {
      if (event.type === "warning") warnings.push(event);
    },
  });
  const id = await bq.publish(ORDER, {});
  const page = await inspector(bq, { authorize: () => true })(
    new Request(`http://localhost/trace?id=${id}`),
  );
  assert.match(await page.text(), new RegExp(ORDER));
  const { messages, jobs, gaps } = await findMessages(bq, id).finally(() => bq.close());
  assert.equal(messages.length, 1);
  assert.equal(jobs, undefined);
  assert.deepEqual(gaps, []);
  assert.deepEqual(warnings, []);
});

crewTest(
  "if trace finds nothing, it lists what it searched and what it could not",
  async (crew) => {
    await crew.timer(1);
    const { stderr } = assertExitCode(await crew.bq("trace nothing orders"));
    assert.deepEqual(stderr.split("\n").filter((line) => /^(Not s|S)earched/.test(line)), [
      "Searched the timers: 1 message",
      "Searched the queue 'orders': 0 messages",
      "Searched the running handlers: 0 messages",
      "Searched the dead-letter queue 'orders.dlq': 0 messages",
    ]);

    // The companion goes down, with an error that contains the password `hunter22`.
    crew.isDown = true;
    const down = await crew.bq("trace nothing orders");
    assert.notEqual(down.code, 0);
    assert.match(down.stderr, /Not searched: the timers: .*\nNot searched: the running handlers/);
    assert.doesNotMatch(down.stderr, /hunter22/);
  },
);

test("without a companion, trace succeeds and reports the timers as not searched", async () => {
  const { stderr } = assertExitCode(await Shop.withoutCompanion().bq("trace nothing orders"));
  assert.match(stderr, /Not searched: the timers: no companion is configured/);
});

crewTest(
  "findMessages() reports a gap for the handlers that a worker omits",
  async (crew) => {
    // The worker runs 30 handlers. Its report omits 29.
    const running = [{ urn: ORDER, messageId: "m1", traceId: "t1", attempt: 1, sinceMs: 0 }];
    const queue = { queue: "orders", fullName: "memory:orders", state: "working" };
    const queues = [{ ...queue, concurrency: 30, runningCount: 30, running }];
    const row = JSON.stringify({ v: 1, id: "1", name: "busy", scope: "memory:", queues });
    const nowMs = Date.now();
    await crew.store.report({ id: "1", row, nowMs, untilMs: nowMs + 600_000, counts: [] });
    const result = await findMessages(crew.client(), "m1");
    assert.deepEqual(result.running.map(({ worker }) => worker), ["busy"]);
    assert.match(
      result.gaps.map(({ text }) => text).join(),
      /^29 of them are not reported, because a worker lists only its oldest handlers$/,
    );
  },
);

test("if browsing receives messages, trace searches a live queue only with --receive", async () => {
  const store = new MemoryStore();
  const shop = new Shop({ transport: () => browsingByReceiving(store) });
  const producer = new BabelQueue(memory({ store }));
  for (const queue of ["orders", "orders.dlq"]) {
    await producer.publish(ORDER, {}, { queue, traceId: "t" });
  }
  await producer.close();
  const queuesFound = (ran: Ran) => valuesIn(ran).map(({ queue }) => queue).sort();

  // In a pipe, the command cannot ask for consent, so it searches no queue.
  const piped = await shop.bq("trace t --json");
  assert.match(piped.stderr, /Not searched: the queue 'orders': .*Pass --receive/s);
  assert.notEqual(piped.code, 0);
  assert.deepEqual(queuesFound(piped), []);

  // A yes on a terminal covers only the dead letters.
  const confirmed = await shop.bq("trace t --json", { columns: 200, stdin: "y\n" });
  assert.deepEqual(queuesFound(confirmed), ["orders.dlq"]);
  assert.match(confirmed.stderr, /\d read /);

  const withReceive = assertExitCode(await shop.bq("trace t --json --receive"));
  assert.deepEqual(queuesFound(withReceive), ["orders", "orders.dlq"]);
});

test("the inspector finds a timer and a running handler by message id", async () => {
  const crew = new Crew();
  try {
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    const timerId = await crew.timer(1);
    const found = await visit.get(`/trace?id=${timerId}`);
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

test("if browsing receives, the inspector asks separately for dead and live messages", async () => {
  const visit = new Visit({}, browsingByReceiving());
  await visit.fail(1);
  const id = await visit.bq.publish(URN, {});
  const initialPage = await visit.get(`/trace?id=${id}`);
  assert.match(
    visibleText(initialPage),
    /Not searched .* the queue 'orders'.* Search the dead letters/,
  );
  const afterDeadLetters = await visit.post(linkTo("trace", initialPage));
  assert.match(
    visibleText(afterDeadLetters),
    /Searched the dead-letter queue 'orders.dlq': 1 .* Search live queues/,
  );
  const afterLiveQueues = await visit.post(linksTo("trace", afterDeadLetters).at(-1)!);
  assert.equal(linksTo("message", afterLiveQueues).length, 1);
});

test("the inspector shows a slow search's progress, and then its result", async () => {
  const inner = memory();
  const gate = Promise.withResolvers<void>();
  const slow = withOverrides(inner, {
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

test("a plan shows its target queue's status, and warns if the queue is paused", async () => {
  const crew = new Crew();
  try {
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    await visit.fail(1);
    await crew.client().publish(ORDER, {}, { queue: "old.dlq" });
    await crew.timer(1);
    const redrive = "dlq redrive old.dlq --to orders --dry-run";
    assert.match(assertExitCode(await crew.bq(redrive)).stdout, /Status of 'orders': waiting/);

    await (await planPause(visit.bq, "orders", { reason: "migration" })).apply({ waitMs: 0 });
    for (const line of [redrive, "timers now orders --dry-run"]) {
      const { stdout, stderr } = assertExitCode(await crew.bq(line));
      assert.match(stdout, /Status of 'orders': paused.*migration/, `'${line}' printed: ${stdout}`);
      assert.match(stderr, /warning: 'orders' is paused/, `'${line}' printed: ${stderr}`);
    }
    const page = await visit.post("/plan?queue=orders", { action: "redrive" });
    assert.match(visibleText(page), /'orders' is paused.* Status orders: paused.*migration/);
  } finally {
    await crew.close();
  }
});

/** Redrives five of seven dead letters as a trial. Returns a function that reloads the report. */
async function startTrial(visit: Visit): Promise<() => Promise<string>> {
  await visit.fail(7);
  const plan = await visit.post("/plan?queue=orders", { action: "redrive", trial: "true" });
  await visit.apply(plan);
  return () => visit.report(plan);
}

test("a trial's report counts messages as waiting, dead-lettered again or gone", async () => {
  const store = new MemoryStore();
  const readReport = await startTrial(new Visit({}, memory({ store })));
  assert.match(await readReport(), /5 still waiting/);

  // The five messages alternate between shops 7 and 8, so two of them fail again.
  const options = { queue: "orders", maxAttempts: 1, deadLetter: true, onEvent(): void {} };
  const worker = new BabelQueue(memory({ store }), options);
  worker.handle(URN, ({ shop }) => {
    if (shop === 8) throw new Error("still no stock");
  });
  await worker.consume({ waitMs: 0 }).finally(() => worker.close());
  assert.match(await readReport(), /2 dead-lettered again, 3 gone from the queue.* still no stock/);
});

test("if browsing receives messages, a trial reports them as unknown instead of gone", async () => {
  const readReport = await startTrial(new Visit({}, browsingByReceiving()));
  assert.match(await readReport(), /outcomes cannot be seen here.* only by receiving them/);
});

crewTest("trace hides a password in a job's error, except with --reveal", async (crew) => {
  const bq = crew.client();
  const jobs = new Jobs(bq);
  jobs.handle(ORDER, () => Promise.reject(new Error("no postgres://shop:opensesame@db/shop")));
  const id = await jobs.publish(ORDER, {});
  await bq.consume({ maxMessages: 1 });

  const { stdout } = assertExitCode(await crew.bq(`trace ${id}`));
  assert.match(stdout, /JOB .*\n.*no postgres:/);
  assert.doesNotMatch(stdout, /opensesame/);
  for (const line of [`trace ${id}`, `jobs show ${id}`, "jobs list --state failed"]) {
    const { error } = valuesIn(assertExitCode(await crew.bq(`${line} --json`))).at(-1);
    assert.equal(error.message, "no postgres://***@db/shop", `'${line}' printed ${error.message}`);
  }
  const job = valuesIn(assertExitCode(await crew.bq(`trace ${id} --json --reveal`))).at(-1);
  assert.match(job.error.message, /opensesame/);
});

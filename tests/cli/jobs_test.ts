/**
 * Tests the commands and pages for jobs, and what a drop does to a job.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { listJobs, planDrop, planDropTimers, planImport, planRedrive } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { Crew, DAY_MS } from "./crew.ts";
import { linksTo, linkTo, test, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

function jobTest(name: string, run: (crew: Crew, jobs: Jobs) => Promise<void>): void {
  test(name, async () => {
    const crew = new Crew();
    await run(crew, new Jobs(crew.client())).finally(() => crew.close());
  });
}

/** Starts a worker whose jobs `fail`, `hang` until they are aborted, or return a secret. */
function work(crew: Crew): void {
  const bq = crew.client("web-1", { shutdownTimeoutMs: 1 });
  new Jobs(bq).handle(ORDER, async ({ fail, hang }, ctx) => {
    ctx.progress({ rows: "<10>" });
    if (fail) throw new Error("no stock");
    if (hang) await new Promise((end) => ctx.signal.addEventListener("abort", end));
    return "a secret";
  });
  void bq.run({ concurrency: 4 });
}

/** Publishes `report`, of whose parts one is done, one has failed, one runs and one waits on `mail`. */
async function report(crew: Crew, jobs: Jobs): Promise<void> {
  const after = [{}, { fail: true }, { hang: true }].map((data) => ({ message: ORDER, data }));
  const mail = { message: ORDER, data: {}, queue: "mail" };
  await jobs.publish(ORDER, {}, { messageId: "report", after: [...after, mail] });
  work(crew);
  await eventually(async () => (await jobs.status("report"))?.parts?.ended === 2);
}

function visitOf(crew: Crew, options: ConstructorParameters<typeof Visit>[0] = {}): Visit {
  return new Visit(options, memory(), { companion: crew.companion("inspector") });
}

/** Counts the timers and records that the store lists from now on. */
function countListed(crew: Crew): { timers: number } {
  const [listed, list] = [{ timers: 0 }, crew.store.list.bind(crew.store)];
  crew.store.list = async (...args) => {
    const page = await list(...args);
    listed.timers += page.length;
    return page;
  };
  return listed;
}

async function storeRecords(crew: Crew, count: number, state: string, inMs: number): Promise<void> {
  const [queue, expiresAtMs] = ["jobs memory:", Date.now() + inMs];
  const record = { v: 1, state, attempt: 1, queue: "orders", updatedAtMs: Date.now(), expiresAtMs };
  const data = new TextEncoder().encode(JSON.stringify(record));
  await crew.store.put(Array.from({ length: count }, (_, at) => (
    { id: `${queue} ${state}-${1e6 + at}`, version: "1", queue, dueAtMs: expiresAtMs, data }
  )));
}

jobTest("the commands list and show jobs, and never a result", async (crew, jobs) => {
  assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /No job is running/);
  await report(crew, jobs);
  await eventually(async () => {
    const { stdout } = assertExitCode(await crew.bq("jobs list"));
    assert.match(stdout, /report .* waiting .* 2 of 4 parts finished, 1 failed/);
    assert.match(stdout, /running +\d.* \{"rows":"<10>"\}/);
  });
  assert.equal(assertExitCode(await crew.bq("jobs list mail")).stdout, "");
  const { stdout, stderr } = assertExitCode(await crew.bq("jobs show report"));
  assert.match(stdout, /Failed parts\n.*\norders .* Error: no stock/);
  const [hint] = /dlq show .*/.exec(stderr)!;
  assert.match(assertExitCode(await crew.bq(hint.replaceAll("'", ""))).stdout, /no stock/);

  const done = await jobs.publish(ORDER, {});
  await jobs.result(done);
  const shown = assertExitCode(await crew.bq(`jobs show ${done} --json`));
  assert.equal(valuesIn(shown)[0].state, "done");
  assert.doesNotMatch(shown.stdout, /secret/);
  assert.match(
    assertExitCode(await crew.bq(`jobs cancel ${done} --yes`), 1).stderr,
    /has already finished \(state: done\)/,
  );
});

jobTest(
  "the command asks before it cancels, and leaves an unknown id alone",
  async (crew, jobs) => {
    await report(crew, jobs);
    assertExitCode(await crew.bq("jobs cancel report"), 2);
    assertExitCode(await crew.bq("jobs cancel report", { columns: 100, stdin: "n\n" }), 1);
    assert.match(
      assertExitCode(await crew.bq("jobs cancel report --dry-run")).stdout,
      /2 unfinished parts/,
    );
    assert.equal((await jobs.status("report"))?.state, "waiting");
    assertExitCode(await crew.bq("jobs cancel report", { columns: 100, stdin: "y\n" }));
    assert.equal((await jobs.status("report"))?.state, "cancelled");
    assert.equal(assertExitCode(await crew.bq("jobs list")).stdout, "");
    assert.match(
      assertExitCode(await crew.bq("jobs cancel typo --yes"), 2).stderr,
      /has no record/,
    );
    assert.equal(await jobs.status("typo"), undefined);
  },
);

jobTest("the pages lead from the list to a failed part, and to a cancel", async (crew, jobs) => {
  await report(crew, jobs);
  const visit = visitOf(crew);
  await eventually(async () => {
    const text = visibleText(await visit.get("/jobs"));
    assert.match(
      text,
      /1 running .*&lt;10&gt;.* 1 waiting for parts .* 2 of 4 parts finished, 1 failed/,
    );
  });
  const page = await visit.get("/trace?id=report");
  assert.match(visibleText(page), /1 failed part .* Error: no stock Find its dead letter/);
  assert.match(linksTo("messages", page).at(-1)!, /queue=orders&dead=true&where=id%3D[\w-]{36}$/);
  assert.match(visibleText(await visit.get(linkTo("trace", page))), /Trace report Job waiting/);
  const question = await visit.get(linkTo("cancel", page));
  assert.equal((await jobs.status("report"))?.state, "waiting");
  assert.match(visibleText(await visit.post(linkTo("cancel", question))), /State cancelled/);
});

jobTest("an inspector keeps to its queues, and cancels only with write", async (crew, jobs) => {
  await report(crew, jobs);
  const [mail, orders] = [["mail"], ["orders"]].map((queues) => visitOf(crew, { queues }));
  const reader = visitOf(crew, { write: false });
  assert.match(visibleText(await mail!.get("/jobs")), /No jobs in progress/);
  assert.deepEqual({
    hidden: (await mail!.get("/jobs?id=report")).status,
    ofOtherQueue: (await mail!.post("/cancel?id=report")).status,
    withOtherPart: (await orders!.post("/cancel?id=report")).status,
    readOnly: (await reader.post("/cancel?id=report")).status,
    offered: linksTo("cancel", await reader.get("/jobs?id=report")),
    state: (await jobs.status("report"))?.state,
  }, {
    hidden: 404,
    ofOtherQueue: 404,
    withOtherPart: 400,
    readOnly: 403,
    offered: [],
    state: "waiting",
  });
});

jobTest(
  "a lookup reads no timer, and a list at most one page of finished jobs",
  async (crew, jobs) => {
    await storeRecords(crew, 2_000, "done", 3_599_000);
    await crew.timer(1);
    await jobs.publish(ORDER, {}, { messageId: "one", after: [{ message: ORDER, data: {} }] });
    const listed = countListed(crew);
    const page = await visitOf(crew).get("/trace?id=done-1000007");
    assert.match(visibleText(page), /State done/);
    assert.equal(listed.timers, 0);
    const listBack = crew.store.listBack.bind(crew.store);
    let olderPages = 0;
    crew.store.listBack = (...args) => (olderPages++, listBack(...args));
    const found = await listJobs(crew.client());
    assert.equal(olderPages, 1);
    assert.deepEqual(
      { ids: found.jobs.map(({ id }) => id), isComplete: found.isComplete, read: listed.timers },
      { ids: ["one"], isComplete: true, read: 2 },
    );
  },
);

jobTest(
  "behind a backlog, a list says so, and has the runs and their parents",
  async (crew, jobs) => {
    await storeRecords(crew, 26_000, "waiting", 7 * DAY_MS);
    await report(crew, jobs);
    await eventually(async () => {
      const ran = assertExitCode(await crew.bq("jobs list --json"), 3);
      assert.match(ran.stderr, /Incomplete/);
      assert.deepEqual(valuesIn(ran).map(({ state }) => state).sort(), ["running", "waiting"]);
    });
  },
);

jobTest(
  "a drop fails the job of a message or a timer, and an import runs it",
  async (crew, jobs) => {
    const bq = crew.client();
    const [ready, other] = [await jobs.publish(ORDER, { shop: 7 }), await jobs.publish(ORDER, {})];
    const after = [{ message: ORDER, data: { shop: 7 }, delayMs: DAY_MS }];
    const parent = await jobs.publish(ORDER, {}, { after });
    const kept: string[] = [];
    const where = "data.shop:7";
    const plan = await planDrop(bq, "orders", { where, keep: (lines) => kept.push(...lines) });
    assert.match(
      plan.notes.join(),
      /Any job that is waiting for one of these messages will be marked as failed/,
    );
    await plan.apply();
    await (await planDropTimers(bq, "orders", { where })).apply();
    const dropped = await jobs.status(ready);
    assert.deepEqual({
      dropped: dropped?.state,
      why: dropped?.error?.message,
      other: (await jobs.status(other))?.state,
      parts: (await jobs.status(parent))?.parts,
    }, {
      dropped: "failed",
      why: "An operator has dropped its message",
      other: "waiting",
      parts: { total: 1, ended: 1, failed: 1 },
    });
    await (await planImport(bq, () => kept)).apply();
    work(crew);
    await jobs.result(parent);
    await eventually(async () => (await jobs.status(ready))?.state === "done");
  },
);

jobTest("a move, and a drop of the same id elsewhere, end no job", async (crew, jobs) => {
  const bq = crew.client();
  const id = await jobs.publish(ORDER, {});
  for (const queue of ["mail", "orders.dlq"]) {
    await bq.publish(ORDER, {}, { messageId: id, queue });
    assert.equal((await (await planDrop(bq, queue)).apply()).done, 1);
  }
  assert.equal((await (await planRedrive(bq, "orders", { toQueue: "slow" })).apply()).done, 1);
  assert.equal((await jobs.status(id))?.state, "waiting");
});

jobTest("a drop reads no record where the store has none", async (crew) => {
  const bq = crew.client();
  await bq.publish(ORDER, {});
  await crew.timer(1);
  let reads = 0;
  const find = crew.store.find.bind(crew.store);
  crew.store.find = (...args) => (reads++, find(...args));
  const plans = [await planDrop(bq, "orders"), await planDropTimers(bq, "orders")];
  for (const plan of plans) assert.equal((await plan.apply()).done, 1);
  assert.equal(reads, 0);
});

jobTest("a drop works while the companion is down, and says what stays", async (crew, jobs) => {
  const bq = crew.client();
  const id = await jobs.publish(ORDER, {});
  await jobs.publish(ORDER, {});
  const early = await planDrop(bq, "orders", { max: 1 });
  crew.isDown = true;
  const { done, error } = await early.apply();
  assert.equal(done, 1);
  assert.match(`${error}`, new RegExp(`Cannot mark the dropped messages' jobs as failed.*'${id}'`));
  const late = await planDrop(bq, "orders");
  assert.match(late.warnings.join(), /they will still appear to be waiting/);
  assert.deepEqual(await late.apply(), { done: 1, total: 1, failed: 0, stopped: false });
});

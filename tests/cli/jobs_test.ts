/**
 * Tests the job commands (`cli/commands/jobs.ts`), the inspector's job pages
 * (`cli/inspector/job_routes.ts`), and how dropping a message affects its job
 * (`features/operations/changing/dropped_jobs.ts`).
 *
 * A job's _record_ holds its state. Records and _timers_ (delayed messages) are in the _companion_
 * store. A _parent_ is a job that waits for other jobs, its _parts_.
 *
 * Exit codes: 1 failed or declined, 2 usage error, 3 the list is incomplete.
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
function startWorker(crew: Crew): void {
  const bq = crew.client("web-1", { shutdownTimeoutMs: 1 });
  new Jobs(bq).handle(ORDER, async ({ fail, hang }, ctx) => {
    ctx.progress({ rows: "<10>" });
    if (fail) throw new Error("no stock");
    if (hang) await new Promise((end) => ctx.signal.addEventListener("abort", end));
    return "a secret";
  });
  void bq.run({ concurrency: 4 });
}

/**
 * Starts the parent job `report` with four parts: one is done, one has failed, one keeps running,
 * and one waits on `mail`, which has no worker.
 */
async function startReportJob(crew: Crew, jobs: Jobs): Promise<void> {
  const after = [{}, { fail: true }, { hang: true }].map((data) => ({ message: ORDER, data }));
  const mail = { message: ORDER, data: {}, queue: "mail" };
  await jobs.publish(ORDER, {}, { messageId: "report", after: [...after, mail] });
  startWorker(crew);
  await eventually(async () => (await jobs.status("report"))?.parts?.ended === 2);
}

function openInspector(crew: Crew, options: ConstructorParameters<typeof Visit>[0] = {}): Visit {
  return new Visit(options, memory(), { companion: crew.companion("inspector") });
}

/** Counts the timers and records that the store lists from now on. */
function countListed(crew: Crew): { count: number } {
  const listed = { count: 0 };
  const list = crew.store.list.bind(crew.store);
  crew.store.list = async (...args) => {
    const page = await list(...args);
    listed.count += page.length;
    return page;
  };
  return listed;
}

/** Stores job records with ids from `<state>-1000000` upwards. */
async function storeRecords(
  crew: Crew,
  count: number,
  state: string,
  expiresInMs: number,
): Promise<void> {
  const queue = "jobs memory:";
  const expiresAtMs = Date.now() + expiresInMs;
  const record = { v: 1, state, attempt: 1, queue: "orders", updatedAtMs: Date.now(), expiresAtMs };
  const data = new TextEncoder().encode(JSON.stringify(record));
  await crew.store.put(Array.from({ length: count }, (_, at) => (
    { id: `${queue} ${state}-${1e6 + at}`, version: "1", queue, dueAtMs: expiresAtMs, data }
  )));
}

jobTest(
  "jobs list shows the progress of a parent, and jobs show leads to its failed part",
  async (crew, jobs) => {
    assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /No job is running/);
    await startReportJob(crew, jobs);
    await eventually(async () => {
      const { stdout } = assertExitCode(await crew.bq("jobs list"));
      assert.match(stdout, /report .* waiting .* 2 of 4 parts finished, 1 failed/);
      assert.match(stdout, /running +\d.* \{"rows":"<10>"\}/);
    });
    assert.equal(assertExitCode(await crew.bq("jobs list mail")).stdout, "");

    // `jobs show` suggests a command that prints the failed part's dead letter.
    const { stdout, stderr } = assertExitCode(await crew.bq("jobs show report"));
    assert.match(stdout, /Failed parts\n.*\norders .* Error: no stock/);
    const [hint] = /dlq show .*/.exec(stderr)!;
    assert.match(assertExitCode(await crew.bq(hint.replaceAll("'", ""))).stdout, /no stock/);
  },
);

jobTest("for a done job, show and list omit the result, and cancel fails", async (crew, jobs) => {
  startWorker(crew);
  const done = await jobs.publish(ORDER, {});
  await jobs.result(done);
  const shown = assertExitCode(await crew.bq(`jobs show ${done} --json`));
  assert.equal(valuesIn(shown)[0].state, "done");
  assert.doesNotMatch(shown.stdout, /secret/);
  for (
    const line of [`jobs show ${done}`, "jobs list --state done", "jobs list --state done --json"]
  ) {
    const { stdout } = assertExitCode(await crew.bq(line));
    assert.ok(stdout.includes(done), `'${line}' omits the job:\n${stdout}`);
    assert.doesNotMatch(stdout, /secret/, `'${line}' prints the result:\n${stdout}`);
  }
  assert.match(
    assertExitCode(await crew.bq(`jobs cancel ${done} --yes`), 1).stderr,
    /has already finished \(state: done\)/,
  );
});

jobTest(
  "jobs cancel cancels a job and its parts only after confirmation",
  async (crew, jobs) => {
    await startReportJob(crew, jobs);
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
    // The parent and its two unfinished parts.
    const cancelled = assertExitCode(await crew.bq("jobs list --state cancelled --json"));
    assert.deepEqual(valuesIn(cancelled).map(({ queue }) => queue).sort(), [
      "mail",
      "orders",
      "orders",
    ]);
  },
);

jobTest("jobs cancel rejects an unknown id, and creates no record", async (crew, jobs) => {
  const { stderr } = assertExitCode(await crew.bq("jobs cancel typo --yes"), 2);
  assert.match(stderr, /has no record/);
  assert.equal(await jobs.status("typo"), undefined);
});

jobTest(
  "the inspector lists a parent, links to its failed part, and cancels it after confirmation",
  async (crew, jobs) => {
    await startReportJob(crew, jobs);
    const visit = openInspector(crew);
    await eventually(async () => {
      const text = visibleText(await visit.get("/jobs"));
      assert.match(
        text,
        /1 running .*&lt;10&gt;.* 1 waiting for parts .* 2 of 4 parts finished, 1 failed/,
      );
    });
    const page = await visit.get("/trace?id=report");
    assert.match(
      visibleText(page),
      /1 failed part, 2 unfinished .* Error: no stock Find its dead letter/,
    );
    assert.match(
      linksTo("messages", page).at(-1)!,
      /queue=orders&dead=true&where=id%3D[\w-]{36}#results$/,
    );
    assert.match(visibleText(await visit.get(linkTo("trace", page))), /Job report waiting/);

    // Following the link changes nothing. Only the POST cancels the job.
    const confirmationPage = await visit.get(linkTo("cancel", page));
    assert.equal((await jobs.status("report"))?.state, "waiting");
    assert.match(
      visibleText(await visit.post(linkTo("cancel", confirmationPage))),
      /State cancelled/,
    );
  },
);

jobTest(
  "an inspector hides jobs outside its queues, and cancels only with write access to all parts",
  async (crew, jobs) => {
    await startReportJob(crew, jobs);
    const mailOnly = openInspector(crew, { queues: ["mail"] });
    const ordersOnly = openInspector(crew, { queues: ["orders"] });
    const readOnly = openInspector(crew, { write: false });

    // The parent is on `orders`.
    assert.match(visibleText(await mailOnly.get("/jobs")), /No jobs in progress/);
    assert.equal((await mailOnly.get("/jobs?id=report")).status, 404);
    assert.equal((await mailOnly.post("/cancel?id=report")).status, 404);

    // One unfinished part is on `mail`.
    assert.equal((await ordersOnly.post("/cancel?id=report")).status, 400);

    assert.equal((await readOnly.post("/cancel?id=report")).status, 403);
    assert.deepEqual(linksTo("cancel", await readOnly.get("/jobs?id=report")), []);
    assert.equal((await jobs.status("report"))?.state, "waiting");
  },
);

jobTest(
  "looking up a job by id scans nothing, and listJobs() reads at most one page of finished jobs",
  async (crew, jobs) => {
    // Four pages of 500 records, which expire just within the default `keepMs` of one hour.
    await storeRecords(crew, 2_000, "done", 3_599_000);
    await crew.timer(1);
    await jobs.publish(ORDER, {}, { messageId: "one", after: [{ message: ORDER, data: {} }] });
    const listed = countListed(crew);
    const page = await openInspector(crew).get("/trace?id=done-1000007");
    assert.match(visibleText(page), /State done/);
    assert.equal(listed.count, 0);

    const listBack = crew.store.listBack.bind(crew.store);
    let olderPages = 0;
    crew.store.listBack = (...args) => {
      olderPages++;
      return listBack(...args);
    };
    const found = await listJobs(crew.client());
    assert.equal(olderPages, 1);
    assert.deepEqual(found.jobs.map(({ id }) => id), ["one"]);
    assert.equal(found.isComplete, true);
    // The forward scan reads only the records of the parent and its part.
    assert.equal(listed.count, 2);
  },
);

jobTest(
  "with a large backlog, jobs list is incomplete, but still shows running jobs and their parents",
  async (crew, jobs) => {
    // A listing reads at most 25,000 records, so it finds the running part in the worker's report.
    await storeRecords(crew, 26_000, "waiting", 7 * DAY_MS);
    await startReportJob(crew, jobs);
    await eventually(async () => {
      const ran = assertExitCode(await crew.bq("jobs list --json"), 3);
      assert.match(ran.stderr, /Incomplete/);
      assert.deepEqual(valuesIn(ran).map(({ state }) => state).sort(), ["running", "waiting"]);
    });
  },
);

jobTest(
  "dropping a job's message or timer fails the job, and importing the message runs it",
  async (crew, jobs) => {
    const bq = crew.client();
    const ready = await jobs.publish(ORDER, { shop: 7 });
    const other = await jobs.publish(ORDER, {});
    const after = [{ message: ORDER, data: { shop: 7 }, delayMs: DAY_MS }];
    const parent = await jobs.publish(ORDER, {}, { after });

    // The filter matches the ready job and the parent's delayed part.
    const kept: string[] = [];
    const where = "data.shop:7";
    const plan = await planDrop(bq, "orders", { where, keep: (lines) => kept.push(...lines) });
    assert.match(
      plan.notes.join(),
      /If a dropped message is itself a job, that job will be marked as failed/,
    );
    await plan.apply();
    await (await planDropTimers(bq, "orders", { where })).apply();
    const dropped = await jobs.status(ready);
    assert.equal(dropped?.state, "failed");
    assert.equal(dropped?.error?.message, "An operator has dropped its message");
    assert.equal((await jobs.status(other))?.state, "waiting");
    assert.deepEqual((await jobs.status(parent))?.parts, { total: 1, ended: 1, failed: 1 });

    // Only the ready job is imported. The parent fails, because its only part has failed.
    await (await planImport(bq, () => kept)).apply();
    startWorker(crew);
    await assert.rejects(jobs.result(parent), /its part .* has failed/);
    await eventually(async () => (await jobs.status(ready))?.state === "done");
  },
);

jobTest("a job runs after its dropped timer is imported and released", async (crew, jobs) => {
  const id = await jobs.publish(ORDER, {}, { messageId: "invoice", delayMs: DAY_MS });
  assertExitCode(await crew.bq("timers drop orders --keep kept.ndjson --yes"));
  assert.equal((await jobs.status(id))?.state, "failed");

  assertExitCode(await crew.bq("import kept.ndjson --yes"));
  assertExitCode(await crew.bq("timers now orders --yes"));
  startWorker(crew);

  assert.equal(await jobs.result(id), "a secret");
});

jobTest(
  "a job keeps waiting if its message is moved, or if its id is dropped from another queue",
  async (crew, jobs) => {
    const bq = crew.client();
    const id = await jobs.publish(ORDER, {});
    for (const queue of ["mail", "orders.dlq"]) {
      await bq.publish(ORDER, {}, { messageId: id, queue });
      const plan = await planDrop(bq, queue);
      const { done } = await plan.apply();
      assert.equal(done, 1, `${done} messages were dropped from ${queue}`);
    }
    const redrive = await planRedrive(bq, "orders", { toQueue: "slow" });
    assert.equal((await redrive.apply()).done, 1);
    assert.equal((await jobs.status(id))?.state, "waiting");
  },
);

jobTest("a drop looks up no job records if the companion has none", async (crew) => {
  const bq = crew.client();
  await bq.publish(ORDER, {});
  await crew.timer(1);
  let reads = 0;
  const find = crew.store.find.bind(crew.store);
  crew.store.find = (...args) => {
    reads++;
    return find(...args);
  };
  const messagePlan = await planDrop(bq, "orders");
  const timerPlan = await planDropTimers(bq, "orders");
  assert.equal((await messagePlan.apply()).done, 1);
  assert.equal((await timerPlan.apply()).done, 1);
  assert.equal(reads, 0);
});

jobTest(
  "if the companion is down, a drop removes messages, and reports that it cannot fail their jobs",
  async (crew, jobs) => {
    const bq = crew.client();
    const id = await jobs.publish(ORDER, {});
    await jobs.publish(ORDER, {});
    const planBeforeOutage = await planDrop(bq, "orders", { max: 1 });
    crew.isDown = true;
    const { done, error } = await planBeforeOutage.apply();
    assert.equal(done, 1);
    assert.match(
      `${error}`,
      new RegExp(`Cannot mark the dropped messages' jobs as failed.*'${id}'`),
    );

    const planDuringOutage = await planDrop(bq, "orders");
    assert.match(planDuringOutage.warnings.join(), /they will still appear to be waiting/);
    assert.deepEqual(await planDuringOutage.apply(), {
      done: 1,
      total: 1,
      failed: 0,
      stopped: false,
    });
  },
);

jobTest("jobs show suggests no retry or dead letter for a dropped job", async (crew, jobs) => {
  await jobs.publish(ORDER, {}, { messageId: "later", delayMs: DAY_MS });
  await (await planDropTimers(crew.client(), "orders")).apply();
  const { stdout, stderr } = await crew.bq("jobs show later");
  assert.match(stderr, /publish it again/);
  assert.doesNotMatch(stdout + stderr, /jobs retry|dlq show/);
});

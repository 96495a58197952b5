/**
 * Tests the lists of jobs by state, and jobs that hang.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { findJob, type JobSearch, searchJobs } from "@bq/core/operations";
import assert from "node:assert/strict";
import { encodeRecord, expiryOf, type JobRecord } from "../../features/jobs/record_format.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { Crew, DAY_MS } from "./crew.ts";
import { linksTo, test, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

function crewTest(name: string, run: (crew: Crew) => Promise<void>): void {
  test(name, async () => {
    const crew = new Crew();
    await run(crew).finally(() => crew.close());
  });
}

/** Stores records of one millisecond, by default of failed jobs. */
async function store(
  crew: Crew,
  ids: readonly string[],
  fields: Partial<JobRecord> = {},
  keepMs = 3_600_000,
): Promise<void> {
  const record = {
    state: "failed" as const,
    attempt: 1,
    queue: "orders",
    updatedAtMs: Date.now(),
    ...fields,
  };
  const [queue, dueAtMs] = ["jobs memory:", expiryOf(record, { keepMs })];
  const data = encodeRecord({ ...record, expiresAtMs: dueAtMs });
  await crew.store.put(
    ids.map((id) => ({ id: `${queue} ${id}`, version: "1", queue, dueAtMs, data })),
  );
}

function many(count: number): string[] {
  return Array.from({ length: count }, (_, at) => `job-${1e6 + at}`);
}

async function failures(
  crew: Crew,
  options: Parameters<typeof searchJobs>[2],
): Promise<JobSearch[]> {
  const answers: JobSearch[] = [];
  do {
    answers.push(
      await searchJobs(crew.client(), "failed", { ...options, after: answers.at(-1)?.next }),
    );
  } while (answers.at(-1)!.next);
  return answers;
}

function idsOf(answers: readonly JobSearch[]): string[] {
  return answers.flatMap(({ jobs }) => jobs.map(({ id }) => id));
}

for (const keepMs of [600_000, DAY_MS, 30 * DAY_MS]) {
  crewTest(
    `with keepMs ${keepMs}, the newest failure is first, or without listBack the oldest`,
    async (crew) => {
      await store(crew, ["old"], { updatedAtMs: Date.now() - 5_000 }, keepMs);
      await store(crew, ["a", "Zoë"], {}, keepMs);
      assert.deepEqual(idsOf(await failures(crew, { max: 1 })), ["a", "Zoë", "old"]);
      Object.assign(crew.store, { listBack: undefined });
      assert.deepEqual(idsOf(await failures(crew, { max: 1 })), ["old", "Zoë", "a"]);
    },
  );
}

crewTest("failures that are kept for a week come first on a busy day", async (crew) => {
  await store(crew, many(26_000), { state: "done" });
  await store(crew, ["friday"], { updatedAtMs: Date.now() - 3 * DAY_MS }, 7 * DAY_MS);
  await store(crew, ["monday"], {}, 7 * DAY_MS);
  assert.deepEqual(idsOf([await searchJobs(crew.client(), "failed")]), ["monday", "friday"]);
});

crewTest("the tools show a job's cause and earlier progress, but no stale cause", async (crew) => {
  const updatedAtMs = Date.now();
  const fields = {
    error: { name: "TypeError", message: "fetch failed" },
    cause: { text: "certificate has expired", updatedAtMs },
    lastProgress: 90,
  };
  await store(crew, ["fresh"], { ...fields, updatedAtMs });
  await store(crew, ["stale"], { ...fields, updatedAtMs: updatedAtMs + 1 });
  const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
  const shown = /90 \(in an earlier attempt\).*fetch failed.*certificate has expired/s;
  assert.match(assertExitCode(await crew.bq("jobs show fresh")).stdout, shown);
  assert.match(visibleText(await visit.get("/jobs?id=fresh")), shown);
  const list = assertExitCode(await crew.bq("jobs list --state failed"));
  assert.match(list.stdout, /fresh .*certificate/);
  assert.match(list.stderr, /a given cause: bq jobs retry --where 'error~/);
  assert.doesNotMatch(assertExitCode(await crew.bq("jobs show stale")).stdout, /certificate/);
});

crewTest("the command says where it has stopped, and goes on there", async (crew) => {
  await store(crew, many(26_000), { state: "done" });
  await store(crew, ["part"], {
    parentId: "p",
    urn: ORDER,
    error: { name: "Error", message: "no stock" },
  });
  await store(crew, ["other"], { parentId: "p" });
  const line = `jobs list --state failed --urn ${ORDER}`;
  const [onward] = /--after \S+/.exec(assertExitCode(await crew.bq(line), 3).stderr)!;
  const { stdout } = assertExitCode(await crew.bq(`${line} ${onward}`));
  assert.match(stdout, /part .* Error: no stock/);
  assert.doesNotMatch(stdout, /other/);
  for (const wrong of ["--state lost", "--max 1", `--state done ${onward}`]) {
    assertExitCode(await crew.bq(`jobs list ${wrong}`), 2);
  }
});

crewTest("a place names no hidden job, and a search passes any amount of them", async (crew) => {
  await store(crew, ["mine"], { updatedAtMs: Date.now() - 5_000 });
  await store(crew, many(600), { queue: "billing", state: "done", result: "x".repeat(60_000) });
  const answers = await failures(crew, { queues: ["orders"] });
  assert.deepEqual(idsOf(answers), ["mine"]);
  assert.ok(answers.some(({ skips }) => skips));
  for (const { next } of answers.slice(0, -1)) assert.match(next!, /\dx$/);
});

crewTest("the page links onward, and refuses a wrong state or place", async (crew) => {
  await store(crew, many(51));
  const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
  const onward = linksTo("jobs", await visit.get("/jobs?state=failed")).find((to) =>
    to.includes("after=")
  )!;
  assert.match(visibleText(await visit.get(onward)), /1 failed on this page .* job-1000000/);
  for (const query of ["state=lost", "state=done&after=x"]) {
    assert.equal((await visit.get(`/jobs?${query}`)).status, 400);
  }
});

crewTest("an empty list for one URN does not deny that other jobs run", async (crew) => {
  await store(crew, ["other"], { state: "running" });
  assert.match(
    assertExitCode(await crew.bq(`jobs list --urn ${ORDER}`)).stderr,
    /No job with this URN/,
  );
});

crewTest("a job that hangs stays in the list, or the list says how to find it", async (crew) => {
  await store(crew, ["stuck"], { state: "running", updatedAtMs: Date.now() - 2 * DAY_MS });
  assert.equal(valuesIn(assertExitCode(await crew.bq("jobs list --json")))[0].id, "stuck");
  await store(crew, many(2_000), { state: "waiting", updatedAtMs: Date.now() - DAY_MS });
  assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /--state running/);
  assert.match(assertExitCode(await crew.bq("jobs list --state running")).stdout, /stuck/);
});

crewTest(
  "a cancel that would reach a part on another queue is refused before its plan",
  async (crew) => {
    const jobs = new Jobs(crew.client());
    const id = await jobs.publish(ORDER, {}, {
      after: [{ message: ORDER, data: {}, queue: "billing" }],
    });
    const [queues, options] = [["orders"], { companion: crew.companion("tool") }];
    const cwd = folderWithConfig({ transport: () => memory(), options, queues });
    for (const flag of ["--dry-run", "--yes"]) {
      const { stdout, stderr } = assertExitCode(
        await runBq(["jobs", "cancel", id, flag], { cwd }),
        2,
      );
      assert.match(stderr, /outside the allowed queues/);
      assert.doesNotMatch(stdout + stderr, /Plan/);
    }
    assert.equal(
      (await new Visit({ queues }, memory(), options).get(`/cancel?id=${id}`)).status,
      400,
    );
    assert.equal((await jobs.status(id))?.state, "waiting");
  },
);

function visitOf(crew: Crew, options: { readonly write?: boolean } = {}): Visit {
  return new Visit(options, memory(), { companion: crew.companion("inspector") });
}

crewTest("both lists match a URN as the filter does", async (crew) => {
  await store(crew, ["bill"], { state: "running", urn: "urn:babel:invoices:send" });
  const counts = { "invoices:send": 1, "urn:babel:invoices:*": 1, "urn:babel:invoices:se": 0 };
  for (const [urn, count] of Object.entries(counts)) {
    for (const list of ["jobs list", "jobs list --state running"]) {
      assert.equal(
        valuesIn(assertExitCode(await crew.bq(`${list} --json --urn ${urn}`))).length,
        count,
      );
    }
  }
  assert.match(
    visibleText(await visitOf(crew).get("/jobs?state=running&urn=invoices:send")),
    /bill/,
  );
});

crewTest("only a queue without workers and jobs gets a hint", async (crew) => {
  await store(crew, ["bill"], { state: "done" });
  await crew.worker("mailer", "mail");
  for (const list of ["jobs list", "jobs list --state failed"]) {
    const { stdout, stderr } = assertExitCode(await crew.bq(`${list} odrers --json`));
    assert.equal(stdout, "");
    assert.match(stderr, /'odrers'.* The nearest name is 'orders'/);
    assert.doesNotMatch(
      assertExitCode(await crew.bq(`${list} orders mail`)).stderr,
      /name is wrong/,
    );
  }
  assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /add a state, such as --state/);
});

crewTest("finished jobs of a day do not cut a list of unfinished ones", async (crew) => {
  await store(crew, many(26_000), { state: "done" }, DAY_MS);
  await store(crew, ["recent"], { state: "waiting", updatedAtMs: Date.now() - 5 * DAY_MS });
  await store(crew, ["ancient"], { state: "waiting", updatedAtMs: Date.now() - 6.5 * DAY_MS });
  const { stdout, stderr } = assertExitCode(await crew.bq("jobs list --state waiting"));
  assert.match(stdout, /recent/);
  assert.match(stderr, /not changed for six days/);
  const [onward] = /--after \S+/.exec(stderr)!;
  assert.match(
    assertExitCode(await crew.bq(`jobs list --state waiting ${onward}`)).stdout,
    /ancient/,
  );

  const page = visibleText(await visitOf(crew).get("/jobs?state=retrying"));
  assert.match(page, /not changed for six days .* Search further/);
  assert.doesNotMatch(page, /Incomplete/);

  await store(crew, ["stuck"], { state: "running", updatedAtMs: Date.now() - 2 * DAY_MS });
  Object.assign(crew.store, { listBack: undefined });
  assert.match(assertExitCode(await crew.bq("jobs list --state running")).stdout, /stuck/);
});

crewTest("a longer keepMs or an old backlog still cuts such a list", async (crew) => {
  const progress = "x".repeat(60_000);
  await store(crew, many(400), { state: "done", progress }, 3 * DAY_MS);
  assertExitCode(await crew.bq("jobs list --state running"), 3);
  const updatedAtMs = Date.now() - 6.5 * DAY_MS;
  await store(crew, many(400), { state: "waiting", progress, updatedAtMs });
  assertExitCode(await crew.bq("jobs list --state running"), 3);
});

crewTest("a delayed job shows when it is due, and a ready one its wait", async (crew) => {
  const delayMs = 3.5 * DAY_MS;
  await new Jobs(crew.client()).publish(ORDER, {}, { messageId: "later", delayMs });
  await store(crew, ["stuck"], {
    state: "waiting",
    attempt: 0,
    updatedAtMs: Date.now() - 5 * DAY_MS,
    expiresAtMs: Date.now() + 4.5 * DAY_MS,
  });
  const { stdout } = assertExitCode(await crew.bq("jobs list --state waiting"));
  assert.match(stdout, /later .* in 3d/);
  assert.match(stdout, /stuck .* waiting +2d +5d +-/);
  assert.match(assertExitCode(await crew.bq("jobs show later")).stdout, /Due .*Z \(in 3d\)/);
  const visit = visitOf(crew);
  assert.match(visibleText(await visit.get("/jobs?state=waiting")), /later .* due in 3 d/);
  assert.match(visibleText(await visit.get("/jobs?id=later")), /Due .* in 3 d/);
  assert.match(visibleText(await visit.get("/jobs?id=stuck")), /waiting for 2 d/);
});

crewTest("a job that was sent early is no longer due later", async (crew) => {
  const transport = memory();
  const capabilities = { ...transport.capabilities, publishDelay: { kind: "none" } };
  Object.defineProperty(transport, "capabilities", { value: capabilities });
  const client = new BabelQueue(transport, { queue: "orders", companion: crew.companion("app") });
  try {
    for (const options of [{}, { messageId: "named" }, { after: [] }]) {
      const at = new Date(Date.now() + DAY_MS);
      const id = await new Jobs(client).publish(ORDER, {}, { ...options, at });
      assert.equal((await findJob(client, id))!.dueAtMs, at.getTime());
      assertExitCode(await crew.bq(`timers now orders --where id=${id} --yes`));
      assert.equal((await findJob(client, id))!.dueAtMs, undefined);
    }
  } finally {
    await client.close();
  }
});

crewTest("a delay in the broker is a due time, and a parent's deadline is none", async (crew) => {
  const jobs = new Jobs(crew.client());
  const id = await jobs.publish(ORDER, {}, { delayMs: DAY_MS });
  await jobs.publish(ORDER, {}, { after: [{ message: ORDER, data: {} }] });
  const found = await searchJobs(crew.client(), "waiting");
  assert.deepEqual(found.jobs.filter(({ dueAtMs }) => dueAtMs).map(({ id }) => id), [id]);
});

crewTest("a failed job shows its message on a terminal, and how to retry it", async (crew) => {
  const id = crypto.randomUUID();
  const error = { name: "NonRetriableError", message: "mailbox is full" };
  await store(crew, [id], { urn: ORDER, error });
  const list = "jobs list --state failed";
  assert.match(assertExitCode(await crew.bq(list, { columns: 100 })).stdout, /mailbox is full/);
  assert.match(assertExitCode(await crew.bq(list)).stdout, /NonRetriableError: mailbox is full/);
  const advice = new RegExp(`bq jobs retry ${id}`);
  assert.match(assertExitCode(await crew.bq(`jobs show ${id}`)).stderr, advice);
  assert.match(visibleText(await visitOf(crew, { write: false }).get(`/jobs?id=${id}`)), advice);
});

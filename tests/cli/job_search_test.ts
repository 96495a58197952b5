/**
 * Tests the lists of jobs by state, and jobs that hang.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { type JobSearch, searchJobs } from "@bq/core/operations";
import assert from "node:assert/strict";
import { encodeRecord, expiryOf, type JobRecord } from "../../features/jobs/record.ts";
import { bq, ended, folderWithConfig, valuesIn } from "./command.ts";
import { Crew, DAY_MS } from "./crew.ts";
import { linksTo, test, Visit, words } from "./inspector/site.ts";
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
  keepMs?: number,
): Promise<void> {
  const record = {
    state: "failed" as const,
    attempt: 1,
    queue: "orders",
    updatedAtMs: Date.now(),
    ...fields,
  };
  const [queue, dueAtMs] = ["jobs memory:", expiryOf(record, keepMs)];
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

crewTest("the command says where it has stopped, and goes on there", async (crew) => {
  await store(crew, many(26_000), { state: "done" });
  await store(crew, ["part"], {
    parentId: "p",
    urn: ORDER,
    error: { name: "Error", message: "no stock" },
  });
  await store(crew, ["other"], { parentId: "p" });
  const line = `jobs list --state failed --urn ${ORDER}`;
  const [onward] = /--after \S+/.exec(ended(await crew.bq(line), 3).stderr)!;
  const { stdout } = ended(await crew.bq(`${line} ${onward}`));
  assert.match(stdout, /part .* Error: no stock/);
  assert.doesNotMatch(stdout, /other/);
  for (const wrong of ["--state lost", "--max 1", `--state done ${onward}`]) {
    ended(await crew.bq(`jobs list ${wrong}`), 2);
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
  assert.match(words(await visit.get(onward)), /1 failed on this page .* job-1000000/);
  for (const query of ["state=lost", "state=done&after=x"]) {
    assert.equal((await visit.get(`/jobs?${query}`)).status, 400);
  }
});

crewTest("an empty list for one URN does not deny that other jobs run", async (crew) => {
  await store(crew, ["other"], { state: "running" });
  assert.match(ended(await crew.bq(`jobs list --urn ${ORDER}`)).stderr, /No job with this URN/);
});

crewTest("a job that hangs stays in the list, or the list says how to find it", async (crew) => {
  await store(crew, ["stuck"], { state: "running", updatedAtMs: Date.now() - 2 * DAY_MS });
  assert.equal(valuesIn(ended(await crew.bq("jobs list --json")))[0].id, "stuck");
  await store(crew, many(2_000), { state: "waiting", updatedAtMs: Date.now() - DAY_MS });
  assert.match(ended(await crew.bq("jobs list")).stderr, /--state running/);
  assert.match(ended(await crew.bq("jobs list --state running")).stdout, /stuck/);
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
      const { stdout, stderr } = ended(await bq(["jobs", "cancel", id, flag], { cwd }), 2);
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

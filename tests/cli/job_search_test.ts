/**
 * Tests how `bq jobs` and the inspector find and show jobs (`cli/commands/jobs.ts` and
 * `features/operations/changing/job_search.ts`).
 *
 * Job _records_ are stored in order of expiry: a week after the last change for an unfinished job,
 * and normally `keepMs` for a finished one. A search stops at its _read limit_ of 25,000 records or
 * 16 MiB, and returns a cursor. A _parent_ is a job that waits for other jobs, its _parts_.
 *
 * Exit code 2 is a usage error, and 3 means that the list is incomplete.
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
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { linksTo, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

/** More records than one search reads. */
const OVER_READ_LIMIT = 26_000;

function openInspector(crew: Crew, options: { readonly write?: boolean } = {}): Visit {
  return new Visit(options, memory(), { companion: crew.companion("inspector") });
}

/** Stores job records that all expire in the same millisecond. The default state is `failed`. */
async function storeJobs(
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
  const queue = "jobs memory:";
  const dueAtMs = expiryOf(record, { keepMs });
  const data = encodeRecord({ ...record, expiresAtMs: dueAtMs });
  await crew.store.put(
    ids.map((id) => ({ id: `${queue} ${id}`, version: "1", queue, dueAtMs, data })),
  );
}

/** Returns ids from `job-1000000` upwards. They have equal lengths, so they sort numerically. */
function jobIds(count: number): string[] {
  return Array.from({ length: count }, (_, at) => `job-${1e6 + at}`);
}

async function allPagesOfFailedJobs(
  crew: Crew,
  options: Parameters<typeof searchJobs>[2],
): Promise<JobSearch[]> {
  const pages: JobSearch[] = [];
  do {
    pages.push(
      await searchJobs(crew.client(), "failed", { ...options, after: pages.at(-1)?.next }),
    );
  } while (pages.at(-1)!.next);
  return pages;
}

function idsOf(pages: readonly JobSearch[]): string[] {
  return pages.flatMap(({ jobs }) => jobs.map(({ id }) => id));
}

for (const keepMs of [600_000, DAY_MS, 30 * DAY_MS]) {
  crewTest(
    `with keepMs ${keepMs}, failed jobs are paged newest first, or oldest first without listBack()`,
    async (crew) => {
      await storeJobs(crew, ["old"], { updatedAtMs: Date.now() - 5_000 }, keepMs);
      await storeJobs(crew, ["a", "Zoë"], {}, keepMs);
      assert.deepEqual(idsOf(await allPagesOfFailedJobs(crew, { max: 1 })), ["a", "Zoë", "old"]);

      // A store without the optional `listBack` can only be read forwards.
      Object.assign(crew.store, { listBack: undefined });
      assert.deepEqual(idsOf(await allPagesOfFailedJobs(crew, { max: 1 })), ["old", "Zoë", "a"]);
    },
  );
}

crewTest(
  "failed jobs that are kept for a week are found although done jobs exceed the read limit",
  async (crew) => {
    await storeJobs(crew, jobIds(OVER_READ_LIMIT), { state: "done" });
    await storeJobs(crew, ["friday"], { updatedAtMs: Date.now() - 3 * DAY_MS }, 7 * DAY_MS);
    await storeJobs(crew, ["monday"], {}, 7 * DAY_MS);
    assert.deepEqual(idsOf([await searchJobs(crew.client(), "failed")]), ["monday", "friday"]);
  },
);

crewTest(
  "the command and the inspector show a job's cause and earlier progress, but no stale cause",
  async (crew) => {
    const updatedAtMs = Date.now();
    const fields = {
      error: { name: "TypeError", message: "fetch failed" },
      cause: { text: "certificate has expired", updatedAtMs },
      lastProgress: 90,
    };
    await storeJobs(crew, ["fresh"], { ...fields, updatedAtMs });
    // A cause is stale if the record was updated after the cause was written.
    await storeJobs(crew, ["stale"], { ...fields, updatedAtMs: updatedAtMs + 1 });
    const visit = openInspector(crew);
    const shown = /90 \(in an earlier attempt\).*fetch failed.*certificate has expired/s;
    assert.match(assertExitCode(await crew.bq("jobs show fresh")).stdout, shown);
    assert.match(visibleText(await visit.get("/jobs?id=fresh")), shown);
    const list = assertExitCode(await crew.bq("jobs list --state failed"));
    assert.match(list.stdout, /fresh .*certificate/);
    assert.match(list.stderr, /a given cause: bq jobs retry --where 'error~/);
    assert.doesNotMatch(assertExitCode(await crew.bq("jobs show stale")).stdout, /certificate/);
    const stalePage = visibleText(await visit.get("/jobs?id=stale"));
    assert.match(stalePage, /fetch failed/);
    assert.doesNotMatch(stalePage, /certificate/);
  },
);

crewTest(
  "jobs list prints a cursor at the read limit, and --after continues from it",
  async (crew) => {
    await storeJobs(crew, jobIds(OVER_READ_LIMIT), { state: "done" }, DAY_MS);
    // Parts are kept for a week whatever `keepMs` is, so the search reaches them last.
    await storeJobs(crew, ["part"], {
      parentId: "p",
      urn: ORDER,
      error: { name: "Error", message: "no stock" },
    });
    await storeJobs(crew, ["other"], { parentId: "p" });
    const line = `jobs list --state failed --urn ${ORDER}`;
    const [afterOption] = /--after \S+/.exec(assertExitCode(await crew.bq(line), 3).stderr)!;
    const { stdout } = assertExitCode(await crew.bq(`${line} ${afterOption}`));
    assert.match(stdout, /part .* Error: no stock/);
    assert.doesNotMatch(stdout, /other/);

    // Usage errors: an unknown state, --max without --state, and a cursor for a different state.
    for (const flags of ["--state lost", "--max 1", `--state done ${afterOption}`]) {
      assertExitCode(await crew.bq(`jobs list ${flags}`), 2);
    }
  },
);

crewTest(
  "a search limited to one queue gets past other queues' jobs, and its cursors hide their ids",
  async (crew) => {
    await storeJobs(crew, ["mine"], { updatedAtMs: Date.now() - 5_000 });
    // 36 MB expire in one millisecond. That exceeds the read limit, so the search must skip some.
    await storeJobs(crew, jobIds(600), {
      queue: "billing",
      state: "done",
      result: "x".repeat(60_000),
    });
    const pages = await allPagesOfFailedJobs(crew, { queues: ["orders"] });
    assert.deepEqual(idsOf(pages), ["mine"]);
    assert.ok(pages.some(({ skips }) => skips), `no page skips records: ${JSON.stringify(pages)}`);
    // In a cursor, a job's id would follow the `x`.
    for (const { next } of pages.slice(0, -1)) assert.match(next!, /\dx$/);
  },
);

crewTest(
  "the inspector's job list links to its next page, and rejects an invalid state or cursor",
  async (crew) => {
    // A page shows 50 jobs.
    await storeJobs(crew, jobIds(51));
    const visit = openInspector(crew);
    const nextPage = linksTo("jobs", await visit.get("/jobs?state=failed")).find((to) =>
      to.includes("after=")
    )!;
    assert.match(visibleText(await visit.get(nextPage)), /1 failed on this page .* job-1000000/);
    for (const query of ["state=lost", "state=done&after=x"]) {
      const { status } = await visit.get(`/jobs?${query}`);
      assert.equal(status, 400, `?${query} returned ${status}`);
    }
  },
);

crewTest(
  "if no job matches --urn, the message says that it concerns only that URN",
  async (crew) => {
    await storeJobs(crew, ["other"], { state: "running" });
    assert.match(
      assertExitCode(await crew.bq(`jobs list --urn ${ORDER}`)).stderr,
      /No job with this URN/,
    );
  },
);

crewTest(
  "jobs list shows a job that has been stuck for days, or suggests --state running",
  async (crew) => {
    await storeJobs(crew, ["stuck"], { state: "running", updatedAtMs: Date.now() - 2 * DAY_MS });
    assert.equal(valuesIn(assertExitCode(await crew.bq("jobs list --json")))[0].id, "stuck");

    // Without --state, the list checks only 2,000 older records for stuck jobs.
    await storeJobs(crew, jobIds(2_000), { state: "waiting", updatedAtMs: Date.now() - DAY_MS });
    assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /--state running/);
    assert.match(assertExitCode(await crew.bq("jobs list --state running")).stdout, /stuck/);
  },
);

crewTest(
  "cancelling a job with a part outside the allowed queues is refused before a plan is shown",
  async (crew) => {
    const jobs = new Jobs(crew.client());
    const id = await jobs.publish(ORDER, {}, {
      after: [{ message: ORDER, data: {}, queue: "billing" }],
    });
    const queues = ["orders"];
    const options = { companion: crew.companion("tool") };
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

const URN_FILTERS = [
  { what: "matches a shortened URN", urn: "invoices:send", count: 1 },
  { what: "matches a wildcard", urn: "urn:babel:invoices:*", count: 1 },
  { what: "does not match a mere prefix", urn: "urn:babel:invoices:se", count: 0 },
];

for (const { what, urn, count } of URN_FILTERS) {
  for (const command of ["jobs list", "jobs list --state running"]) {
    crewTest(`${command} --urn ${what}`, async (crew) => {
      await storeJobs(crew, ["bill"], { state: "running", urn: "urn:babel:invoices:send" });
      const ran = assertExitCode(await crew.bq(`${command} --json --urn ${urn}`));
      assert.equal(valuesIn(ran).length, count);
    });
  }
}

crewTest(
  "a failure with the default retention is listed before the done jobs are read",
  async (crew) => {
    await storeJobs(crew, jobIds(OVER_READ_LIMIT), { state: "done" });
    const backlog = jobIds(2_000).map((id) => `old-${id}`);
    await storeJobs(crew, backlog, { state: "waiting", updatedAtMs: Date.now() - DAY_MS });
    await storeJobs(crew, ["broken"], {}, 7 * DAY_MS);
    const { jobs } = await searchJobs(crew.client(), "failed");
    assert.deepEqual(jobs.map(({ id }) => id), ["broken"]);
  },
);

crewTest("the inspector's job list matches a shortened URN", async (crew) => {
  await storeJobs(crew, ["bill"], { state: "running", urn: "urn:babel:invoices:send" });
  assert.match(
    visibleText(await openInspector(crew).get("/jobs?state=running&urn=invoices:send")),
    /bill/,
  );
});

crewTest(
  "jobs list suspects a misspelled queue only if the queue has no workers and no jobs",
  async (crew) => {
    await storeJobs(crew, ["bill"], { state: "done" });
    await crew.worker("mailer", "mail");
    for (const list of ["jobs list", "jobs list --state failed"]) {
      const { stdout, stderr } = assertExitCode(await crew.bq(`${list} odrers --json`));
      assert.equal(stdout, "");
      assert.match(stderr, /'odrers'.* The nearest name is 'orders'/);
      assert.match(stderr, /name is wrong/);
      assert.doesNotMatch(
        assertExitCode(await crew.bq(`${list} orders mail`)).stderr,
        /name is wrong/,
      );
    }
    assert.match(assertExitCode(await crew.bq("jobs list")).stderr, /add a state, such as --state/);
  },
);

crewTest(
  "done jobs that are kept for a day do not make a list of unfinished jobs incomplete",
  async (crew) => {
    await storeJobs(crew, jobIds(OVER_READ_LIMIT), { state: "done" }, DAY_MS);
    await storeJobs(crew, ["recent"], { state: "waiting", updatedAtMs: Date.now() - 5 * DAY_MS });
    // This record expires in half a day, so the search reaches it only after the done jobs.
    await storeJobs(crew, ["ancient"], {
      state: "waiting",
      updatedAtMs: Date.now() - 6.5 * DAY_MS,
    });
    const { stdout, stderr } = assertExitCode(await crew.bq("jobs list --state waiting"));
    assert.match(stdout, /recent/);
    assert.match(stderr, /not changed for six days/);
    const [afterOption] = /--after \S+/.exec(stderr)!;
    assert.match(
      assertExitCode(await crew.bq(`jobs list --state waiting ${afterOption}`)).stdout,
      /ancient/,
    );

    const page = visibleText(await openInspector(crew).get("/jobs?state=retrying"));
    assert.match(page, /not changed for six days .* Search further/);
    assert.doesNotMatch(page, /Incomplete/);

    // A store that can only be read forwards also finds an unfinished job before the done ones.
    await storeJobs(crew, ["stuck"], { state: "running", updatedAtMs: Date.now() - 2 * DAY_MS });
    Object.assign(crew.store, { listBack: undefined });
    assert.match(assertExitCode(await crew.bq("jobs list --state running")).stdout, /stuck/);
  },
);

crewTest(
  "a list of running jobs is incomplete if jobs kept for days, or old waiting jobs, exceed the read limit",
  async (crew) => {
    // 400 records of this size are 24 MB.
    const progress = "x".repeat(60_000);
    await storeJobs(crew, jobIds(400), { state: "done", progress }, 3 * DAY_MS);
    assertExitCode(await crew.bq("jobs list --state running"), 3);

    // These records have the same ids, so they replace the done jobs.
    const updatedAtMs = Date.now() - 6.5 * DAY_MS;
    await storeJobs(crew, jobIds(400), { state: "waiting", progress, updatedAtMs });
    assertExitCode(await crew.bq("jobs list --state running"), 3);
  },
);

crewTest(
  "a delayed job shows when it is due, and a ready job shows how long it has waited",
  async (crew) => {
    const delayMs = 3.5 * DAY_MS;
    await new Jobs(crew.client()).publish(ORDER, {}, { messageId: "later", delayMs });
    // A record expires a week after its job is due, so this job has been due for 2.5 days.
    // The output rounds down to whole days.
    await storeJobs(crew, ["stuck"], {
      state: "waiting",
      attempt: 0,
      updatedAtMs: Date.now() - 5 * DAY_MS,
      expiresAtMs: Date.now() + 4.5 * DAY_MS,
    });
    const { stdout } = assertExitCode(await crew.bq("jobs list --state waiting"));
    assert.match(stdout, /later .* in 3d/);
    assert.match(stdout, /stuck .* waiting +2d +5d +-/);
    assert.match(assertExitCode(await crew.bq("jobs show later")).stdout, /Due .*Z \(in 3d\)/);
    const visit = openInspector(crew);
    assert.match(visibleText(await visit.get("/jobs?state=waiting")), /later .* due in 3 d/);
    assert.match(visibleText(await visit.get("/jobs?id=later")), /Due .* in 3 d/);
    assert.match(visibleText(await visit.get("/jobs?id=stuck")), /waiting for 2 d/);
  },
);

const DELAYED_JOBS = [
  { what: "a generated id", options: {} },
  { what: "a messageId", options: { messageId: "named" } },
  { what: "an empty list of parts", options: { after: [] } },
];

crewTest("a delayed job has no due time after 'timers now' has released it", async (crew) => {
  // The broker cannot delay messages, so each job waits as a timer in the companion.
  const transport = memory();
  const capabilities = { ...transport.capabilities, publishDelay: { kind: "none" } };
  Object.defineProperty(transport, "capabilities", { value: capabilities });
  const client = new BabelQueue(transport, { queue: "orders", companion: crew.companion("app") });
  try {
    for (const { what, options } of DELAYED_JOBS) {
      const at = new Date(Date.now() + DAY_MS);
      const id = await new Jobs(client).publish(ORDER, {}, { ...options, at });
      const dueBefore = (await findJob(client, id))!.dueAtMs;
      assert.equal(dueBefore, at.getTime(), `the job with ${what} is due at ${dueBefore}`);
      assertExitCode(await crew.bq(`timers now orders --where id=${id} --yes`));
      const dueAfter = (await findJob(client, id))!.dueAtMs;
      assert.equal(dueAfter, undefined, `the job with ${what} is still due at ${dueAfter}`);
    }
  } finally {
    await client.close();
  }
});

crewTest(
  "a job that the broker delays has a due time, but a parent waiting for its parts has none",
  async (crew) => {
    const jobs = new Jobs(crew.client());
    const id = await jobs.publish(ORDER, {}, { delayMs: DAY_MS });
    await jobs.publish(ORDER, {}, { after: [{ message: ORDER, data: {} }] });
    const found = await searchJobs(crew.client(), "waiting");
    assert.deepEqual(found.jobs.filter(({ dueAtMs }) => dueAtMs).map(({ id }) => id), [id]);
  },
);

crewTest(
  "a failed job is shown with its error message, even on a terminal, and a retry command",
  async (crew) => {
    const id = crypto.randomUUID();
    const error = { name: "NonRetriableError", message: "mailbox is full" };
    await storeJobs(crew, [id], { urn: ORDER, error });
    const list = "jobs list --state failed";
    assert.match(assertExitCode(await crew.bq(list, { columns: 100 })).stdout, /mailbox is full/);
    assert.match(assertExitCode(await crew.bq(list)).stdout, /NonRetriableError: mailbox is full/);
    const advice = new RegExp(`bq jobs retry ${id}`);
    assert.match(assertExitCode(await crew.bq(`jobs show ${id}`)).stderr, advice);
    assert.match(
      visibleText(await openInspector(crew, { write: false }).get(`/jobs?id=${id}`)),
      advice,
    );
  },
);

/**
 * Tests what the commands and the inspector say about jobs while the outbox cannot be read
 * (`features/operations/reading/outbox_jobs.ts`).
 *
 * Each test has three jobs. `new` waits in the outbox. `again` is done, but has been published
 * again, and so also waits in the outbox. `queued` waits on the broker.
 *
 * @module
 * @level short
 */

import { ConnectionError, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { cancelJob } from "@bq/core/operations";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, type Ran, runBq, valuesIn } from "./command.ts";
import { type Answer, test, visibleText, Visit } from "./inspector/site.ts";

const REPORT = "urn:shop:reports:build";
const REFUSAL = /the outbox cannot be read \(no route to postgres:\/\/\*\*\*@db\)/;

interface Fixture {
  readonly visit: Visit;
  readonly jobs: Jobs;
  readonly outbox: InMemoryOutboxStore;
  /** Runs `bq jobs` with these arguments. */
  command(...args: string[]): Promise<Ran>;
  repairOutbox(): void;
}

/** Publishes the three jobs, and then makes the outbox refuse every lookup. */
async function setUp(clock?: ReturnType<typeof fakeClock>): Promise<Fixture> {
  const outbox = new InMemoryOutboxStore();
  const store = new MemoryStore();
  const companion = defineCompanion(new MemoryCompanionStore());
  const visit = new Visit({ outbox }, memory({ store }), { companion, ...(clock && { clock }) });
  const jobs = new Jobs(visit.bq, { outbox: new Outbox(visit.bq, outbox) });
  jobs.handle(REPORT, () => {});
  await jobs.publish(REPORT, {}, { messageId: "again" });
  await visit.bq.consume({ waitMs: 0 });
  await jobs.publish(REPORT, {}, { messageId: "queued" });
  for (const messageId of ["new", "again"]) {
    await jobs.publish(REPORT, {}, { messageId, transaction: null, restart: "finished" });
  }

  const { rowsOfKey } = outbox;
  outbox.rowsOfKey = () => Promise.reject(new Error("no route to postgres://app:hunter22@db"));
  const transport = (): ReturnType<typeof memory> => memory({ store });
  const cwd = folderWithConfig({ transport, options: { companion }, outbox });
  return {
    visit,
    jobs,
    outbox,
    command: (...args) => runBq(["jobs", ...args], { cwd }),
    repairOutbox: () => void (outbox.rowsOfKey = rowsOfKey),
  };
}

test("the page of a job without a record blames the outbox, and not the broker", async () => {
  const { visit } = await setUp();
  const page = await visit.get("/jobs?id=new");
  assert.equal(page.status, 500);
  assert.match(page.text, /<title>The outbox cannot be read/);
  assert.match(visibleText(page), REFUSAL);
});

test("bq jobs show exits with 1 if the outbox refuses, and with 4 in its outage", async () => {
  const { outbox, command } = await setUp();
  assert.match(assertExitCode(await command("show", "new"), 1).stderr, REFUSAL);

  outbox.rowsOfKey = () => Promise.reject(new ConnectionError("no answer"));
  assertExitCode(await command("show", "new"), 4);
});

test("a finished job's page shows its state and the outbox's error", async () => {
  const { visit } = await setUp();
  const page = await visit.get("/jobs?id=again");
  assert.match(page.text, />done</);
  assert.match(visibleText(page), REFUSAL);
});

test("bq jobs show prints a finished job's state and the outbox's error", async () => {
  const { command } = await setUp();
  const { stdout } = assertExitCode(await command("show", "again"));
  assert.match(stdout, /State +done/);
  assert.match(stdout, REFUSAL);

  const [job] = valuesIn(await command("show", "again", "--json"));
  assert.equal(job.state, "done");
  assert.match(job.outboxError, REFUSAL);
});

for (const id of ["new", "again"]) {
  test(`every cancel of '${id}' is refused until the outbox can be read`, async () => {
    const { visit, jobs, outbox, command, repairOutbox } = await setUp();
    for (
      const page of [await visit.get(`/cancel?id=${id}`), await visit.post(`/cancel?id=${id}`)]
    ) {
      assert.match(visibleText(page), /The outbox cannot be read/);
      assert.match(visibleText(page), REFUSAL);
    }
    assert.match(assertExitCode(await command("cancel", id, "--yes"), 1).stderr, REFUSAL);
    await assert.rejects(cancelJob(visit.bq, id, { outbox }), /the outbox cannot be read/);

    repairOutbox();
    assert.equal((await jobs.status(id))?.state, "waiting");
    assertExitCode(await command("cancel", id, "--yes"));
    assert.equal((await jobs.status(id))?.state, "cancelled");
  });
}

test("an unfinished job is shown and cancelled without the outbox", async () => {
  const { visit, command } = await setUp();
  assert.doesNotMatch(visibleText(await visit.get("/jobs?id=queued")), /outbox/);
  assert.match(assertExitCode(await command("cancel", "queued", "--yes")).stdout, /^Cancelled/);
});

test("a cancel is repeated without the outbox, and stops a job that waits there", async () => {
  const { visit, jobs, command, repairOutbox } = await setUp();
  await cancelJob(visit.bq, "queued");
  await visit.bq.consume({ waitMs: 0 });
  await jobs.publish(REPORT, {}, { messageId: "queued", transaction: null });
  const publishedAtMs = Date.now();
  await eventually(() => Date.now() > publishedAtMs);

  assertExitCode(await command("cancel", "queued", "--yes"));
  repairOutbox();
  assert.equal((await jobs.status("queued"))?.state, "cancelled");
});

test("a search is incomplete only while the outbox cannot be read", async () => {
  const { visit, repairOutbox } = await setUp();
  for (const page of [await visit.get("/trace?id=new"), await visit.post("/trace?id=new")]) {
    assert.match(visibleText(page), /The search is incomplete/);
    assert.match(visibleText(page), REFUSAL);
  }

  repairOutbox();
  for (const page of [await visit.get("/trace?id=new"), await visit.post("/trace?id=new")]) {
    assert.match(visibleText(page), /The job is committed, and waits in the outbox/);
  }
  assert.match(visibleText(await visit.get("/trace?id=unknown")), /Nothing found/);
});

// A search waits 2 s for the lookup of a job, and other pages wait 5 s for the outbox.
const LOCKED_PAGES = [
  { path: "/trace?id=new", waitMs: 2_000, text: /search is incomplete.*Not searched the outbox:/ },
  { path: "/trace?id=again", waitMs: 2_000, text: /done .*Not searched the outbox:/ },
  { path: "/jobs?id=new", waitMs: 5_000, text: /outbox cannot be read \(no answer within/ },
  { path: "/cancel?id=again", waitMs: 5_000, text: /Nothing was changed .*outbox cannot be read/ },
];

for (const { path, waitMs, text } of LOCKED_PAGES) {
  test(`${path} reports an outbox that does not answer`, async () => {
    const clock = fakeClock();
    const { visit, outbox } = await setUp(clock);
    let isQueried = false;
    outbox.rowsOfKey = () => {
      isQueried = true;
      return new Promise(() => {});
    };
    const page: Promise<Answer> = visit.get(path);
    await eventually(() => isQueried);
    await clock.advance(waitMs);
    assert.match(visibleText(await page), text);
  });
}

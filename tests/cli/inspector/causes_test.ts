/**
 * Tests how the inspector shows why jobs failed, and how it offers to retry them instead of
 * redriving their dead letters (`job_routes.ts` and `views/plan.ts` in `cli/inspector/`).
 *
 * Every job fails with "fetch failed", and only the error's `cause` differs. A _plan_ previews an
 * operation, and a _trial_ is a plan for only the first five matches. `visit.fail(1)` adds the dead
 * letter of a _plain_ message, which is not a job.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { groups } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import {
  type Answer,
  DEAD_LETTER_QUEUE,
  linksTo,
  linkTo,
  test,
  visibleText,
  Visit,
} from "./site.ts";

const HOOK = "urn:shop:hooks:send";
const REDRIVE = { action: "redrive" };

/** Fails one job for each cause on `orders`, and one more on `mail`. */
async function setUpFailedJobs(causes: readonly string[]): Promise<Visit> {
  const client = { companion: true, deadLetter: { stack: true } };
  const visit = new Visit({ queues: ["orders", "mail"] }, memory(), client);
  const jobs = new Jobs(visit.bq).handle<{ n: number }>(HOOK, ({ n }) => {
    throw new Error("fetch failed", { cause: new Error(causes[n]) });
  });
  for (const n of causes.keys()) await jobs.publish(HOOK, { n });
  await jobs.publish(HOOK, { n: 0 }, { queue: "mail" });
  for (const queue of ["orders", "mail"]) await visit.bq.consume({ queue, waitMs: 0 });
  return visit;
}

/** Applies a retry plan, and returns its report page. */
async function applyRetry(visit: Visit, plan: Answer): Promise<Answer> {
  await visit.post(linkTo("apply", plan));
  await eventually(async () => visibleText(await visit.get(plan.path)).includes("Back to the"));
  return await visit.get(plan.path);
}

test("groups() keeps one error in one group, and counts its five most frequent causes", async () => {
  const { bq } = await setUpFailedJobs([..."abcdef", "port 1 refused", "port 2 refused"]);
  const [group] = (await groups(bq, "orders.dlq")).groups;
  assert.equal(group?.count, 8);
  // The two causes that differ only in their port number count as one.
  assert.deepEqual(group.causes?.map(({ count }) => count), [2, 1, 1, 1, 1]);
  assert.match(group.causes[0]!.error, /port <n> refused$/);
});

test("lists and plans show a cause without its password or stack frames", async () => {
  const visit = await setUpFailedJobs(["no route to postgres://app:opensesame@ledger/shop"]);
  const [group] = (await groups(visit.bq, "orders.dlq")).groups;
  assert.equal(group?.causes?.[0]?.error, "Error: no route to postgres://***@ledger/shop");
  const pages = [
    await visit.get("/causes?queue=orders"),
    await visit.get(DEAD_LETTER_QUEUE),
    await visit.get("/jobs?state=failed"),
    await visit.post("/plan?queue=orders", { action: "drop" }),
    await visit.post("/retry?all=true"),
  ];
  for (const { text, path } of pages) {
    assert.match(text, /no route to postgres:\S+ledger/, `${path} omits the cause: ${text}`);
    // A stack frame would contain this file's name.
    assert.doesNotMatch(text, /opensesame|causes_test/, `${path} shows too much: ${text}`);
  }
});

test("a retry started from a redrive plan keeps its queue and filter, also after a trial", async () => {
  const visit = await setUpFailedJobs([...Array(7).fill("refused"), "declined"]);
  const redrive = await visit.post("/plan?queue=orders&where=error~refused", REDRIVE);
  const retry = await visit.post(linkTo("retry", redrive));
  assert.match(visibleText(retry), /Retry 7 jobs.*Filter error~refused.*Try 5 first/);

  const trial = await applyRetry(
    visit,
    await visit.post(linkTo("retry", retry), { trial: "true" }),
  );
  assert.match(visibleText(trial), /Done 5 of 5 retried.*Current status: 5 still waiting/);
  const rest = await applyRetry(visit, await visit.post(linkTo("retry", trial)));
  assert.match(visibleText(rest), /Done 2 of 2 retried/);

  // The "declined" job does not match the filter, and the job on `mail` is on another queue.
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
  assert.equal((await visit.bodies("mail.dlq")).length, 1);
});

test("a retry started from a redrive of one selected row covers only that job", async () => {
  const visit = await setUpFailedJobs(["refused", "refused"]);
  const ref = /name="ref" value="([^"]+)"/.exec((await visit.get(DEAD_LETTER_QUEUE)).text)![1]!;
  const picked = await visit.post("/plan?queue=orders&picked=true", { ...REDRIVE, ref });
  assert.match(visibleText(await visit.post(linkTo("retry", picked))), /Retry 1 job /);
});

test("a redrive plan with another target queue offers no retry", async () => {
  const visit = await setUpFailedJobs(["refused", "refused"]);
  const plan = await visit.post("/plan?queue=orders", { ...REDRIVE, to: "mail" });
  assert.deepEqual(linksTo("retry", plan), []);
});

const INVALID_RETRIES = [
  { what: "a queue that is not in 'queues'", path: "/retry?all=true&queue=payroll", status: 404 },
  { what: "an empty queue name", path: "/retry?all=true&queue=", status: 400 },
  { what: "an invalid filter", path: "/retry?all=true&where=age>soon", status: 400 },
];

for (const { what, path, status } of INVALID_RETRIES) {
  test(`a retry with ${what} returns ${status}`, async () => {
    const visit = await setUpFailedJobs(["refused", "refused"]);
    assert.equal((await visit.post(path)).status, status);
  });
}

for (const urn of [HOOK, "hooks:*"]) {
  test(`the list of failed '${urn}' jobs links to the causes of only that URN`, async () => {
    const visit = await setUpFailedJobs(["refused"]);
    await visit.fail(1);
    const list = await visit.get(`/jobs?state=failed&urn=${urn}`);
    const link = linksTo("causes", list).find((href) => href.includes("queue=orders"))!;
    assert.match(visibleText(await visit.get(link)), /1 dead letter, 1 cause/);
  });
}

test("a retry of all jobs skips a plain dead letter, and still reports Done", async () => {
  const visit = await setUpFailedJobs(["refused"]);
  await visit.fail(1);
  const report = await applyRetry(visit, await visit.post("/retry?all=true&queue=orders"));
  assert.match(visibleText(report), /Done 1 of 1 retried\. The plan skipped 1 more/);
});

/** Returns the labels of a plan's main buttons, and its notices up to "Unlike a retry". */
function adviceOn(page: Answer): { main: string[]; notices: string[] } {
  const texts = (pattern: RegExp): string[] =>
    [...page.text.matchAll(pattern)].map(([, text]) =>
      visibleText({ ...page, text: text! }).trim()
    );
  return {
    main: texts(/class="button primary"[^>]*>([^<]*)/g),
    notices: texts(/class="notice"[^>]*>(.*?)<\/(?:p|span)>/gs).map((text) =>
      text.split(". Unlike a retry")[0]!
    ),
  };
}

test("a redrive plan's main button is a retry only if all of its dead letters are jobs", async () => {
  // There are more jobs than the plan's sample holds, and the plain message comes after them.
  const visit = await setUpFailedJobs(Array(7).fill("refused"));
  await visit.fail(1);
  const adviceFor = async (where: string, form: Record<string, string> = {}) =>
    adviceOn(await visit.post(`/plan?queue=orders&where=${where}`, { ...REDRIVE, ...form }));
  assert.deepEqual(await adviceFor("urn:hooks:*"), {
    main: ["Retry as jobs"],
    notices: ["These dead letters are jobs, so retry them instead of redriving them"],
  });
  assert.deepEqual(await adviceFor("data.n:3"), {
    main: ["Retry as jobs"],
    notices: ["This dead letter is a job, so retry it instead of redriving it"],
  });
  assert.deepEqual(await adviceFor(""), {
    main: ["Redrive 8 dead letters"],
    notices: ["Some of these dead letters are jobs. Retry those jobs instead of redriving them"],
  });
  assert.deepEqual(await adviceFor("urn:orders:*"), {
    main: ["Redrive 1 dead letter"],
    notices: [],
  });
  assert.deepEqual((await adviceFor("urn:hooks:*", { to: "mail" })).main, [
    "Redrive 7 dead letters",
  ]);
});

test("applying a redrive plan redrives dead letters even if they are jobs", async () => {
  const visit = await setUpFailedJobs(["refused", "refused"]);
  const plan = await visit.post("/plan?queue=orders", REDRIVE);
  assert.match(await visit.apply(plan), /2 of 2 redriven/);
});

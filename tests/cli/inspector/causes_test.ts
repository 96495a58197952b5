/**
 * The causes of failed jobs in lists and plans, and the retry of one cause.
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
async function failedWith(causes: readonly string[]): Promise<Visit> {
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

async function applied(visit: Visit, plan: Answer): Promise<Answer> {
  await visit.post(linkTo("apply", plan));
  await eventually(async () =>
    visibleText(await visit.get(plan.path)).includes("Back to the failed")
  );
  return await visit.get(plan.path);
}

test("a group counts its five most frequent causes, and is not split", async () => {
  const { bq } = await failedWith([..."abcdef", "port 1 refused", "port 2 refused"]);
  const [group] = (await groups(bq, "orders.dlq")).groups;
  assert.equal(group?.count, 8);
  assert.deepEqual(group.causes?.map(({ count }) => count), [2, 1, 1, 1, 1]);
  assert.match(group.causes[0]!.error, /port <n> refused$/);
});

test("lists and plans show a cause without its password and frames", async () => {
  const visit = await failedWith(["no route to postgres://app:opensesame@ledger/shop"]);
  const [group] = (await groups(visit.bq, "orders.dlq")).groups;
  assert.equal(group?.causes?.[0]?.error, "Error: no route to postgres://***@ledger/shop");
  const pages = [
    await visit.get("/causes?queue=orders"),
    await visit.get(DEAD_LETTER_QUEUE),
    await visit.get("/jobs?state=failed"),
    await visit.post("/plan?queue=orders", { action: "drop" }),
    await visit.post("/retry?all=true"),
  ];
  for (const { text } of pages) {
    assert.match(text, /no route to postgres:\S+ledger/);
    assert.doesNotMatch(text, /opensesame|causes_test/);
  }
});

test("a retry keeps the queue and the filter of a redrive through a trial and the rest", async () => {
  const visit = await failedWith([...Array(7).fill("refused"), "declined"]);
  const redrive = await visit.post("/plan?queue=orders&where=error~refused", REDRIVE);
  const retry = await visit.post(linkTo("retry", redrive));
  assert.match(visibleText(retry), /Retry 7 jobs.*Filter error~refused.*Try 5 first/);
  const trial = await applied(visit, await visit.post(linkTo("retry", retry), { trial: "true" }));
  assert.match(visibleText(trial), /Done 5 of 5 retried.*Current status: 5 still waiting/);
  const rest = await applied(visit, await visit.post(linkTo("retry", trial)));
  assert.match(visibleText(rest), /Done 2 of 2 retried/);
  assert.equal((await visit.bodies("orders.dlq")).length, 1);
  assert.equal((await visit.bodies("mail.dlq")).length, 1);
});

test("a retry takes only the ticked row, and neither another target nor a hidden queue", async () => {
  const visit = await failedWith(["refused", "refused"]);
  const ref = /name="ref" value="([^"]+)"/.exec((await visit.get(DEAD_LETTER_QUEUE)).text)![1]!;
  const picked = await visit.post("/plan?queue=orders&picked=true", { ...REDRIVE, ref });
  assert.match(visibleText(await visit.post(linkTo("retry", picked))), /Retry 1 job /);
  const moved = await visit.post("/plan?queue=orders", { ...REDRIVE, to: "mail" });
  assert.deepEqual(linksTo("retry", moved), []);
  assert.equal((await visit.post("/retry?all=true&queue=payroll")).status, 404);
  assert.equal((await visit.post("/retry?all=true&queue=")).status, 400);
  assert.equal((await visit.post("/retry?all=true&where=age>soon")).status, 400);
});

test("beside a plain message, the failed list leads to its own URN, and a retry is done", async () => {
  const visit = await failedWith(["refused"]);
  await visit.fail(1);
  for (const urn of [HOOK, "hooks:*"]) {
    const list = await visit.get(`/jobs?state=failed&urn=${urn}`);
    const link = linksTo("causes", list).find((one) => one.includes("queue=orders"))!;
    assert.match(visibleText(await visit.get(link)), /1 dead letter, 1 cause/);
  }
  const report = await applied(visit, await visit.post("/retry?all=true&queue=orders"));
  assert.match(visibleText(report), /Done 1 of 1 retried\. The plan skipped 1 more/);
});

/** The main buttons and the notices of a plan. */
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

test("a retry is the main button of a redrive only while all its dead letters are jobs", async () => {
  // There are more jobs than the plan's sample holds, and the plain message comes after them.
  const visit = await failedWith(Array(7).fill("refused"));
  await visit.fail(1);
  const plan = async (where: string, form: Record<string, string> = {}) =>
    adviceOn(await visit.post(`/plan?queue=orders&where=${where}`, { ...REDRIVE, ...form }));
  assert.deepEqual(await plan("urn:hooks:*"), {
    main: ["Retry as jobs"],
    notices: ["These dead letters are jobs, so retry them instead of redriving them"],
  });
  assert.deepEqual(await plan("data.n:3"), {
    main: ["Retry as jobs"],
    notices: ["This dead letter is a job, so retry it instead of redriving it"],
  });
  assert.deepEqual(await plan(""), {
    main: ["Redrive 8 dead letters"],
    notices: ["Some of these dead letters are jobs. Retry those jobs instead of redriving them"],
  });
  assert.deepEqual(await plan("urn:orders:*"), {
    main: ["Redrive 1 dead letter"],
    notices: ["If these dead letters are jobs, retry them instead of redriving them"],
  });
  assert.deepEqual((await plan("urn:hooks:*", { to: "mail" })).main, ["Redrive 7 dead letters"]);
});

test("jobs can still be redriven", async () => {
  const visit = await failedWith(["refused", "refused"]);
  const plan = await visit.post("/plan?queue=orders", REDRIVE);
  assert.match(await visit.apply(plan), /2 of 2 redriven/);
});

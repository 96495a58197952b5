/**
 * Tests that the inspector (`cli/inspector/`) says what a change did, and leads back to where the
 * user was. A _trial_ is the plan of "Try 5 first".
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { planRetryJobs } from "@bq/core/operations";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { absentRedis, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { type Answer, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

const PLAN = "/plan?queue=orders";
const REDRIVE = { action: "redrive" };
const ALBUM = "urn:shop:albums:zip";
const PHOTO = "urn:shop:photos:resize";

const withCompanion = (): Visit => new Visit({}, memory(), { companion: true });

function hrefOf(label: string, { text }: Answer): string | undefined {
  return new RegExp(`href="([^"]*)"[^>]*>${label}</a>`).exec(text)?.[1]?.replaceAll("&amp;", "&");
}

/** Fails the job "album" and its `partCount` parts. */
async function failFamily(partCount: number): Promise<Visit> {
  const visit = withCompanion();
  const jobs = new Jobs(visit.bq);
  for (const urn of [ALBUM, PHOTO]) jobs.handle(urn, () => Promise.reject(new Error("disk full")));
  const after = Array.from({ length: partCount }, (_, n) => ({ message: PHOTO, data: { n } }));
  await jobs.publish(ALBUM, {}, { messageId: "album", after });
  await eventually(async () => {
    await visit.bq.consume({ waitMs: 0 });
    assert.equal((await visit.bodies("orders.dlq")).length, partCount + 1);
  });
  return visit;
}

test("without a list to return to, 'Cancel' keeps the plan's own filter", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const plan = await visit.post(`${PLAN}&where=data.shop:7`, { action: "drop" });
  assert.equal(hrefOf("Cancel", plan), "/causes?queue=orders&where=data.shop%3A7#results");
});

test("a plan whose messages have already left reports that none remain", async () => {
  const visit = new Visit();
  await visit.fail(3);
  const stalePlan = await visit.post(PLAN, REDRIVE);
  await visit.apply(await visit.post(PLAN, { action: "drop" }));
  const report = await visit.apply(stalePlan);
  assert.match(report, /Nothing left to do 0 of 3 redriven\. None of the planned .* remain/);
  assert.doesNotMatch(report, /Create a new plan/);
});

test("'Plan the rest' warns about the trial's messages only once they have failed again", async () => {
  const visit = new Visit();
  await visit.fail(8);
  const trial = await visit.post(PLAN, { ...REDRIVE, trial: "true" });
  await visit.apply(trial);
  const restUrl = linkTo("plan", await visit.get(trial.path));
  assert.doesNotMatch(visibleText(await visit.post(restUrl, REDRIVE)), /failed again/);

  await visit.bq.consume({ waitMs: 0 });
  assert.match(
    visibleText(await visit.post(restUrl, REDRIVE)),
    /Redrive 8 dead letters.* 5 of the trial's messages failed again\. This plan includes/,
  );
});

test("a redrive plan without any job offers no retry", async () => {
  const visit = withCompanion();
  await visit.fail(2);
  assert.deepEqual(linksTo("retry", await visit.post(PLAN, REDRIVE)), []);
});

for (const urn of ["*", ALBUM]) {
  test(`a trial of the failed '${urn}' jobs retries five parts, and reports each`, async () => {
    const visit = await failFamily(8);
    const trial = await visit.post(`/retry?all=true&urn=${urn}`, { trial: "true" });
    await visit.post(linkTo("apply", trial));
    await eventually(async () =>
      assert.match(visibleText(await visit.get(trial.path)), /5 of 5 retried.* 5 still waiting/)
    );
    const sentUrns = (await visit.bodies("orders")).map((body) => JSON.parse(body).job);
    assert.deepEqual(sentUrns, Array(5).fill(PHOTO));
  });
}

test("planRetryJobs() with countParts takes a parent only after all of its parts", async () => {
  const { bq } = await failFamily(3);
  const plannedUrns = async (max: number): Promise<string[]> =>
    (await planRetryJobs(bq, { urn: ALBUM, max, countParts: true })).sample.map(({ urn }) => urn);
  assert.deepEqual(await plannedUrns(3), [PHOTO, PHOTO, PHOTO]);
  assert.deepEqual((await plannedUrns(4)).sort(), [ALBUM, PHOTO, PHOTO, PHOTO]);
});

test("planRetryJobs() refuses countParts without max", async () => {
  const { bq } = withCompanion();
  await assert.rejects(planRetryJobs(bq, { urn: "*", countParts: true }), /also set 'max'/);
});

test("a cancel that comes too late says that the job had finished", async () => {
  const visit = withCompanion();
  const id = await new Jobs(visit.bq).handle(PHOTO, () => "resized").publish(PHOTO, {});
  const confirmation = await visit.get(`/cancel?id=${id}`);
  await visit.bq.consume({ waitMs: 0 });
  assert.match(
    visibleText(await visit.post(linkTo("cancel", confirmation))),
    /The job had already finished .* is done, so it was not cancelled/,
  );
});

test("removing a schedule twice confirms the removal twice, but an unknown name gets 404", async () => {
  const visit = withCompanion();
  await visit.bq.schedule("daily", { everyMs: 86_400_000 }, URN, {});
  for (const click of ["first", "second"]) {
    const text = visibleText(await visit.post("/unschedule?schedule=daily"));
    assert.match(text, /The schedule was removed 'daily'/, `the ${click} click shows: ${text}`);
  }
  assert.equal((await visit.post("/unschedule?schedule=weekly")).status, 404);
});

test("a cancel or a pause while Redis is down says that nothing was changed", async () => {
  const broker = await startRedis({ own: true });
  const visit = new Visit({}, redis(broker.url), { companion: true });
  try {
    const id = await new Jobs(visit.bq).publish(PHOTO, {});
    await broker.kill();
    const [cancel, pause] = await Promise.all([
      visit.post(`/cancel?id=${id}`),
      visit.post("/pause?queue=orders"),
    ]);
    assert.match(visibleText(cancel), /Nothing was changed Cannot cancel the job: /);
    assert.match(visibleText(pause), /Nothing was changed Cannot pause 'orders': /);
    for (const page of [cancel, pause]) {
      assert.equal(page.status, 503);
      assert.doesNotMatch(visibleText(page), /Cannot list the workers/);
    }
  } finally {
    await visit.bq.close();
    await broker.stop();
  }
}, { ignore: await absentRedis(), sanitize: false });

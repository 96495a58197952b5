/**
 * `jobs.erase` leaves nothing that a handler has stored, and makes no wrong result.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { planRedrive, planRetryJobs } from "@bq/core/operations";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const SECRET = "ada@example.com";
const PART = { message: JOB, data: {} };

/** Runs a test whose handler stores the secret in every way. `ran` has the ids of its runs. */
function testErasing(title: string, work: (fixture: Fixture, ran: string[]) => Promise<void>) {
  test(title, () =>
    withJobs({ maxAttempts: 1, deadLetter: { stack: true } }, (fixture) => {
      const ran: string[] = [];
      fixture.jobs.handle(JOB, async ({ fails }, ctx) => {
        ran.push(ctx.messageId);
        await ctx.progress(SECRET);
        if (fails) throw new Error(`no ${SECRET}`, { cause: new Error(`unknown: ${SECRET}`) });
        return SECRET;
      });
      return work(fixture, ran);
    }));
}

async function storedIn({ store }: Fixture) {
  const rows = await store.list("jobs memory:", { max: 100 });
  return {
    secrets: rows.filter(({ data }) => text(data).includes(SECRET)).length,
    expiries: Object.fromEntries(rows.map(({ id, dueAtMs }) => [id, dueAtMs])),
  };
}

for (const [fails, state] of [[false, "done"], [true, "cancelled"]] as const) {
  testErasing(`an erased parent is ${state}, and no record moves its expiry`, async (fixture) => {
    const { jobs } = fixture;
    const id = await jobs.publish(JOB, { fails }, { after: [PART, { ...PART, data: { fails } }] });
    await fixture.run(60_000);
    const before = await storedIn(fixture);
    assert.equal(before.secrets, 3);
    for (let call = 0; call < 2; call++) assert.equal(await jobs.erase(id), true);
    assert.deepEqual(await storedIn(fixture), { ...before, secrets: 0 });
    assert.deepEqual({
      parent: (await jobs.status(id))!.state,
      parts: (await jobs.parts(id)).map((part) => part.state),
    }, { parent: state, parts: ["cancelled", "cancelled"] });
  });
}

testErasing("erase writes nothing for an unknown id", async ({ jobs, records }) => {
  assert.equal(await jobs.erase("unknown"), true);
  assert.equal(await records(), 0);
});

testErasing("an erased failure is neither retried nor redriven", async (fixture, ran) => {
  const { bq, jobs, clock } = fixture;
  const id = await jobs.publish(JOB, { fails: true });
  await fixture.run(1_000);
  await jobs.erase(id);
  assert.equal((await planRetryJobs(bq, { id })).count, 0);
  await (await planRedrive(bq, "default.dlq")).apply();
  await clock.advance(1_000);
  assert.deepEqual(ran, [id]);
  await assert.rejects(jobs.result(id), { code: "job_cancelled" });
});

testErasing(
  "a new message may use the id of an erased failure",
  async ({ bq, jobs, clock, run }) => {
    const messageId = await jobs.publish(JOB, { fails: true });
    await run(1_000);
    await jobs.erase(messageId);
    await bq.publish(JOB, {}, { messageId });
    await clock.advance(1_000);
    assert.equal(await jobs.result(messageId), SECRET);
  },
);

testErasing("erase does not wait for a part that is still a timer", async (fixture, ran) => {
  const id = await fixture.jobs.publish(JOB, {}, { after: [{ ...PART, delayMs: HOUR }] });
  assert.equal(await fixture.jobs.erase(id), true);
  await fixture.run(2 * HOUR);
  assert.deepEqual(ran, []);
});

testErasing("erase returns false while a handler may store a result", async (fixture) => {
  const { jobs, clock } = fixture;
  const returning = Promise.withResolvers<string>();
  jobs.handle("urn:babel:users:slow", () => returning.promise);
  const id = await jobs.publish("urn:babel:users:slow", {});
  await fixture.run(1_000);
  assert.equal(await jobs.erase(id), false);
  await clock.advance(1_000);
  assert.equal(await jobs.erase(id), false);
  returning.resolve(SECRET);
  await clock.advance(1_000);
  assert.equal((await storedIn(fixture)).secrets, 1);
  assert.equal(await jobs.erase(id), true);
  assert.equal((await storedIn(fixture)).secrets, 0);
});

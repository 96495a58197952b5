/**
 * Tests that only one plan changes a queue at a time (`Plans.start` in `cli/inspector/plans.ts`).
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { type Answer, linkTo, test, URN, visibleText, Visit } from "./site.ts";

const MAIL = "urn:shop:mail:send";
const DAY_MS = 86_400_000;

/** At this rate, a plan of three messages runs for more than half an hour. */
const SLOW = { rate: "0.001" };

/** The address and the form that create each kind of plan for `orders`. */
const PLANS = {
  "a redrive": ["/plan?queue=orders", { action: "redrive" }],
  "a drop": ["/plan?queue=orders", { action: "drop" }],
  "an edit": ["/plan?queue=orders", { action: "edit", text: '{"shop": 9}' }],
  "a retry of jobs": [`/retry?all=true&urn=${MAIL}`, {}],
  "a send of timers": ["/plan?queue=orders&timers=true", { action: "now" }],
} satisfies Record<string, [string, Record<string, string>]>;

/** Gives `orders` three failed jobs and three timers, and `mails` one timer. */
async function busyVisit(): Promise<Visit> {
  const visit = new Visit({}, memory(), { companion: true });
  const jobs = new Jobs(visit.bq).handle(MAIL, () => Promise.reject(new Error("no mail server")));
  for (const queue of ["orders", "orders", "orders", "mails"]) {
    await visit.bq.publish(URN, {}, { queue, delayMs: DAY_MS, cancelable: true });
  }
  for (let n = 0; n < 3; n++) await jobs.publish(MAIL, { n });
  await visit.bq.consume({ waitMs: 0 });
  return visit;
}

/** Calls `check` while the plan runs, and stops the plan afterwards. */
async function whileRunning(visit: Visit, plan: Answer, check: () => Promise<void>): Promise<void> {
  const progress = await visit.post(linkTo("apply", plan), SLOW);
  await check().finally(() => visit.post(linkTo("stop", progress)));
}

for (const [firstName, [firstPath, firstForm]] of Object.entries(PLANS)) {
  test(`while ${firstName} runs, every other plan of its queue is refused`, async () => {
    const visit = await busyVisit();
    const others = new Map<string, Answer>();
    for (const [name, [path, form]] of Object.entries(PLANS)) {
      others.set(name, await visit.post(path, form));
    }
    await whileRunning(visit, await visit.post(firstPath, firstForm), async () => {
      for (const [name, plan] of others) {
        const answer = await visit.post(linkTo("apply", plan));
        assert.equal(answer.status, 409, name);
        assert.match(visibleText(answer), /another plan is changing 'orders'/, name);
      }
    });
  });
}

test("a running plan does not hold up a plan of another queue", async () => {
  const visit = await busyVisit();
  await whileRunning(visit, await visit.post(...PLANS["a redrive"]), async () => {
    const plan = await visit.post("/plan?queue=mails&timers=true", { action: "now" });
    assert.match(await visit.apply(plan), /1 of 1 sent/);
  });
});

/**
 * Tests how a plan's page (`cli/inspector/views/plan.ts`) refuses another target for a redrive.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type Answer, linkTo, test, visibleText, Visit } from "./site.ts";

async function planRedrive(visit: Visit): Promise<Answer> {
  await visit.fail(1);
  return await visit.post("/plan?queue=orders", { action: "redrive" });
}

for (
  const { what, to, problem } of [
    { what: "the dead-letter queue itself", to: "orders.dlq", problem: /already in 'orders\.dlq'/ },
    {
      what: "a name with a control character",
      to: "or\x07ders",
      problem: /not a valid queue name/,
    },
  ]
) {
  test(`${what} is refused in the form, which then accepts another target`, async () => {
    const visit = new Visit();
    const plan = await planRedrive(visit);

    const refused = await visit.post(linkTo("plan", plan), { action: "redrive", to });

    assert.equal(refused.status, 400);
    assert.match(visibleText(refused), problem);
    assert.doesNotMatch(refused.text, /toQueue/);
    assert.ok(refused.text.includes(`value="${to}"`), "the field has lost the user's text");

    await visit.apply(await visit.post(linkTo("plan", refused), { action: "redrive", to: "slow" }));
    assert.equal((await visit.bodies("slow")).length, 1);
  });
}

test("a target is refused on an error page if its plan has already been applied", async () => {
  const visit = new Visit();
  const plan = await planRedrive(visit);
  await visit.apply(plan);

  const refused = await visit.post(linkTo("plan", plan), { action: "redrive", to: "orders.dlq" });

  assert.equal(refused.status, 400);
  assert.match(
    visibleText(refused),
    /Cannot plan with this target\. These messages are already in/,
  );
});

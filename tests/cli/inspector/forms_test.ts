/**
 * Tests how the inspector reads forms (`cli/inspector/form.ts`) whose body an application's
 * middleware has consumed. A missing field would otherwise mean "no trial" or "no rate limit".
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createHandler } from "../../../cli/inspector/inspector.ts";
import { Site } from "../../../cli/inspector/site.ts";
import { DEAD_LETTER_QUEUE, linksTo, test, visibleText, Visit } from "./site.ts";

const origin = "http://localhost";

const PARSED_BODIES = [
  { what: "an object", parse: (ref: string[]) => ({ action: "drop", ref }) },
  { what: "nested objects", parse: (ref: string[]) => ({ action: "drop", ref: { ...ref } }) },
  { what: "text", parse: (refs: string[]) => `action=drop&ref=${refs.join("&ref=")}` },
  {
    what: "bytes",
    parse: (refs: string[]) => new TextEncoder().encode(`action=drop&ref=${refs.join("&ref=")}`),
  },
];

for (const { what, parse } of PARSED_BODIES) {
  test(`a form that a body parser has left as ${what} keeps its repeated fields`, async () => {
    const visit = new Visit();
    await visit.fail(3);
    const { text } = await visit.get(DEAD_LETTER_QUEUE);
    const refs = [...text.matchAll(/name="ref"\s+value="(\w+)"/g)].map(([, ref]) => ref!);
    const handler = createHandler(new Site(visit.bq, { authorize: () => true, write: true }));
    const response = await handler(
      new Request(`${origin}/plan?queue=orders&picked=true`, {
        method: "POST",
        headers: { origin },
      }),
      { incoming: { body: parse(refs.slice(0, 2)) } },
    );
    const plan = await handler(new Request(origin + response.headers.get("location")));
    assert.match(await plan.text(), /Drop 2 dead letters/);
  });
}

test("a plan does not start if its button's request has lost the rate field", async () => {
  const visit = new Visit();
  await visit.fail(3);
  const plan = await visit.post("/plan?queue=orders", { action: "redrive" });
  const buttonUrl = linksTo("apply", plan).at(-1)!;
  const refusal = await visit.post(buttonUrl);
  assert.equal(refusal.status, 400);
  assert.match(visibleText(refusal), /its fields did not reach the inspector/);
  assert.match(visibleText(await visit.get(plan.path)), /Nothing has changed yet/);
});

test("a request whose Content-Length promises fields is refused if its body is gone", async () => {
  const headers = { origin, "content-length": "14" };
  const request = new Request(`${origin}/plan?queue=orders`, {
    method: "POST",
    headers,
    body: "action=redrive",
  });
  await request.text();
  const response = await new Visit().handler(request);
  assert.equal(response.status, 400);
  assert.match(await response.text(), /its fields did not reach the inspector/);
});

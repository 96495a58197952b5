/**
 * Tests the options that the inspector's pages give an operator, such as selecting rows, changing
 * the target queue and sorting (`reading.ts`, `writing.ts` and `views/` in `cli/inspector/`).
 *
 * A _plan_ previews an operation, and a _trial_ is a plan for only the first five matches.
 * `visit.fail(count)` creates dead letters numbered from 0. The even ones have `shop: 7`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import {
  type Answer,
  DEAD_LETTER_QUEUE,
  linksTo,
  linkTo,
  test,
  visibleText,
  Visit,
} from "./site.ts";

const PLAN = "/plan?queue=orders";
const numbersOf = (bodies: string[]): number[] => bodies.map((body) => JSON.parse(body).data.n);
const numbersOnPage = (page: Answer): number[] =>
  [...visibleText(page).matchAll(/timeout in order (\d+)/g)].map(([, n]) => Number(n));

/** Returns the value of each row's checkbox. */
function checkboxRefs({ text }: Answer): string[] {
  return [...text.matchAll(/name="ref"\s+value="(\w+)"/g)].map(([, ref]) => ref!);
}

/** Submits the form that contains `button`, with its hidden fields and `extraFields`. */
function pressButton(
  visit: Visit,
  page: Answer,
  button: string,
  extraFields: Record<string, string> = {},
): Promise<Answer> {
  const text = page.text.split("<form").findLast((form) =>
    form.split("</form>")[0]!.includes(button)
  )!;
  const hidden = [
    ...text.split("</form>")[0]!.matchAll(/type="hidden" name="(\w+)" value="([^"]*)"/g),
  ];
  const fields = hidden.map(([, name, value]) => [name!, value!.replaceAll("&quot;", '"')]);
  return visit.post(linkTo("plan", { ...page, text }), {
    ...Object.fromEntries(fields),
    ...extraFields,
  });
}

for (const path of ["/", DEAD_LETTER_QUEUE, "/workers", "/nowhere"]) {
  test(`the header of ${path} shows the label and the broker`, async () => {
    const visit = new Visit({ label: "staging:yellow" });
    await visit.fail(1);
    const page = await visit.get(path);
    assert.match(page.text, /<title>\[staging\] [^]*class="whereabouts yellow"/);
    assert.match(visibleText(page), /staging memory/);
  });
}

test("a plan shows the label and the broker", async () => {
  const visit = new Visit({ label: "staging:yellow" });
  await visit.fail(1);
  assert.match(visibleText(await visit.post(PLAN, { action: "drop" })), /On \[staging\] memory/);
});

test("inspector() rejects a label with an unsupported colour", () => {
  assert.throws(() => new Visit({ label: "staging:pink" }), /label/);
});

test("a plan covers only the selected rows, and an empty or wildcard selection is refused", async () => {
  const visit = new Visit();
  await visit.fail(4);
  const page = await visit.get(DEAD_LETTER_QUEUE);
  const refs = checkboxRefs(page);
  const action = linksTo("plan", page).find((link) => link.includes("picked"))!;
  assert.equal((await visit.post(action, { action: "drop" })).status, 400);
  assert.equal((await visit.post(action, { action: "drop", ref: "*" })).status, 400);

  const body = new URLSearchParams([["action", "redrive"], ["ref", refs[1]!], ["ref", refs[3]!]]);
  await visit.apply(
    await visit.get(action, { method: "POST", headers: { origin: "http://localhost" }, body }),
  );
  assert.deepEqual(numbersOf(await visit.bodies("orders")), [1, 3]);
  assert.deepEqual(numbersOf(await visit.bodies("orders.dlq")), [0, 2]);
});

test("a read-only inspector shows no checkboxes", async () => {
  const visit = new Visit({ write: false });
  await visit.fail(1);
  assert.doesNotMatch((await visit.get(DEAD_LETTER_QUEUE)).text, /checkbox/);
});

test("after a trial, 'Plan the rest' keeps the filter, the edit and the target queue", async () => {
  const visit = new Visit();
  await visit.fail(16);
  const plan = await visit.post(`${PLAN}&where=data.shop:7`, { action: "edit", text: '{"ok":1}' });
  const retargeted = await pressButton(visit, plan, "this target", { to: "ordres" });
  assert.match(visibleText(retargeted), /nearest name is 'orders'/);

  // Eight of the 16 dead letters match, so the trial leaves three.
  const trial = await pressButton(visit, retargeted, "Try 5 first", { trial: "true" });
  assert.match(await visit.apply(trial), /5 of 5/);
  assert.match(
    await visit.apply(await pressButton(visit, await visit.get(trial.path), "Plan the rest")),
    /3 of 3/,
  );
  const sent = await visit.bodies("ordres");
  assert.deepEqual(numbersOf(sent), [0, 2, 4, 6, 8, 10, 12, 14]);
  for (const body of sent) assert.equal(JSON.parse(body).data.ok, 1, `not edited: ${body}`);
});

test("a redrive to a target that is not in 'queues' returns 404", async () => {
  const visit = new Visit({ queues: ["orders"] });
  await visit.fail(1);
  assert.equal((await visit.post(PLAN, { action: "redrive", to: "payments" })).status, 404);
});

test("the newest-first order continues across pages, and an invalid cursor returns 400", async () => {
  const visit = new Visit();
  // A page has 50 rows.
  await visit.fail(60);
  const oldestFirst = await visit.get(DEAD_LETTER_QUEUE);
  const sortLink = linksTo("messages", oldestFirst).find((link) => link.includes("newest"))!;
  const first = await visit.get(sortLink);
  const next = await visit.get(linksTo("messages", first).find((link) => link.includes("after"))!);
  assert.deepEqual(
    [...numbersOnPage(first), ...numbersOnPage(next)],
    Array.from({ length: 60 }, (_, index) => 59 - index),
  );
  assert.equal((await visit.get(`${DEAD_LETTER_QUEUE}&newest=true&after=x`)).status, 400);
});

test("a download's file name has the sanitized queue name and a timestamp", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const page = await visit.get(DEAD_LETTER_QUEUE);
  const dispositionOf = async (path: string) =>
    (await visit.get(path)).headers.get("content-disposition")!;
  assert.match(await dispositionOf(linkTo("export", page)), /"orders\.dlq-\d{8}T\d{6}Z\.ndjson"$/);
  const bytes = linkTo("bytes", await visit.get(linkTo("message", page)));
  assert.match(await dispositionOf(bytes), /"orders\.dlq-\w{16}-\d{8}T\d{6}Z\.bin"$/);
  assert.match(await dispositionOf("/export?queue=a%22/b"), /filename="a__b-\w+\.ndjson"$/);
});

test("a queue's depth chart shows its scale and its peak", async () => {
  const visit = new Visit();
  await visit.fail(1);
  for (let n = 0; n < 15; n++) await visit.bq.publishRaw("orders", new Uint8Array([1]));
  const page = await visit.get(DEAD_LETTER_QUEUE);
  // The axis is labelled 20 and 0.
  assert.match(
    visibleText(page),
    /Depth .* 20 0 Ready messages over the last [^,]+, peaking at 15 .* ago now/,
  );
});

test("an empty filter field says that no filter is set", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const page = await visit.get(DEAD_LETTER_QUEUE);
  assert.match(page.text, /placeholder="No filter is set/);
});

test("the empty page of a misspelled queue suggests the nearest name", async () => {
  const visit = new Visit();
  await visit.fail(1);
  // Both `orders` and `orders.dlq` have messages, so both names are candidates.
  for (let n = 0; n < 15; n++) await visit.bq.publishRaw("orders", new Uint8Array([1]));
  assert.match(
    visibleText(await visit.get("/causes?queue=ordres")),
    /nearest name is 'orders.dlq'/,
  );
});

test("selecting one of two identical dead letters drops only one of them", async () => {
  const visit = new Visit();
  for (const body of ["a", "a", "b"]) {
    await visit.bq.publishRaw("orders.dlq", new TextEncoder().encode(body));
  }
  const refs = checkboxRefs(await visit.get(DEAD_LETTER_QUEUE));
  const body = new URLSearchParams([["action", "drop"], ["ref", refs[0]!], ["ref", refs[2]!]]);
  const init = { method: "POST", headers: { origin: "http://localhost" }, body };
  await visit.apply(await visit.get(`${PLAN}&picked=true`, init));
  assert.deepEqual(await visit.bodies("orders.dlq"), ["a"]);
});

test("a redrive reports Done, or Partly done if its plan skipped a message", async () => {
  const visit = new Visit();
  const failAndRedrive = async (): Promise<string> => {
    await visit.fail(1);
    return await visit.apply(await visit.post(PLAN, { action: "redrive" }));
  };
  assert.match(await failAndRedrive(), /Done 1 of 1 redriven/);

  // The redriven message fails again with the new one, so there are two. The plan skips this body.
  await visit.bq.publishRaw("orders.dlq", new TextEncoder().encode("no JSON"));
  assert.match(await failAndRedrive(), /Partly done 2 of 2 redriven\. The plan skipped 1 more/);
});

const WRONG_ACTIONS = [
  { subject: "dead letters", query: "", action: "now", valid: "'redrive', 'drop' or 'edit'" },
  { subject: "timers", query: "&timers=true", action: "edit", valid: "'now' or 'drop'" },
  { subject: "a schedule", query: "&schedule=nightly", action: "drop", valid: "'now'" },
];

for (const { subject, query, action, valid } of WRONG_ACTIONS) {
  test(`a plan for ${subject} rejects '${action}' and lists the valid actions`, async () => {
    const page = await new Visit().post(PLAN + query, { action });
    assert.equal(page.status, 400);
    assert.match(visibleText(page), new RegExp(`the action must be ${valid}\\.`));
  });
}

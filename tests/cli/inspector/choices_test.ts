/**
 * Tests the choices of an operator on the page: checked rows, a trial, another target and the order.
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
const listed = (page: Answer): number[] =>
  [...visibleText(page).matchAll(/timeout in order (\d+)/g)].map(([, n]) => Number(n));

/** Sends the form of a page that has this button, with its hidden fields. */
function press(
  visit: Visit,
  page: Answer,
  button: string,
  more: Record<string, string> = {},
): Promise<Answer> {
  const text = page.text.split("<form").findLast((form) =>
    form.split("</form>")[0]!.includes(button)
  )!;
  const hidden = [
    ...text.split("</form>")[0]!.matchAll(/type="hidden" name="(\w+)" value="([^"]*)"/g),
  ];
  const fields = hidden.map(([, name, value]) => [name!, value!.replaceAll("&quot;", '"')]);
  return visit.post(linkTo("plan", { ...page, text }), { ...Object.fromEntries(fields), ...more });
}

test("the head of each page, and each plan, has the label and the broker", async () => {
  const visit = new Visit({ label: "staging:yellow" });
  await visit.fail(1);
  for (const path of ["/", DEAD_LETTER_QUEUE, "/workers", "/nowhere"]) {
    const page = await visit.get(path);
    assert.match(page.text, /<title>\[staging\] [^]*class="whereabouts yellow"/);
    assert.match(visibleText(page), /staging memory/);
  }
  assert.match(visibleText(await visit.post(PLAN, { action: "drop" })), /On \[staging\] memory/);
  assert.throws(() => new Visit({ label: "staging:pink" }), /label/);
});

test("only the checked rows are planned, and none is not all", async () => {
  const visit = new Visit();
  await visit.fail(4);
  const page = await visit.get(DEAD_LETTER_QUEUE);
  const refs = [...page.text.matchAll(/name="ref"\s+value="(\w+)"/g)].map(([, ref]) => ref!);
  const action = linksTo("plan", page).find((link) => link.includes("picked"))!;
  assert.equal((await visit.post(action, { action: "drop" })).status, 400);
  assert.equal((await visit.post(action, { action: "drop", ref: "*" })).status, 400);
  const body = new URLSearchParams([["action", "redrive"], ["ref", refs[1]!], ["ref", refs[3]!]]);
  await visit.apply(
    await visit.get(action, { method: "POST", headers: { origin: "http://localhost" }, body }),
  );
  assert.deepEqual(numbersOf(await visit.bodies("orders")), [1, 3]);
  assert.deepEqual(numbersOf(await visit.bodies("orders.dlq")), [0, 2]);

  const reader = new Visit({ write: false });
  await reader.fail(1);
  assert.doesNotMatch((await reader.get(DEAD_LETTER_QUEUE)).text, /checkbox/);
});

test("a trial takes five, and its report leads to the rest with the same filter, change and target", async () => {
  const visit = new Visit();
  await visit.fail(16);
  const all = await visit.post(`${PLAN}&where=data.shop:7`, { action: "edit", text: '{"ok":1}' });
  const elsewhere = await press(visit, all, "this target", { to: "ordres" });
  assert.match(visibleText(elsewhere), /nearest name is 'orders'/);
  const trial = await press(visit, elsewhere, "Try 5 first", { trial: "true" });
  assert.match(await visit.apply(trial), /5 of 5/);
  assert.match(
    await visit.apply(await press(visit, await visit.get(trial.path), "Plan the rest")),
    /3 of 3/,
  );
  const sent = await visit.bodies("ordres");
  assert.deepEqual(numbersOf(sent), [0, 2, 4, 6, 8, 10, 12, 14]);
  assert.ok(sent.every((body) => JSON.parse(body).data.ok === 1));
});

test("another target must be among the queues of the inspector", async () => {
  const visit = new Visit({ queues: ["orders"] });
  await visit.fail(1);
  assert.equal((await visit.post(PLAN, { action: "redrive", to: "payments" })).status, 404);
});

test("newest first goes through every page", async () => {
  const visit = new Visit();
  await visit.fail(60);
  const first = await visit.get(
    linksTo("messages", await visit.get(DEAD_LETTER_QUEUE)).find((link) =>
      link.includes("newest")
    )!,
  );
  const next = await visit.get(linksTo("messages", first).find((link) => link.includes("after"))!);
  assert.deepEqual(
    [...listed(first), ...listed(next)],
    Array.from({ length: 60 }, (_, at) => 59 - at),
  );
  assert.equal((await visit.get(`${DEAD_LETTER_QUEUE}&newest=true&after=x`)).status, 400);
});

test("a download is named for its queue and its time", async () => {
  const visit = new Visit();
  await visit.fail(1);
  const page = await visit.get(DEAD_LETTER_QUEUE);
  const nameOf = async (path: string) =>
    (await visit.get(path)).headers.get("content-disposition")!;
  assert.match(await nameOf(linkTo("export", page)), /"orders\.dlq-\d{8}T\d{6}Z\.ndjson"$/);
  const bytes = linkTo("bytes", await visit.get(linkTo("message", page)));
  assert.match(await nameOf(bytes), /"orders\.dlq-\w{16}-\d{8}T\d{6}Z\.bin"$/);
  assert.match(await nameOf("/export?queue=a%22/b"), /filename="a__b-\w+\.ndjson"$/);
});

test("the chart has a scale, the empty filter says that it is none, and an empty list has its cause", async () => {
  const visit = new Visit();
  await visit.fail(1);
  for (let n = 0; n < 15; n++) await visit.bq.publishRaw("orders", new Uint8Array([1]));
  const page = await visit.get(DEAD_LETTER_QUEUE);
  assert.match(
    visibleText(page),
    /Depth .* 20 0 Ready messages over the last [^,]+, peaking at 15 .* ago now/,
  );
  assert.match(page.text, /placeholder="No filter is set/);
  assert.match(
    visibleText(await visit.get("/causes?queue=ordres")),
    /nearest name is 'orders.dlq'/,
  );
});

test("of equal copies, as many go as are checked", async () => {
  const visit = new Visit();
  for (const body of ["a", "a", "b"]) {
    await visit.bq.publishRaw("orders.dlq", new TextEncoder().encode(body));
  }
  const { text } = await visit.get(DEAD_LETTER_QUEUE);
  const refs = [...text.matchAll(/name="ref"\s+value="(\w+)"/g)].map(([, ref]) => ref!);
  const body = new URLSearchParams([["action", "drop"], ["ref", refs[0]!], ["ref", refs[2]!]]);
  const init = { method: "POST", headers: { origin: "http://localhost" }, body };
  await visit.apply(await visit.get(`${PLAN}&picked=true`, init));
  assert.deepEqual(await visit.bodies("orders.dlq"), ["a"]);
});

test("a report says Done only when its plan has left no message", async () => {
  const visit = new Visit();
  const report = async (): Promise<string> => {
    await visit.fail(1);
    return await visit.apply(await visit.post(PLAN, { action: "redrive" }));
  };
  assert.match(await report(), /Done 1 of 1 redriven/);
  await visit.bq.publishRaw("orders.dlq", new TextEncoder().encode("no JSON"));
  assert.match(await report(), /Partly done 2 of 2 redriven\. The plan skipped 1 more/);
});

/**
 * Tests the inspector's editor (`cli/inspector/changes.ts`) and the plan of an edit
 * (`cli/inspector/differences.ts`). A _mask_ is the placeholder for a value that looks encrypted.
 *
 * @module
 * @level short
 */

import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { type Answer, DEAD_LETTER_QUEUE, linkTo, test, URN, visibleText, Visit } from "./site.ts";

/** The inspector treats a long Base64 value as a ciphertext. */
const ADA = { name: "Ada", iban: btoa("Ada".repeat(12)), qty: 1 };
const BOB = { name: "Bob", iban: btoa("Bob".repeat(12)), qty: 2 };

// deno-lint-ignore no-explicit-any
type Change = (data: any) => unknown;

/** Opens the first dead letter in the editor, changes the data that it shows, and submits it. */
async function edit(visit: Visit, change: Change): Promise<Answer> {
  const message = await visit.get(linkTo("message", await visit.get(DEAD_LETTER_QUEUE)));
  const editor = await visit.get(linkTo("edit", message));
  const shown = /<textarea[^>]*>(.*)<\/textarea>/s.exec(editor.text)![1]!;
  const data = JSON.parse(shown.replaceAll("&quot;", '"'));
  change(data);
  const form = { action: "edit", whole: "true", text: JSON.stringify(data) };
  return await visit.post(linkTo("plan", editor), form);
}

function patch(visit: Visit, data: object): Promise<Answer> {
  return visit.post("/plan?queue=orders", { action: "edit", text: JSON.stringify(data) });
}

const ACCEPTED: { what: string; to: unknown[]; change: Change }[] = [
  {
    what: "makes two items look equal",
    to: [ADA, BOB],
    change: ({ to }) => to[1] = { ...to[1], name: "Ada", qty: 1 },
  },
  {
    what: "swaps two items and changes both",
    to: [ADA, BOB],
    change: ({ to }) => to.reverse().forEach((item: typeof ADA) => item.qty += 10),
  },
  { what: "removes the first item", to: [ADA, BOB], change: ({ to }) => to.shift() },
  {
    what: "moves a plain tag before a masked one",
    to: [ADA.iban, "old"],
    change: ({ to }) => to.reverse(),
  },
  {
    what: "changes a plain tag after a masked one",
    to: [ADA.iban, "old"],
    change: ({ to }) => to[1] = "new",
  },
  {
    what: "moves a stored text that reads like a mask",
    to: [ADA.iban, "[encrypted 1]"],
    change: ({ to }) => to.reverse(),
  },
];

for (const { what, to, change } of ACCEPTED) {
  test(`an edit that ${what} keeps each ciphertext with its item`, async () => {
    const visit = new Visit();
    await visit.fail(1, { to });
    const expected = structuredClone({ to });
    change(expected);
    await visit.apply(await edit(visit, change));
    assert.deepEqual(JSON.parse((await visit.bodies("orders"))[0]!).data.to, expected.to);
  });
}

const REFUSED: { what: string; change: Change; error: RegExp }[] = [
  {
    what: "a mask without its number",
    change: ({ to }) => to[0].iban = "[encrypted]",
    error: /data.to.0.iban contains the placeholder/,
  },
  {
    what: "a mask in another field",
    change: ({ to }) => to[0].name = to[0].iban,
    error: /data.to.0.name contains the placeholder/,
  },
  {
    what: "clear text over a mask",
    change: ({ to }) => to[1].iban = "DE02",
    error: /data.to.1.iban is encrypted/,
  },
  {
    what: "clear text in a new item",
    change: ({ to }) => to.push({ iban: "DE02" }),
    error: /data.to.2.iban is encrypted/,
  },
];

for (const { what, change, error } of REFUSED) {
  test(`the editor refuses ${what}`, async () => {
    const visit = new Visit();
    await visit.fail(1, { to: [ADA, BOB] });
    const answer = await edit(visit, change);
    assert.equal(answer.status, 400);
    assert.match(visibleText(answer), error);
  });
}

test("the editor refuses a new tuple with clear text where the other tuples have masks", async () => {
  const visit = new Visit();
  await visit.fail(1, { to: [[ADA.name, ADA.iban]] });
  const answer = await edit(visit, ({ to }) => to.push(["Bob", "DE02"]));
  assert.equal(answer.status, 400);
  assert.match(visibleText(answer), /data.to.1.1 looks encrypted/);
});

for (const iban of ["[encrypted]", "[encrypted 1]"]) {
  test(`a patch cannot use ${iban} in an array`, async () => {
    const visit = new Visit();
    await visit.fail(1, { to: [ADA, BOB] });
    const answer = await patch(visit, { to: [{ name: "Bob", iban }] });
    assert.match(visibleText(answer), /data.to.0.iban contains the placeholder .* a patch/);
  });
}

test("a patch of another field keeps the ciphertexts in an array", async () => {
  const visit = new Visit();
  await visit.fail(1, { to: [ADA, BOB] });
  await visit.apply(await patch(visit, { shop: 9 }));
  const { data } = JSON.parse((await visit.bodies("orders"))[0]!);
  assert.deepEqual(data, { n: 0, shop: 9, to: [ADA, BOB] });
});

test("the plan lists changed, removed and new fields, with masked values", async () => {
  const visit = new Visit();
  await visit.fail(1, { note: `${"a ".repeat(2_000)}old`, iban: ADA.iban, currency: "EURO" });
  const plan = await edit(visit, (data) => {
    Object.assign(data, { note: data.note.replace("old", "late"), currency: "CHF", curency: 1 });
    delete data.iban;
  });
  const text = visibleText(plan);
  assert.match(text, /changed data.note …[a ]+old" → …[a ]+late"/);
  assert.match(text, /removed data.iban "\[encrypted\]"/);
  assert.match(text, /changed data.currency "EURO" → "CHF"/);
  assert.match(text, /new data.curency 1/);
  assert.doesNotMatch(text, /data\.shop|unchanged/);
  assert.ok(!text.includes(ADA.iban), "the plan shows a ciphertext");
});

test("the plan of a patch counts the messages that it changes and leaves unchanged", async () => {
  const visit = new Visit();
  // The shops are 7, 8, 7, 8 and 7.
  await visit.fail(5);
  assert.match(
    visibleText(await patch(visit, { shop: 7 })),
    /changed data.shop 8 → 7 in 2 messages 3 of 5 messages are sent unchanged/,
  );
  assert.match(visibleText(await patch(visit, { shop: 9 })), /in 5 messages, whose values differ/);
  assert.match(visibleText(await patch(visit, {})), /This edit changes no field/);
});

for (const acceptClear of [false, true]) {
  test(`with acceptClear ${acceptClear}, an edit cannot add a field that the client's plugin marks`, async () => {
    const mark = { "x-gdpr-sensitive": true };
    const properties = { phone: mark, to: { items: { properties: { email: mark } } } };
    const schemas = mapProvider({ [URN]: { properties } });
    const visit = new Visit();
    visit.bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)), acceptClear }));
    await visit.fail(1, { to: [] });
    const [phone, email] = acceptClear
      ? [/data.phone: its schema marks/, /data.to.0.email: its schema marks/]
      : [/must stay encrypted.*phone/, /must stay encrypted.*email/];
    assert.match(visibleText(await patch(visit, { phone: "030" })), phone);
    assert.match(
      visibleText(await edit(visit, ({ to }) => to.push({ email: "ada@example.com" }))),
      email,
    );
    assert.match(visibleText(await patch(visit, { shop: 9 })), /Nothing has changed yet/);
  });
}

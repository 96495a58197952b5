/**
 * Tests what the inspector's lists, traces and message pages tell an operator about a message
 * (`cli/inspector/views/`), and about a filter that matches nothing.
 *
 * @module
 * @level short
 */

import { planDrop } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

test("a list shows a short id in each row, and a trace also shows the error", async () => {
  const visit = new Visit();
  for (const messageId of ["order-7", "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b"]) {
    await visit.bq.publish(URN, { n: 3 }, { messageId });
  }
  await visit.bq.consume({ waitMs: 0 });
  assert.match(visibleText(await visit.get(DEAD_LETTER_QUEUE)), /order-7 .* 7b3f9c2a…6f7a8b /);
  const search = await visit.get("/trace?id=order-7");
  await eventually(async () => {
    const text = visibleText(await visit.get(search.path));
    assert.match(text, new RegExp(`${URN} order-7 .* Query timeout in order 3`));
  });
});

test("a message's page says that masking guesses, and links to the stored values", async () => {
  const cart = "q8Zr1LmW0aTx7KbN3vYc5HdJ9sUe2GfP6oRi4XwB";
  const visit = new Visit();
  await visit.fail(1, { cart });
  await visit.fail(1);
  const [masked, plain] = await Promise.all(
    linksTo("message", await visit.get(DEAD_LETTER_QUEUE)).map((link) => visit.get(link)),
  );
  assert.doesNotMatch(visibleText(plain!), /is a guess/);
  assert.match(visibleText(masked!), /\[encrypted\] is a guess/);
  assert.ok(!masked!.text.includes(cart), "the value is not masked");
  assert.match(visibleText(await visit.get(linkTo("message", masked!))), new RegExp(cart));
});

async function visitWithTypeError(): Promise<Visit> {
  const visit = new Visit();
  visit.bq.use(() => Promise.reject(new TypeError("x is not a function")));
  await visit.fail(1);
  return visit;
}

for (const where of ["error~TypeError", 'error:"TypeError: x is not"']) {
  test(`a list, the causes and a plan name the field 'exception' for ${where}`, async () => {
    const visit = await visitWithTypeError();
    const query = new URLSearchParams({ queue: "orders", dead: "true", where });
    const pages = [
      await visit.get(`/messages?${query}`),
      await visit.get(`/causes?${query}`),
      await visit.post(`/plan?${query}`, { action: "drop" }),
    ];
    for (const page of pages) {
      assert.match(visibleText(page), /To match the class, write exception~TypeError/);
    }
    const suggested = await planDrop(visit.bq, "orders.dlq", { where: "exception~TypeError" });
    assert.equal(suggested.count, 1);
  });
}

test("a drop warns that -error~TypeError does not exclude the class", async () => {
  const { bq } = await visitWithTypeError();
  const { warnings } = await planDrop(bq, "orders.dlq", { where: "-error~TypeError" });
  assert.match(warnings.join(), /write -exception~TypeError/);
});

/**
 * Tests `AnswerOrder` (`transports/kit/answer_order.ts`), which keeps deliveries in order across
 * concurrent receives.
 *
 * A receive records each new delivery with `made()`, and returns the result of `answer()`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { AnswerOrder, type Delivery } from "@bq/core/transport";
import { test } from "../../fixtures/harness.ts";

const [A, B, C] = ["a", "b", "c"].map((queue) => ({ queue }) as Delivery);

test("a receive that overtakes an earlier one returns the oldest deliveries, and only as many as it received", async () => {
  const order = new AnswerOrder();
  const slowReceive = Promise.withResolvers<readonly Delivery[]>();
  const slowAnswer = order.answer(slowReceive.promise);
  const older = [order.made(A!), order.made(B!)];
  assert.deepEqual(await order.answer(Promise.resolve([order.made(C!)])), [A]);
  slowReceive.resolve(older);
  assert.deepEqual(await slowAnswer, [B, C]);
});

test("an empty or failed receive does not take another receive's delivery", async () => {
  const order = new AnswerOrder();
  const made = [order.made(A!)];
  assert.deepEqual(await order.answer(Promise.resolve([])), []);
  await assert.rejects(order.answer(Promise.reject(new Error("lost"))), /lost/);
  assert.deepEqual(await order.answer(Promise.resolve(made)), [A]);
});

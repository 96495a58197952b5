/**
 * Opens idempotency marks with three kinds of consumer that release 0.20.0 was the first to write:
 *
 * - the key `7:null` names the payload `{ order: 7, coupon: null }`;
 * - the handler of `a` may have stopped early;
 * - so may that of `b`, whose message has since been dead-lettered.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, type JsonObject, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { fakeClock } from "@bq/core/testing";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import marks from "./stored_marks.json" with { type: "json" };

const CREATED_AT_MS = 1_800_000_000_000;

async function deliver(key: string, data: JsonObject): Promise<"ran" | "skipped" | "dead"> {
  const store = new InMemoryStore();
  for (const mark of marks) store.remember(mark.key, 0, mark.consumer);
  const bq = new BabelQueue(memory(), { clock: fakeClock(CREATED_AT_MS), onEvent() {} });
  let hasRun = false;
  bq.use(idempotent(store, { key: () => key })).handle(URN, () => void (hasRun = true));
  await bq.publish(URN, data, { messageId: "b" });
  const { deadLettered } = await bq.consume({ waitMs: 0 });
  await bq.close();
  return hasRun ? "ran" : deadLettered > 0 ? "dead" : "skipped";
}

test("a mark stored by 0.20.0 under a key with null covers only its payload", async () => {
  assert.equal(await deliver("7:null", { order: 7, coupon: null }), "skipped");
  assert.equal(await deliver("7:null", { order: 8, coupon: null }), "dead");
});

test("a doubtful mark stored by 0.20.0 dead-letters the next delivery", async () => {
  assert.equal(await deliver("a", {}), "dead");
});

test("a mark stored by 0.20.0 for a dead letter lets its redrive run", async () => {
  assert.equal(await deliver("b", {}), "ran");
});

/**
 * Opens companion entries with three fields that release 0.20.0 was the first to write:
 *
 * - `freesIdAtMs` in the record of the failed job `shop-7`;
 * - `wasSkipped` in the record of the second part of `order-7`;
 * - `to_head` in the timer of `order-7`, which is due.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_job_defaults.json" with { type: "json" };

const STORED_AT_MS = 1_800_000_000_000;
const HOUR = 3_600_000;

async function openStored() {
  const clock = fakeClock(STORED_AT_MS + 2 * HOUR);
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store), onEvent() {} });
  const close = () => Promise.all([bq.close(), clock.advance(60_000)]);
  return { bq, jobs: new Jobs(bq), clock, close };
}

test("a failed job stored by 0.20.0 shows its failure, but has freed its id", async () => {
  const { jobs, close } = await openStored();
  assert.equal((await jobs.status("shop-7"))?.error?.message, "closed");
  await jobs.publish("urn:babel:shops:sync", {}, { messageId: "shop-7", restart: false });
  assert.equal((await jobs.status("shop-7"))?.state, "waiting");
  await close();
});

test("a parent stored by 0.20.0 goes to the head, and cannot read its skipped part", async () => {
  const { bq, jobs, clock, close } = await openStored();
  const ran: string[] = [];
  bq.handle("urn:babel:mails:send", () => void ran.push("mail"));
  jobs.handle("urn:babel:orders:total", async (_, ctx) => {
    ran.push("parent");
    return (await ctx.parts()).map(({ result }) => result);
  });
  await bq.publish("urn:babel:mails:send", {});
  // A paused worker sends due timers, but receives nothing.
  bq.pause();
  void bq.run();
  await clock.advance(2_000);
  bq.resume();
  await clock.advance(2_000);

  assert.deepEqual(ran, ["parent", "mail"]);
  assert.match((await jobs.status("order-7"))!.error!.message, /was skipped/);
  await close();
});

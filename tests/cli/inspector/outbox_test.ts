/**
 * Tests how the inspector gets its outbox, and what it shows when the outbox is down.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { folderWith, programOn, Running } from "../command.ts";
import { test, Visit } from "./site.ts";

const REPORT = "urn:shop:reports:build";

const CONFIG = `
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";

const outbox = new InMemoryOutboxStore();
const options = { companion: defineCompanion(new MemoryCompanionStore()) };
const bq = new BabelQueue(memory(), options);
const jobs = new Jobs(bq, { outbox: new Outbox(bq, outbox) });
await jobs.publish("${REPORT}", {}, { messageId: "report-7", transaction: null });
await bq.close();
export default { transport: () => memory(), options, outbox };
`;

test("bq serve finds a job in the config's outbox", async () => {
  const running = new Running([...programOn("deno"), "serve"], {
    cwd: folderWith({ "bq.config.js": CONFIG }),
  });
  try {
    const loginUrl = (await running.prints(/^http.*\n/)).trim();
    const login = await fetch(loginUrl, { redirect: "manual" });
    await login.body?.cancel();
    const home = new URL(login.headers.get("location")!, loginUrl);
    const cookie = login.headers.getSetCookie().map((line) => line.split(";")[0]).join("; ");
    const page = await fetch(new URL("trace?id=report-7", home), { headers: { cookie } });
    assert.match(await page.text(), /waits in the outbox/);
  } finally {
    running.interrupt();
    await running.ended;
  }
}, { sanitize: false });

test("while the outbox is down, only a job without a record cannot be shown", async () => {
  const outbox = new InMemoryOutboxStore();
  const companion = defineCompanion(new MemoryCompanionStore());
  const visit = new Visit({ outbox }, memory(), { companion });
  const jobs = new Jobs(visit.bq, { outbox: new Outbox(visit.bq, outbox) });
  jobs.handle(REPORT, () => {});
  await jobs.publish(REPORT, {}, { messageId: "report-1" });
  await visit.bq.consume({ waitMs: 0 });
  await jobs.publish(REPORT, {}, { messageId: "report-2", transaction: null });
  outbox.rowsOfKey = () => Promise.reject(new Error("the database is down"));

  assert.match((await visit.get("/jobs?id=report-1")).text, />done</);
  const { status, text } = await visit.get("/jobs?id=report-2");
  assert.ok(status >= 500, `the status is ${status}`);
  assert.doesNotMatch(text, /has no record/);
});

test("the option 'outbox' must be an outbox store", () => {
  const { bq } = new Visit();
  const options = { authorize: () => true, outbox: {} as never };
  assert.throws(() => inspector(bq, options), /an outbox store/);
});

/**
 * Tests how the inspector gets its outbox, and what it says about jobs that may wait there.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { InMemoryOutboxStore } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { folderWith, programOn, Running } from "../command.ts";
import { test, visibleText, Visit } from "./site.ts";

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

test("the option 'outbox' must be an outbox store", () => {
  const { bq } = new Visit();
  const options = { authorize: () => true, outbox: {} as never };
  assert.throws(() => inspector(bq, options), /an outbox store/);
});

function visitWith(outbox: InMemoryOutboxStore | undefined): Visit {
  const companion = defineCompanion(new MemoryCompanionStore());
  return new Visit({ outbox }, memory(), { companion });
}

test("the Waiting tab says that it leaves out the outbox, and how to find a job there", async () => {
  const path = "/jobs?state=waiting";
  const withOutbox = visibleText(await visitWith(new InMemoryOutboxStore()).get(path));
  assert.match(withOutbox, /leaves out jobs that still wait in an outbox\. .* search for its id/);
  const withoutOutbox = visibleText(await visitWith(undefined).get(path));
  assert.match(withoutOutbox, /leaves out jobs that still wait in an outbox\. .* option 'outbox'/);
});

test("an unknown job id suggests the outbox only if none was searched", async () => {
  const path = "/jobs?id=report";
  const withoutOutbox = visibleText(await visitWith(undefined).get(path));
  assert.match(withoutOutbox, /may have expired .* outbox, the job may still be waiting there/);
  const withOutbox = visibleText(await visitWith(new InMemoryOutboxStore()).get(path));
  assert.match(withOutbox, /may have expired/);
  assert.doesNotMatch(withOutbox, /outbox/);
});

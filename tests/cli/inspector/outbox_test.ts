/**
 * Tests how the inspector gets its outbox.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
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

test("the option 'outbox' must be an outbox store", () => {
  const { bq } = new Visit();
  const options = { authorize: () => true, outbox: {} as never };
  assert.throws(() => inspector(bq, options), /an outbox store/);
});

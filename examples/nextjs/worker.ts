/**
 * The worker that builds the reports. It runs in its own process, alongside the Next.js server.
 *
 * @module
 */

import { runWorker } from "@bq/core/process";
import { setTimeout } from "node:timers/promises";
import { getClient, REPORT } from "./queue.ts";

const { bq, jobs } = getClient();

jobs.handle<{ email: string; pages: number }>(REPORT, async ({ email, pages }, ctx) => {
  for (let page = 1; page <= pages; page++) {
    await setTimeout(500, undefined, { signal: ctx.signal }); // Simulates writing a page.
    await ctx.progress(page / pages);
  }
  console.log(`Mail to ${email}: your report is ready`); // Simulates sending an email.
  return `Sent ${pages} pages`;
});

await runWorker(bq, { concurrency: 5 });

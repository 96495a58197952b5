/**
 * Reads three customers' documents with the service in `service.ts`, and prints each as it is done.
 *
 * Run `deno run -A examples/documents/main.ts`, which needs no broker. To use Redis, add its URL,
 * such as `redis://127.0.0.1:6379`. Several processes then share the work, the caps and the limit.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { createService, DOCUMENT, type Page, WORKER } from "./service.ts";

/** Simulates a call to a text recognition API. */
async function readPage({ page }: Page, signal: AbortSignal): Promise<string> {
  await sleep(100, undefined, { signal });
  return `Text of page ${page}`;
}

const { bq, jobs } = createService(readPage, process.argv[2]);
const running = bq.run(WORKER);

const uploads = [
  { queue: "free", customer: "ada", pages: 60 },
  { queue: "free", customer: "bob", pages: 60 },
  { queue: "paid", customer: "eve", pages: 30 },
];
await Promise.all(uploads.map(async ({ queue, ...document }) => {
  const texts = await jobs.result<string[]>(await jobs.publish(DOCUMENT, document, { queue }));
  console.log(`${document.customer} (${queue}): ${texts.length} pages, ending "${texts.at(-1)}"`);
}));

await bq.close();
await running;

/**
 * Reads three customers' documents with the service in `service.ts`, and prints each as it is done.
 *
 * Run `deno run -A examples/documents/main.ts`, which needs no broker. To use Redis, add its URL,
 * such as `redis://127.0.0.1:6379`. Several processes then share the work, the caps and the limits.
 * Give them all the same `QUEUE_KEY`, from `openssl rand -base64 32`.
 *
 * @module
 */

import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { createService, type Page } from "./service.ts";

/** Simulates a call to a text recognition API. */
async function readPage({ page }: Page, signal: AbortSignal): Promise<string> {
  await sleep(100, undefined, { signal });
  return `Text of page ${page}`;
}

const key = process.env.QUEUE_KEY ?? crypto.getRandomValues(new Uint8Array(32));
const { jobs, upload, run } = await createService(readPage, key, process.argv[2]);
const stop = new AbortController();
const running = run(stop.signal);

const uploads = [
  { queue: "free", customer: "ada", file: "diagnosis.pdf", pages: 60 },
  { queue: "free", customer: "bob", file: "payslips.pdf", pages: 60 },
  { queue: "paid", customer: "eve", file: "contract.pdf", pages: 30 },
];
await Promise.all(uploads.map(async ({ queue, ...document }) => {
  const texts = await jobs.result<string[]>(await upload(document, queue));
  console.log(`${document.customer} (${queue}): ${texts.length} pages, ending "${texts.at(-1)}"`);
}));

stop.abort();
await running;

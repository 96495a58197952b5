/**
 * A worker process for `jobs.bench.ts`. Its argument is a `QueueLocation` as JSON.
 *
 * It prints `ready` once connected, starts at the first line on stdin, and stops when stdin closes.
 * While running, it periodically prints how many jobs have finished since the previous count. It
 * prints `parent` when a parent job starts.
 *
 * @module
 */

import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { URN } from "../support/load.ts";
import { createClient, PARENT_URN, work } from "./client.ts";

const REPORT_MS = 20;

const { bq, jobs, close } = createClient(JSON.parse(process.argv[2]!));
let finished = 0;
jobs.handle(URN, () => work().finally(() => finished++));
jobs.handle(PARENT_URN, () => console.log("parent"));
await bq.connect();

const input = createInterface({ input: process.stdin });
console.log("ready");
await once(input, "line");
const reportTimer = setInterval(() => (console.log(String(finished)), finished = 0), REPORT_MS);
const running = bq.run();
await once(input, "close");
clearInterval(reportTimer);
await close();
await running;

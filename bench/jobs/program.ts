/**
 * A worker of `jobs.bench.ts`. It starts at its first line of input, and stops when the input ends. It prints `ready`,
 * then how many jobs it has ended since its last line, and `parent` when one has started.
 *
 * @module
 */

import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { URN } from "../support/load.ts";
import { clientOf, PARENT, work } from "./client.ts";

const REPORT_MS = 20;

const { bq, jobs, close } = clientOf(JSON.parse(process.argv[2]!));
let ended = 0;
jobs.handle(URN, () => work().finally(() => ended++));
jobs.handle(PARENT, () => console.log("parent"));
await bq.connect();

const input = createInterface({ input: process.stdin });
console.log("ready");
await once(input, "line");
const reports = setInterval(() => (console.log(String(ended)), ended = 0), REPORT_MS);
const running = bq.run();
await once(input, "close");
clearInterval(reports);
await close();
await running;

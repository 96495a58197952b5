/**
 * Only imports the library, which must not start a timer, open a handle or add a signal listener.
 * `exit_test.ts` runs this program.
 *
 * @module
 */

import process from "node:process";
import "@bq/core";
import "@bq/core/process";
import "@bq/core/testing";

console.log(process.listenerCount("SIGTERM") === 0 ? "done" : "listens");

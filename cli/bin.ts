/**
 * The program `bq`. Importing it runs the command line of this process.
 *
 * @module
 */

import process from "node:process";
import { EXIT } from "./exit.ts";
import { run } from "./run.ts";

const interrupt = new AbortController();
for (const name of ["SIGINT", "SIGTERM"] as const) {
  // The first signal lets a writer finish the messages that it holds. The second does not wait.
  process.on(name, () => interrupt.signal.aborted ? process.exit(EXIT.interrupted) : stop());
}

function stop(): void {
  interrupt.abort();
}

const code = await run(process.argv.slice(2), {
  get stdin() {
    return process.stdin;
  },
  stdout: process.stdout,
  stderr: process.stderr,
  env: process.env,
  cwd: process.cwd(),
  signal: interrupt.signal,
});
// The config is the application's code, and may have opened what keeps a process alive.
process.exit(code);

/**
 * The program `bq`, also installed as `babelqueue`. Importing it runs the command line of this process.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { basename } from "node:path";
import process from "node:process";
import { EXIT } from "./terminal/exit.ts";
import { printable } from "./text/printable.ts";
import { run } from "./run.ts";
import { redact } from "./text/secrets.ts";

/** A launcher such as npx passes on the signal that the terminal has already sent to both. */
const ECHO_MS = 500;

const interrupt = new AbortController();
let interruptedMs = Infinity;
for (const name of ["SIGINT", "SIGTERM"] as const) {
  // The first signal lets a writer finish the messages that it holds. The second does not wait.
  process.on(name, () => {
    if (performance.now() - interruptedMs > ECHO_MS) process.exit(EXIT.interrupted);
    interruptedMs = Math.min(interruptedMs, performance.now());
    interrupt.abort();
  });
}
// The platform would print every member of a client's error, and one may be the password.
process.on("uncaughtException", (error) => {
  process.stderr.write(`error: ${printable(redact(messageOf(error)))}\n`);
  process.exit(EXIT.failed);
});

// Node tells the name of the link that started it, and a compiled program knows its own.
// Bun and pnpm tell the file behind the link, which is `babelqueue.js` after an install from a git URL.
const paths = [process.argv[1] ?? "", process.argv0];
const hasLongName = paths.some((path) => /^babelqueue(\.exe|\.js)?$/.test(basename(path)));

const code = await run(process.argv.slice(2), {
  get stdin() {
    return process.stdin;
  },
  stdout: process.stdout,
  stderr: process.stderr,
  env: process.env,
  cwd: process.cwd(),
  signal: interrupt.signal,
  name: hasLongName ? "babelqueue" : "bq",
});
// The config is the application's code, and may have opened what keeps a process alive.
process.exit(code);

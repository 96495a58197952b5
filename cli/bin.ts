/**
 * The `bq` executable, also installed as `babelqueue`. Importing this module runs the command in
 * `process.argv`, and then exits the process.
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

/**
 * On Ctrl-C, the terminal signals both this process and its launcher, such as npx, and the launcher
 * forwards its own signal too. Signals this soon after the first are therefore treated as one.
 */
const SAME_SIGNAL_MS = 500;

const interrupt = new AbortController();
let firstSignalMs = Infinity; // Infinity until a signal arrives, so the first never forces an exit.
for (const name of ["SIGINT", "SIGTERM"] as const) {
  // The first signal lets the command finish the messages in progress. A second exits immediately.
  process.on(name, () => {
    if (performance.now() - firstSignalMs > SAME_SIGNAL_MS) process.exit(EXIT.interrupted);
    firstSignalMs = Math.min(firstSignalMs, performance.now());
    interrupt.abort();
  });
}
// By default, the runtime prints every property of an uncaught error, and an error from a broker's
// driver may include the password.
process.on("uncaughtException", (error) => {
  process.stderr.write(`error: ${printable(redact(messageOf(error)))}\n`);
  process.exit(EXIT.failed);
});

// Detect the name that the user typed. Node reports the symlink in `argv[1]`, and a compiled binary
// reports its name in `argv0`. Bun and pnpm report the symlink's target, which is `babelqueue.js`
// after an install from a git URL.
const launchPaths = [process.argv[1] ?? "", process.argv0];
const isBabelqueue = launchPaths.some((path) => /^babelqueue(\.exe|\.js)?$/.test(basename(path)));

const exitCode = await run(process.argv.slice(2), {
  get stdin() {
    return process.stdin;
  },
  stdout: process.stdout,
  stderr: process.stderr,
  env: process.env,
  cwd: process.cwd(),
  signal: interrupt.signal,
  name: isBabelqueue ? "babelqueue" : "bq",
});
// Exit explicitly: the config is application code, and may have left a connection or timer open.
process.exit(exitCode);

/**
 * Checks the README's quick start by running its code blocks in a shell, as a new user would.
 *
 * The blocks run as written, except that a Redis on a free port replaces the Docker container, and
 * `--yes` replaces the user's answer to the confirmation prompt.
 *
 * @module
 */

import assert from "node:assert/strict";
import { dirname } from "node:path";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { must } from "./npm_form.ts";
import { run } from "../shell.ts";

const TIMEOUT_MS = 120_000;

interface Terminal {
  readonly cwd: string;
  readonly env: Record<string, string>;
}

/** Runs the quick start from `folder`. Throws at the first step that does not work as described. */
export async function checkQuickStart(
  readme: string,
  folder: string,
  extraEnv: Readonly<Record<string, string>>,
): Promise<void> {
  const redis = await startRedis({ persistent: true });
  try {
    const blocks = quickStartBlocks(readme.replaceAll("redis://localhost:6379", redis.url));
    const PATH = `${dirname(Deno.execPath())}:${Deno.env.get("PATH")}`;
    await runSteps(blocks, { cwd: folder, env: { PATH, NO_COLOR: "1", ...extraEnv } });
    console.log("ok  the quick start of the README");
  } finally {
    await redis.stop();
  }
}

function quickStartBlocks(readme: string): string[] {
  const [section] = /^## Quick start[^]*?^## /m.exec(readme)!;
  return [...section.matchAll(/^```\w.*\n([^]*?)^```/gm)].map(([, code]) => code!);
}

/** Follows the quick start: handle a message, make another one fail, then redrive it. */
async function runSteps(blocks: readonly string[], initialTerminal: Terminal): Promise<void> {
  const [install = "", program = "", start = "", failingCode = "", redrive = "", ...extra] = blocks;
  assert.deepEqual(extra, [], "the quick start has blocks that this check does not run");

  const installOutput = await runScript(`${install}pwd`, initialTerminal);
  // The install block changes directory, so continue in the one that the appended `pwd` printed.
  const terminal = { ...initialTerminal, cwd: installOutput.trim().split("\n").at(-1)! };
  const startCommand = start.replace(/^docker run .*\n/, "");
  const runProgramWith = (
    extraLines: string,
    expected: string,
    meanwhile?: () => Promise<void>,
  ): Promise<void> => {
    const code = program.replace("await runWorker(", `${extraLines}await runWorker(`);
    Deno.writeTextFileSync(`${terminal.cwd}/main.ts`, code);
    return runUntil(startCommand, expected, terminal, meanwhile);
  };

  await runProgramWith("", "order 1042");
  // The handler throws on every attempt, so its message moves to the dead-letter queue.
  await runProgramWith(failingCode, "orders.dlq");
  // As the README instructs, fix the handler and stop publishing. The redriven message then runs.
  const fixedHandler = failingCode.replace(/^ *(throw|await bq\.publish).*\n/gm, "");
  await runProgramWith(fixedHandler, "payment 1042, attempt 1", async () => {
    // The program needs a moment to start and report its status, so repeat only `bq workers`.
    const listWorkers = redrive.replace(/^deno task bq dlq .*\n/gm, "");
    const deadline = Date.now() + TIMEOUT_MS;
    while (!/ working /.test(await runScript(listWorkers, terminal))) {
      assert.ok(Date.now() < deadline, "'bq workers' does not list the program");
    }
    assert.match(await runScript(`${redrive.trimEnd()} --yes`, terminal), /the ledger is down/);
  });
}

/** Runs a script and returns its standard output. Throws if a command fails. */
async function runScript(script: string, terminal: Terminal): Promise<string> {
  const result = await run("bash", ["-ec", script], { ...terminal, timeoutMs: TIMEOUT_MS });
  must("follow the quick start", result);
  return result.stdout;
}

/**
 * Runs a command until it prints `expected`, then sends Ctrl-C and requires a clean exit.
 *
 * @param meanwhile What the user does in a second terminal while the command runs.
 */
async function runUntil(
  command: string,
  expected: string,
  terminal: Terminal,
  meanwhile?: () => Promise<void>,
): Promise<void> {
  const child = new Deno.Command("bash", {
    ...terminal,
    args: ["-c", `exec 2>&1 ${command}`],
    stdin: "null",
    stdout: "piped",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).spawn();
  await meanwhile?.().catch((error) => {
    child.kill();
    throw error;
  });
  let output = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    const wasInterrupted = output.includes(expected);
    output += text;
    if (!wasInterrupted && output.includes(expected)) child.kill("SIGINT");
  }
  const { success } = await child.status;
  assert.ok(success && output.includes(expected), `expected '${expected}', and got:\n${output}`);
}

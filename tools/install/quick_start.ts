/**
 * Follows the quick start of the README in a shell. Its blocks run as they stand, except that a Redis
 * on a free port takes the place of the container, and `--yes` that of the answer at a terminal.
 *
 * @module
 */

import assert from "node:assert/strict";
import { dirname } from "node:path";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { must } from "./npm_form.ts";
import { run } from "../shell.ts";

const TIMEOUT_MS = 120_000;

/** The folder and the variables of a shell. */
interface Terminal {
  readonly cwd: string;
  readonly env: Record<string, string>;
}

/** Begins in `folder`, and throws at the first step that does not do what the README says. */
export async function checkQuickStart(
  readme: string,
  folder: string,
  variables: Readonly<Record<string, string>>,
): Promise<void> {
  const redis = await startRedis({ persistent: true });
  try {
    const blocks = blocksOf(readme.replaceAll("redis://localhost:6379", redis.url));
    const PATH = `${dirname(Deno.execPath())}:${Deno.env.get("PATH")}`;
    await follow(blocks, { cwd: folder, env: { PATH, NO_COLOR: "1", ...variables } });
    console.log("ok  the quick start of the README");
  } finally {
    await redis.stop();
  }
}

function blocksOf(readme: string): string[] {
  const [section] = /^## Quick start[^]*?^## /m.exec(readme)!;
  return [...section.matchAll(/^```\w.*\n([^]*?)^```/gm)].map(([, code]) => code!);
}

async function follow(blocks: readonly string[], first: Terminal): Promise<void> {
  const [install = "", program = "", start = "", failing = "", redrive = "", ...rest] = blocks;
  assert.deepEqual(rest, [], "the quick start has blocks that this check does not run");

  const installed = await paste(`${install}pwd`, first);
  const terminal = { ...first, cwd: installed.trim().split("\n").at(-1)! };
  const command = start.replace(/^docker run .*\n/, "");
  const startWith = (lines: string, awaited: string): Promise<void> => {
    const code = program.replace("await bq.run(", `${lines}await bq.run(`);
    Deno.writeTextFileSync(`${terminal.cwd}/main.ts`, code);
    return runUntil(command, awaited, terminal);
  };

  await startWith("", "order 1042");
  await startWith(failing, "orders.dlq");
  assert.match(await paste(`${redrive.trimEnd()} --yes`, terminal), /the ledger is down/);
  const mended = failing.replace(/^ *(throw|await bq\.publish).*\n/gm, "");
  await startWith(mended, "payment 1042, attempt 1");
}

/** Runs lines to their end, and returns what they printed. */
async function paste(lines: string, terminal: Terminal): Promise<string> {
  const finished = await run("bash", ["-ec", lines], { ...terminal, timeoutMs: TIMEOUT_MS });
  must("follow the quick start", finished);
  return finished.stdout;
}

/** Runs a command until it has printed `awaited`. It must then end well on Ctrl-C. */
async function runUntil(command: string, awaited: string, terminal: Terminal): Promise<void> {
  const child = new Deno.Command("bash", {
    ...terminal,
    args: ["-c", `exec 2>&1 ${command}`],
    stdin: "null",
    stdout: "piped",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).spawn();
  let printed = "";
  for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
    const wasSeen = printed.includes(awaited);
    printed += text;
    if (!wasSeen && printed.includes(awaited)) child.kill("SIGINT");
  }
  const { success } = await child.status;
  assert.ok(success && printed.includes(awaited), `expected '${awaited}', and got:\n${printed}`);
}

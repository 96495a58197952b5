/**
 * Runs `bq` for tests: in this process, as a child process with pipes, or on a pseudo-terminal.
 *
 * @module
 */

import { type Config, run } from "@bq/cli";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type ChildProcessWithoutNullStreams, spawn, spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { environment, eventually, type Platform, platformPath, skip } from "../fixtures/harness.ts";

/** A finished command's exit code and output. */
export interface Ran {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** The environment in which a command runs. */
export interface Surroundings {
  readonly cwd?: string;
  readonly env?: Readonly<Record<string, string>>;
  readonly stdin?: string | Uint8Array;
  /** Makes all three streams a terminal of this width. */
  readonly columns?: number;
  readonly signal?: AbortSignal;
  /** Receives the output of `runBq` while the command runs. */
  readonly onStdout?: (text: string) => void;
  /** The name under which the program was started, if not `bq`. */
  readonly name?: "babelqueue";
}

const ROOT = resolve(import.meta.dirname!, "../..");

/** Creates a folder with these files. */
export function folderWith(files: Readonly<Record<string, string | Uint8Array>> = {}): string {
  mkdirSync(join(ROOT, ".out/cli"), { recursive: true });
  const folder = mkdtempSync(join(ROOT, ".out/cli/run-"));
  for (const [name, content] of Object.entries(files)) writeFileSync(join(folder, name), content);
  return folder;
}

/** The configs passed to `folderWithConfig`. The generated config files import this array. */
export const CONFIGS: Config[] = [];

/** Creates a folder whose `bq.config.js` exports this same object. Works only with `runBq`. */
export function folderWithConfig(config: Config): string {
  const index = CONFIGS.push(config) - 1;
  const importLine = `import { CONFIGS } from "${import.meta.url}";\n`;
  return folderWith({ "bq.config.js": `${importLine}export default CONFIGS[${index}];` });
}

/** Runs a command in this process. */
export async function runBq(args: readonly string[], given: Surroundings = {}): Promise<Ran> {
  const { cwd = ROOT, env = {}, stdin = "", columns, signal = new AbortController().signal } =
    given;
  const isTTY = columns !== undefined;
  const printed = { stdout: "", stderr: "" };
  const stream = (name: keyof typeof printed) => ({
    ...(isTTY ? { isTTY, columns } : {}),
    on: () => {},
    write(text: string, done?: () => void): boolean {
      printed[name] += text;
      if (name === "stdout") given.onStdout?.(text);
      done?.();
      return true;
    },
  });
  const code = await run(args, {
    stdin: {
      isTTY,
      // Small chunks split lines and multi-byte characters, as a real pipe may.
      async *[Symbol.asyncIterator]() {
        const bytes = Buffer.from(stdin as Uint8Array);
        for (let at = 0; at < bytes.length; at += 7) yield bytes.subarray(at, at + 7);
      },
    },
    stdout: stream("stdout"),
    stderr: stream("stderr"),
    env: { NO_COLOR: "1", TMPDIR: join(ROOT, ".out"), ...env },
    cwd,
    signal,
    ...(given.name && { name: given.name }),
  });
  return { code, ...printed };
}

/**
 * Asserts the exit code, and shows the output if it differs. The codes are 0 (done), 1 (failed),
 * 2 (usage error), 3 (partly done), 4 (broker or companion unreachable) and 130 (interrupted).
 */
export function assertExitCode(ran: Ran, code = 0): Ran {
  assert.equal(ran.code, code, `exit code ${ran.code}\n${ran.stdout}\n${ran.stderr}`);
  return ran;
}

/** Parses the lines that a command printed with `--json`. */
// deno-lint-ignore no-explicit-any
export function valuesIn({ stdout }: Pick<Ran, "stdout">): any[] {
  return stdout.split("\n").filter(Boolean).map((line) => JSON.parse(line));
}

/** Returns the command line that starts `bq` from the source. */
export function programOn(platform: Platform): string[] {
  const options = {
    deno: [
      "run",
      "--allow-read",
      "--allow-write",
      "--allow-env",
      "--allow-sys",
      "--allow-net=127.0.0.1",
    ],
    bun: [],
    node: [],
  }[platform];
  return [platformPath(platform)!, ...options, join(ROOT, "cli/bin.ts")];
}

/** A command that runs as a child process. */
export class Running {
  readonly child: ChildProcessWithoutNullStreams;
  readonly ended: Promise<Ran>;
  readonly #printed = { stdout: "", stderr: "" };

  constructor(line: readonly string[], { cwd = ROOT, env = {} }: Surroundings = {}) {
    const names = ["PATH", "HOME", "DENO_DIR", "XDG_CACHE_HOME"].filter(environment);
    const inherited = Object.fromEntries(names.map((name) => [name, environment(name)]));
    this.child = spawn(line[0]!, line.slice(1), { cwd, env: { ...inherited, ...env } });
    for (const name of ["stdout", "stderr"] as const) {
      this.child[name].setEncoding("utf8").on("data", (text) => this.#printed[name] += text);
    }
    this.ended = new Promise((done) =>
      this.child.on("close", (code) => {
        this.child.stdin.destroy();
        done({ code: code ?? -1, ...this.#printed });
      })
    );
  }

  /** Sends SIGINT. After `child.kill`, Deno reports the signal instead of the exit code. */
  interrupt(): void {
    spawnSync("sh", ["-c", `kill -INT ${this.child.pid}`]);
  }

  /** Waits until the output matches `pattern`, and returns stdout so far. */
  async prints(pattern: RegExp): Promise<string> {
    await eventually(
      () => assert.match(this.#printed.stdout + this.#printed.stderr, pattern) ?? true,
      {
        timeoutMs: 60_000,
      },
    );
    return this.#printed.stdout;
  }
}

/** Returns true if util-linux's `script` can create a pseudo-terminal, or else reports a skip. */
export function hasTerminals(): boolean {
  const found = /util-linux/.test(String(spawnSync("script", ["--version"]).stdout));
  if (!found) skip("a pseudo-terminal", "the tests make it with the `script` of util-linux");
  return found;
}

/** Starts a command on a pseudo-terminal of 80 columns. Both of its outputs arrive as `stdout`. */
export function onTerminal(line: readonly string[], given: Surroundings = {}): Running {
  const words = line.map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(" ");
  const script = ["script", "-qefc", `stty cols 80 rows 24; exec ${words}`, "/dev/null"];
  return new Running(script, { ...given, env: { TERM: "xterm", SHELL: "/bin/sh", ...given.env } });
}

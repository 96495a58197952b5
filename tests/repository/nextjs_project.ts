/**
 * Copies `examples/nextjs` to a folder outside the checkout, and runs programs there for
 * `nextjs_test.ts`. Requires Node.
 *
 * @module
 */

import { type ChildProcess, spawn } from "node:child_process";
import { cpSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { root } from "../../tools/shell.ts";
import { TIED } from "../fixtures/brokers/shell.ts";

/** The example's settings, without the request for security advisories that a build may send. */
const OFFLINE_CONFIG = `import config from "./example.config.ts";
export default { ...config, experimental: { agentUpgrade: false } };
`;

/** A program that has been started. */
export interface Program {
  readonly child: ChildProcess;
  readonly exitCode: Promise<number | null>;
  /** Returns the program's stdout and stderr so far. */
  output(): string;
}

/** A temporary copy of the example. `remove` kills its programs and deletes it. */
export class NextProject {
  readonly #scratch = mkdtempSync(`${tmpdir()}/bq-nextjs-`);
  readonly #folder = `${this.#scratch}/app`;
  readonly #programs: Program[] = [];

  constructor() {
    cpSync(`${root}examples/nextjs`, this.#folder, { recursive: true });
    renameSync(`${this.#folder}/next.config.ts`, `${this.#folder}/example.config.ts`);
    this.write("next.config.ts", OFFLINE_CONFIG);
  }

  write(file: string, text: string): void {
    writeFileSync(`${this.#folder}/${file}`, text);
  }

  /** Commits the library's working tree to a temporary repository, and returns its URL. */
  async gitUrl(): Promise<string> {
    const repository = `${this.#scratch}/repository.git`;
    const git = ["git", "-C", root, "--git-dir", repository, "--work-tree", root];
    const author = ["-c", "user.name=test", "-c", "user.email=test@localhost"];
    await this.run("git", "init", "--bare", repository);
    await this.run(...git, "add", "--all");
    await this.run(...git, ...author, "commit", "--no-gpg-sign", "--no-verify", "--message=Tree");
    return `git+${pathToFileURL(repository)}`;
  }

  start(...command: string[]): Program {
    // `npm test` passes on the checkout's npm settings, and a variable wins over `.env.local`.
    const inherited = Object.entries(process.env)
      .filter(([name]) => !/^(npm_|BQ_URL$|QUEUE_KEY$)/.test(name));
    const child = spawn("sh", ["-c", TIED, "sh", ...command], {
      cwd: this.#folder,
      env: {
        ...Object.fromEntries(inherited),
        PATH: `${dirname(process.execPath)}:${process.env["PATH"]}`,
        NEXT_TELEMETRY_DISABLED: "1",
        DO_NOT_TRACK: "1",
      },
    });
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.setEncoding("utf8").on("data", (text: string) => output += text);
    }
    const exitCode = new Promise<number | null>((resolve) => child.on("close", resolve));
    const program = { child, exitCode, output: (): string => output };
    this.#programs.push(program);
    return program;
  }

  /** Runs a program to completion, and throws unless it exits with 0. */
  async run(...command: string[]): Promise<void> {
    const program = this.start(...command);
    if (await program.exitCode !== 0) {
      throw new Error(`Cannot run '${command.join(" ")}':\n${program.output()}`);
    }
  }

  async remove(): Promise<void> {
    for (const { child } of this.#programs) child.kill("SIGKILL");
    await Promise.all(this.#programs.map(({ exitCode }) => exitCode));
    rmSync(this.#scratch, { recursive: true });
  }
}

/**
 * A user's project in a folder outside the checkout, for the hosts that need an install of their
 * own. It requires Node, because tests on Deno may write only to `.out/`. The tests that use it
 * therefore have the tag `@browser`.
 *
 * @module
 */

import { type ChildProcess, spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { stripTypeScriptTypes } from "node:module";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { root } from "../../../tools/shell.ts";
import { TIED } from "../../fixtures/brokers/shell.ts";

/** A program that has been started. */
export interface Program {
  readonly child: ChildProcess;
  readonly exitCode: Promise<number | null>;
  /** Returns the program's stdout and stderr so far. */
  output(): string;
}

/** A project folder that starts empty. `remove` kills its programs and deletes it. */
export class UserProject {
  readonly #scratch = mkdtempSync(`${tmpdir()}/bq-project-`);
  readonly folder: string = `${this.#scratch}/app`;
  readonly #programs: Program[] = [];

  /** The variables that programs get in addition to the inherited ones. */
  readonly env: Record<string, string> = {};
  readonly #node: string;

  /** `node` is the executable that the project's programs find as `node`. */
  constructor(node: string = process.execPath) {
    this.#node = node;
    mkdirSync(this.folder);
  }

  read(file: string): string {
    return readFileSync(`${this.folder}/${file}`, "utf8");
  }

  write(file: string, text: string): void {
    mkdirSync(dirname(`${this.folder}/${file}`), { recursive: true });
    writeFileSync(`${this.folder}/${file}`, text);
  }

  /** Installs the library from a git URL with npm, together with other packages. */
  async install(...packages: string[]): Promise<void> {
    const flags = ["--no-audit", "--no-fund", "--allow-git=root"];
    await this.run("npm", "install", ...flags, await this.gitUrl(), ...packages);
  }

  /** Copies files from `tests/platforms/hosts/`. They become JavaScript, which every host loads. */
  copyAsJavaScript(...files: string[]): void {
    for (const file of files) {
      const code = stripTypeScriptTypes(readFileSync(new URL(file, import.meta.url), "utf8"));
      this.write(file.replace(/\.ts$/, ".js"), code.replaceAll('.ts"', '.js"'));
    }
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
      .filter(([name]) => !/^(npm_|BQ_URL$|QUEUE_KEY$|FORCE_COLOR$)/.test(name));
    const child = spawn("sh", ["-c", TIED, "sh", ...command], {
      cwd: this.folder,
      env: {
        ...Object.fromEntries(inherited),
        PATH: `${dirname(this.#node)}:${process.env["PATH"]}`,
        NEXT_TELEMETRY_DISABLED: "1",
        DO_NOT_TRACK: "1",
        SCARF_ANALYTICS: "false",
        NO_UPDATE_NOTIFIER: "1",
        NO_COLOR: "1",
        ...this.env,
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

  /** Runs a program to completion, and returns its output. Throws unless it exits with 0. */
  async run(...command: string[]): Promise<string> {
    const program = this.start(...command);
    if (await program.exitCode !== 0) {
      throw new Error(`Cannot run '${command.join(" ")}':\n${program.output()}`);
    }
    return program.output();
  }

  async remove(): Promise<void> {
    for (const { child } of this.#programs) child.kill("SIGKILL");
    await Promise.all(this.#programs.map(({ exitCode }) => exitCode));
    rmSync(this.#scratch, { recursive: true });
  }
}

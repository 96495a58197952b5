/**
 * An empty project outside the checkout, in which a way to install is tried.
 *
 * @module
 */

import { basename, dirname } from "node:path";
import { type Platform, platformPath } from "../../tests/fixtures/harness.ts";
import { must } from "./npm_form.ts";
import { type Finished, root, run } from "../shell.ts";
import { clientsProgram, entriesProgram, messageProgram } from "./programs.ts";

const TIMEOUT_MS = 300_000;

/** What all projects share. */
export interface Setup {
  /** The folder in which they are made. */
  readonly scratch: string;
  readonly redisUrl: string;
  /** Collects what went wrong. */
  readonly problems: string[];
}

/** A project with the programs `message.ts`, `main.ts` (the same with every entry point) and `clients.js`. */
export class Project {
  readonly setup: Setup;
  readonly folder: string;
  readonly name: string;
  readonly #environment: Readonly<Record<string, string>>;

  /**
   * @param prefix What stands before the name of a broker in an import.
   * @param environment Variables for every program that runs in it.
   */
  constructor(
    setup: Setup,
    name: string,
    prefix: string,
    environment: Readonly<Record<string, string>> = {},
  ) {
    const PATH = `${dirname(programOf("node22"))}:${Deno.env.get("PATH")}`;
    this.#environment = { PATH, AWS_EC2_METADATA_DISABLED: "true", ...environment };
    this.setup = setup;
    this.folder = `${setup.scratch}/${name}`;
    this.name = name;
    Deno.mkdirSync(this.folder);
    this.write("package.json", `{ "type": "module", "private": true }\n`);
    this.write("message.ts", messageProgram(prefix, setup.redisUrl));
    this.write("main.ts", entriesProgram(prefix) + messageProgram(prefix, setup.redisUrl));
    this.write("clients.js", clientsProgram(prefix));
  }

  write(file: string, text: string): void {
    Deno.writeTextFileSync(`${this.folder}/${file}`, text);
  }

  /** Gives it a `deno.json` in the place of its `package.json`. */
  makeForDeno(config: object): void {
    Deno.removeSync(`${this.folder}/package.json`);
    this.write("deno.json", JSON.stringify(config));
  }

  /** The space that one of its folders takes on the disk. */
  async megabytesOf(folder: string): Promise<number> {
    return Number.parseInt((await this.run("du", ["-sm", folder])).stdout);
  }

  /** Records a problem. */
  say(problem: string): void {
    this.setup.problems.push(`${this.name}: ${problem}`);
  }

  /** Runs a program in the project. `node` is Node 22 there, for npm too. */
  run(program: string, args: readonly string[]): Promise<Finished> {
    return run(program, args, { cwd: this.folder, env: this.#environment, timeoutMs: TIMEOUT_MS });
  }

  /** Starts a program that runs until the caller ends it. */
  start(program: string, args: readonly string[]): Deno.ChildProcess {
    return new Deno.Command(program, {
      args: [...args],
      cwd: this.folder,
      env: this.#environment,
      stdin: "null",
      stdout: "piped",
      signal: AbortSignal.timeout(TIMEOUT_MS),
    }).spawn();
  }

  /** Installs packages, or ends the check. */
  async add(installer: "npm" | "bun", specifiers: readonly string[]): Promise<void> {
    const install = (cached: boolean): Promise<Finished> =>
      installer === "npm"
        ? this.run("npm", [
          "install",
          cached ? "--prefer-offline" : "--prefer-online",
          "--no-audit",
          "--allow-git=root",
          ...specifiers,
        ])
        : this.run(programOf("bun"), ["add", ...cached ? [] : ["--no-cache"], ...specifiers]);
    // A new release can need a version of another package that the cached list of versions does not have yet.
    let installed = await install(true);
    if (installed.code !== 0) installed = await install(false);
    must(`install into '${this.name}'`, installed);
  }

  /** Runs a platform, which must end well and print every text. Returns what it printed. */
  expect(
    platform: Platform,
    args: readonly string[],
    texts: readonly string[] = [],
  ): Promise<string> {
    return this.expectOf(programOf(platform), args, texts, platform);
  }

  /** The same for any program. */
  async expectOf(
    program: string,
    args: readonly string[],
    texts: readonly string[],
    name: string = basename(program),
  ): Promise<string> {
    const { code, output, seconds } = await this.run(program, args);
    const what = `${name} ${args.join(" ").replace(root, "")}`;
    const missing = texts.filter((text) => !output.includes(text));
    if (code !== 0 || missing.length > 0) {
      this.say(`${what}: exit code ${code}, missing ${JSON.stringify(missing)}\n${output}`);
    } else console.log(`ok  ${this.name}: ${what} (${seconds.toFixed(1)} s)`);
    return output;
  }

  /** Checks the types of `main.ts` and of all that it imports: with the given types, or else with the DOM. */
  async checkTypes(compiler: string, types: readonly string[]): Promise<void> {
    const compilerOptions = {
      strict: true,
      skipLibCheck: false,
      noEmit: true,
      module: "nodenext",
      target: "es2022",
      lib: types.length > 0 ? ["ES2022"] : ["ES2022", "DOM"],
      types,
      typeRoots: [`${root}node_modules/@types`],
    };
    const config = `${["tsconfig", ...types].join(".")}.json`;
    this.write(config, JSON.stringify({ compilerOptions, files: ["main.ts"] }));
    await this.expect("node22", [`${root}node_modules/${compiler}/bin/tsc`, "-p", config]);
  }
}

function programOf(platform: Platform): string {
  const program = platformPath(platform);
  if (program === null) {
    throw new Error(`Cannot run ${platform}: it is not installed; run 'npm ci'`);
  }
  return program;
}

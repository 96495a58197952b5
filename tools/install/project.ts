/**
 * A temporary project outside the checkout, in which an install check installs the packages as a
 * user would and then runs programs against them.
 *
 * @module
 */

import { basename, delimiter, dirname } from "node:path";
import { type Platform, platformPath } from "../../tests/fixtures/harness.ts";
import { must } from "./npm_form.ts";
import { type Finished, root, run } from "../shell.ts";
import { clientsProgram, entriesProgram, messageProgram } from "./programs.ts";

const TIMEOUT_MS = 300_000;

/** The state that all projects of one run share. */
export interface Setup {
  /** The temporary folder in which the projects are created. */
  readonly scratchFolder: string;
  readonly redisUrl: string;
  /** Collects the failures of all projects, to be reported at the end. */
  readonly problems: string[];
}

/**
 * A project folder that starts with three test programs from `programs.ts`:
 *
 * - `message.ts` publishes and handles a message.
 * - `main.ts` does the same, and also imports every entry point.
 * - `clients.js` tries each broker's client library.
 */
export class Project {
  readonly setup: Setup;
  readonly folder: string;
  readonly name: string;
  readonly #environment: Readonly<Record<string, string>>;

  /**
   * @param prefix What precedes a broker's name in an import: `@bq/` or `@bq/core/`.
   * @param environment Environment variables for every program that runs in the project.
   */
  constructor(
    setup: Setup,
    name: string,
    prefix: string,
    environment: Readonly<Record<string, string>> = {},
  ) {
    const PATH = [dirname(requirePlatformPath("node")), Deno.env.get("PATH")].join(delimiter);
    this.#environment = { PATH, AWS_EC2_METADATA_DISABLED: "true", ...environment };
    this.setup = setup;
    this.folder = `${setup.scratchFolder}/${name}`;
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

  /** Replaces the project's `package.json` with a `deno.json` that contains `config`. */
  convertToDeno(config: object): void {
    Deno.removeSync(`${this.folder}/package.json`);
    this.write("deno.json", JSON.stringify(config));
  }

  /** Returns the disk usage of a folder in the project. */
  async measureMegabytes(folder: string): Promise<number> {
    return Number.parseInt((await this.run("du", ["-sm", folder])).stdout);
  }

  /** Records a problem under the project's name. The check continues. */
  addProblem(problem: string): void {
    this.setup.problems.push(`${this.name}: ${problem}`);
  }

  /** Runs a program in the project. By default, `node` resolves to the Node of the tests, also for npm. */
  run(program: string, args: readonly string[]): Promise<Finished> {
    return run(program, args, { cwd: this.folder, env: this.#environment, timeoutMs: TIMEOUT_MS });
  }

  /** Starts a long-running program. The caller must stop it, or it is killed after five minutes. */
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

  /** Installs packages, and throws if that fails. */
  async add(installer: "npm" | "bun", specifiers: readonly string[]): Promise<void> {
    const install = (useCache: boolean): Promise<Finished> =>
      installer === "npm"
        ? this.run("npm", [
          "install",
          useCache ? "--prefer-offline" : "--prefer-online",
          "--no-audit",
          "--allow-git=root",
          ...specifiers,
        ])
        : this.run(requirePlatformPath("bun"), [
          "add",
          ...useCache ? [] : ["--no-cache"],
          ...specifiers,
        ]);
    // A new release may depend on a version that is missing from the installer's cached metadata,
    // so retry without the cache.
    let result = await install(true);
    if (result.code !== 0) result = await install(false);
    must(`install into '${this.name}'`, result);
  }

  /** Like {@linkcode Project.expectOutput}, with the executable of Deno, Bun or Node as the program. */
  expectOnPlatform(
    platform: Platform,
    args: readonly string[],
    expectedTexts: readonly string[] = [],
  ): Promise<string> {
    return this.expectOutput(requirePlatformPath(platform), args, expectedTexts, platform);
  }

  /**
   * Runs a program and returns its output. Records a problem unless the program exits with code 0
   * and prints every string in `expectedTexts`.
   */
  async expectOutput(
    program: string,
    args: readonly string[],
    expectedTexts: readonly string[],
    displayName: string = basename(program),
  ): Promise<string> {
    const { code, output, seconds } = await this.run(program, args);
    const commandLine = `${displayName} ${args.join(" ").replace(root, "")}`;
    const missing = expectedTexts.filter((text) => !output.includes(text));
    if (code !== 0 || missing.length > 0) {
      this.addProblem(
        `${commandLine}: exit code ${code}, missing ${JSON.stringify(missing)}\n${output}`,
      );
    } else console.log(`ok  ${this.name}: ${commandLine} (${seconds.toFixed(1)} s)`);
    return output;
  }

  /**
   * Type-checks `main.ts` and everything that it imports.
   *
   * @param compiler The name of a TypeScript package in the repository's `node_modules`.
   * @param types The `@types` packages to load. If empty, the DOM library is loaded instead.
   */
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
    const configFile = `${["tsconfig", ...types].join(".")}.json`;
    this.write(configFile, JSON.stringify({ compilerOptions, files: ["main.ts"] }));
    await this.expectOnPlatform("node", [
      `${root}node_modules/${compiler}/bin/tsc`,
      "-p",
      configFile,
    ]);
  }
}

function requirePlatformPath(platform: Platform): string {
  const program = platformPath(platform);
  if (program === null) {
    throw new Error(`Cannot run ${platform}: it is not installed; run 'npm ci'`);
  }
  return program;
}

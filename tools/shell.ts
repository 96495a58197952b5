/**
 * Helpers shared by the scripts in `tools/`: running child processes, reporting a script's result,
 * and listing the packages of the workspace.
 *
 * @module
 */

import { sep } from "node:path";
import { fileURLToPath } from "node:url";

/** The result of a child process that has exited. */
export interface Finished {
  readonly code: number;
  /** All of standard output, followed by all of standard error. */
  readonly output: string;
  readonly stdout: string;
  readonly seconds: number;
}

export interface RunOptions {
  /** Defaults to the repository root. */
  readonly cwd?: string;
  /** Variables to set in addition to the inherited environment. */
  readonly env?: Record<string, string>;
  /** How long the program may run before it is killed. Defaults to 10 minutes. */
  readonly timeoutMs?: number;
}

/** The repository's absolute path, with forward slashes on every system and a trailing slash. */
export const root: string = fileURLToPath(new URL("..", import.meta.url)).replaceAll(sep, "/");

// The tools parse the output of child processes, so it must be free of color codes. `FORCE_COLOR`
// overrides `NO_COLOR`, and has no value that Deno, Bun and Node all read as "off", so remove it.
const FORCE_COLOR_PERMISSION = { name: "env", variable: "FORCE_COLOR" } as const;
if (globalThis.Deno?.permissions.querySync(FORCE_COLOR_PERMISSION).state === "granted") {
  Deno.env.delete(FORCE_COLOR_PERMISSION.variable);
}

/** How long a program that has timed out may keep printing between SIGTERM and SIGKILL. */
const KILL_GRACE_MS = 2_000;

/**
 * Runs a program, without a shell, and waits for it to exit. If the program does not exist, the
 * exit code is 127. After a timeout, the output so far is returned, even if the program's own
 * children still hold its pipes open.
 */
export async function run(
  program: string,
  args: readonly string[],
  options: RunOptions = {},
): Promise<Finished> {
  const { cwd = root, env = {}, timeoutMs = 600_000 } = options;
  const startedAtMs = performance.now();
  const elapsedSeconds = (): number => (performance.now() - startedAtMs) / 1000;
  const timeout = new AbortController();
  const forceStop = new AbortController();
  const timers = [
    setTimeout(() => timeout.abort(), timeoutMs),
    setTimeout(() => forceStop.abort(), timeoutMs + KILL_GRACE_MS),
  ];
  try {
    const child = new Deno.Command(program, {
      args: [...args],
      cwd,
      env: { NO_COLOR: "1", ...env },
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
      signal: timeout.signal,
    }).spawn();
    let hasExited = false;
    const status = child.status.finally(() => hasExited = true);
    forceStop.signal.addEventListener("abort", () => hasExited || child.kill("SIGKILL"));
    const [stdout, stderr] = await Promise.all(
      [child.stdout, child.stderr].map((stream) => readText(stream, forceStop.signal)),
    );
    const { code } = await status;
    const output = `${stdout}${stderr}` +
      (timeout.signal.aborted ? `\nkilled after ${timeoutMs} ms\n` : "");
    return { code, output, stdout: stdout ?? "", seconds: elapsedSeconds() };
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
    return { code: 127, output: `${program}: not found\n`, stdout: "", seconds: elapsedSeconds() };
  } finally {
    timers.forEach(clearTimeout);
  }
}

/** Reads a stream as text. If `stopSignal` aborts first, returns the text read so far. */
async function readText(
  stream: ReadableStream<Uint8Array>,
  stopSignal: AbortSignal,
): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  const sink = new WritableStream<Uint8Array>({
    write: (chunk) => void (text += decoder.decode(chunk, { stream: true })),
  });
  await stream.pipeTo(sink, { signal: stopSignal }).catch((error) => {
    if (!stopSignal.aborted) throw error;
  });
  return text;
}

/** Like {@linkcode run}, for the Deno executable that is running this script. */
export function deno(args: readonly string[], options: RunOptions = {}): Promise<Finished> {
  return run(Deno.execPath(), args, options);
}

/** Prints the problems and exits with code 1. If there are none, prints `successMessage`. */
export function report(problems: readonly string[], successMessage: string): void {
  for (const problem of problems) console.error(problem);
  if (problems.length > 0) Deno.exit(1);
  console.log(successMessage);
}

/** The fields of `deno.json` that the tools read. */
export interface Config {
  readonly name: string;
  readonly version: string;
  readonly exports: Readonly<Record<string, string>> | string;
  readonly workspace?: readonly string[];
  readonly test?: { readonly include?: readonly string[] };
  readonly publish?: { readonly include?: readonly string[] };
}

/** A package of the repository: the root, or a member of the workspace. */
export interface Package {
  readonly config: Config;
  /** The folder, relative to the repository root, with a trailing slash. Empty for the root. */
  readonly folder: string;
  /** Each entry point: its key in `exports`, and its file relative to the repository root. */
  readonly entries: readonly (readonly [name: string, path: string])[];
}

/** Returns every package of the repository, starting with the root package, `@bq/core`. */
export function packages(): Package[] {
  const rootPackage = readPackage("");
  const memberFolders = (rootPackage.config.workspace ?? []).map((path) =>
    path.replace(/^\.\/|\/$/g, "")
  );
  return [rootPackage, ...memberFolders.map((path) => readPackage(`${path}/`))];
}

/** The NestJS module needs Nest as a peer dependency, which JSR does not have. */
export const NPM_ONLY_PACKAGE = "@bq/nestjs";

/** Returns the packages that go to JSR, with the root package first. */
export function jsrPackages(): Package[] {
  return packages().filter(({ config }) => config.name !== NPM_ONLY_PACKAGE);
}

function readPackage(folder: string): Package {
  const config: Config = JSON.parse(Deno.readTextFileSync(`${root}${folder}deno.json`));
  const exportsMap = typeof config.exports === "string" ? { ".": config.exports } : config.exports;
  const entries = Object.entries(exportsMap).map(([name, target]) =>
    [name, folder + target.replace(/^\.\//, "")] as const
  );
  return { config, folder, entries };
}

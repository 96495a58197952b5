/**
 * Checks an install from a git URL, with npm and with Bun: its size on disk, the errors for broker
 * clients that are not installed, handling a message, the CLI and the NestJS module.
 *
 * @module
 */

import { existsSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { clientRanges } from "./client_ranges.ts";
import { must } from "./npm_form.ts";
import { root, run } from "../shell.ts";
import { checkCliWithGitInstall } from "./command.ts";
import { checkCliFromGitUrl, checkLibraryWithoutCli } from "./git_command.ts";
import { checkLoadedFiles } from "./loaded_files.ts";
import { checkNestjsFromGitUrl } from "./nestjs.ts";
import { CLIENTS, HANDLED_OUTPUT } from "./programs.ts";
import { Project, type Setup } from "./project.ts";

/** Bun installs the whole repository. Its tests do not count, so that adding one cannot fail this. */
const MAX_MEGABYTES = 20;

/** Runs the checks against the local git repository at the path `repository`. */
export async function checkGitUrl(
  setup: Setup,
  repository: string,
  pendingTarballs: Promise<string[]>,
): Promise<void> {
  const url = `git+${pathToFileURL(repository)}`;
  for (const [installer, platform] of [["npm", "node"], ["bun", "bun"]] as const) {
    const project = new Project(setup, `git-${installer}`, "@bq/core/");
    await project.add(installer, [url]);
    const megabytes = await project.measureMegabytes("node_modules") -
      (installer === "bun" ? await project.measureMegabytes("node_modules/@bq/core/tests") : 0);
    // The negation also catches `NaN`, which means that the size could not be measured.
    if (!(megabytes < MAX_MEGABYTES)) {
      project.addProblem(`${megabytes} MB, limit ${MAX_MEGABYTES} MB`);
    }
    // Users install only their own broker's client, so the types must hold without any client.
    if (installer === "npm") await project.checkTypes("typescript", []);
    else await checkBunTypes(project);

    // No client is installed yet, so each transport that needs one must fail with an install hint.
    const installHints = CLIENTS.map(clientSpecifier).filter(Boolean).map((specifier) =>
      `'npm install ${specifier}'`
    );
    await project.expectOnPlatform(platform, ["clients.js"], installHints);
    await project.add(installer, [clientSpecifier("ioredis")!]);
    await project.expectOnPlatform(platform, ["main.ts"], HANDLED_OUTPUT);
    if (installer === "npm") await checkLoadedFiles(project, "@bq/core/");
    await checkLibraryWithoutCli(project, platform);
    await checkCliFromGitUrl(project);
    await checkCliWithGitInstall(project, installer, await pendingTarballs);
    if (existsSync(`${project.folder}/node_modules/@nestjs`)) {
      project.addProblem("NestJS was installed, although the project did not ask for it");
    }
    if (installer === "npm") await checkNestjsFromGitUrl(project);
    if (installer === "bun") {
      await checkBunCompile(project, installHints);
      await checkBunTypesWithClients(project);
    }
  }
}

/**
 * Bun installs the TypeScript sources, so a user's type check reads them too. Checks that they pass
 * with the compiler options that `bun init` generates, after installing `packages`.
 *
 * The types of a client that is not installed are `any`. If this check fails without clients, put
 * `@ts-ignore` on the client's import, or annotate the value that is read from the client.
 */
async function checkBunTypes(project: Project, packages: readonly string[] = []): Promise<void> {
  const compilerOptions = {
    lib: ["ESNext"],
    target: "ESNext",
    module: "Preserve",
    types: ["bun"],
    moduleResolution: "bundler",
    allowImportingTsExtensions: true,
    verbatimModuleSyntax: true,
    noEmit: true,
    strict: true,
    skipLibCheck: true,
    noFallthroughCasesInSwitch: true,
    noUncheckedIndexedAccess: true,
    noImplicitOverride: true,
  };
  project.write("tsconfig.json", JSON.stringify({ compilerOptions, files: ["main.ts"] }));
  await project.add("bun", ["@types/bun@1.4", ...packages]);
  await project.expectOnPlatform("node", [`${root}node_modules/typescript/bin/tsc`, "-p", "."]);
}

/** Checks the sources against the types of every client, and then against those of ioredis 5. */
async function checkBunTypesWithClients(project: Project): Promise<void> {
  const clients = CLIENTS.flatMap((client) => clientSpecifier(client) ?? []);
  await checkBunTypes(project, ["@platformatic/wasm-utils", ...clients]);
  await project.expectOnPlatform("bun", ["check"]);
  await project.add("bun", ["ioredis@5"]);
  await project.expectOnPlatform("bun", ["check"]);
}

/** Compiles a program while only ioredis is installed. The other clients must fail on first use. */
async function checkBunCompile(project: Project, installHints: readonly string[]): Promise<void> {
  // Nothing is installed in this project, so the executable has only what was compiled into it.
  const emptyProject = new Project(project.setup, "git-compiled", "@bq/core/");
  const executable = `${emptyProject.folder}/clients`;
  await project.expectOnPlatform("bun", [
    "build",
    "--compile",
    "clients.js",
    "--outfile",
    executable,
  ]);
  const remainingHints = installHints.filter((hint) => !hint.includes("ioredis"));
  await emptyProject.expectOutput(executable, [], ["ioredis: speaks", ...remainingHints]);
}

/**
 * Returns a client's name and version, such as `amqplib@2` or `rhea@3.0`, as the install hint for a
 * missing client must show them. Returns `undefined` for `WebSocket`, which is not a package.
 */
function clientSpecifier(client: string): string | undefined {
  const range = clientRanges()[client];
  if (range === undefined) return undefined;
  const partCount = range.startsWith("~") ? 2 : 1;
  return `${client}@${range.slice(1).split(".", partCount).join(".")}`;
}

/** Commits the working tree, with uncommitted changes, to a new repository. Returns its path. */
export async function commitWorkingTree(folder: string): Promise<string> {
  const repositoryArgs = ["--git-dir", folder, "--work-tree", root];
  const authorArgs = ["-c", "user.name=pack", "-c", "user.email=pack@localhost"];
  must("make a repository", await run("git", ["init", "--quiet", "--bare", folder]));
  must("add the tree", await run("git", [...repositoryArgs, "add", "--all"]));
  const commitArgs = ["commit", "--quiet", "--no-gpg-sign", "--no-verify", "--message=The tree"];
  must("commit the tree", await run("git", [...repositoryArgs, ...authorArgs, ...commitArgs]));
  return folder;
}

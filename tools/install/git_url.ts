/**
 * Checks an install from a git URL, by npm and by Bun: its size, the errors of missing clients, a message, and the command.
 *
 * @module
 */

import { pathToFileURL } from "node:url";
import { clientRanges } from "./client_ranges.ts";
import { must } from "./npm_form.ts";
import { root, run } from "../shell.ts";
import { checkCommandBesideGitUrl } from "./command.ts";
import { checkGitCommand, checkLibraryAlone } from "./git_command.ts";
import { CLIENTS, HANDLED } from "./programs.ts";
import { Project, type Setup } from "./project.ts";

const MAX_MEGABYTES = 30;

/** Installs from the repository in a folder. */
export async function checkGitUrl(
  setup: Setup,
  repository: string,
  tarballs: Promise<string[]>,
): Promise<void> {
  const url = `git+${pathToFileURL(repository)}`;
  for (const [installer, platform] of [["npm", "node22"], ["bun", "bun"]] as const) {
    const project = new Project(setup, `git-${installer}`, "@bq/core/");
    await project.add(installer, [url]);
    const megabytes = await project.megabytesOf("node_modules");
    if (!(megabytes < MAX_MEGABYTES)) project.say(`${megabytes} MB, limit ${MAX_MEGABYTES} MB`);
    if (installer === "npm") await project.checkTypes("typescript", []);

    const errors = CLIENTS.map(wanted).filter(Boolean).map((one) => `'npm install ${one}'`);
    await project.expect(platform, ["clients.js"], errors);
    await project.add(installer, [wanted("ioredis")!]);
    await project.expect(platform, ["main.ts"], HANDLED);
    await checkLibraryAlone(project, platform);
    await checkGitCommand(project);
    await checkCommandBesideGitUrl(project, installer, await tarballs);
    if (installer === "bun") {
      await checkCompiled(project, errors);
      await checkBunTypes(project);
    }
  }
}

/** Bun installs the sources, so the project's type check reads them, with the options of `bun init`. */
async function checkBunTypes(project: Project): Promise<void> {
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
  const clients = CLIENTS.flatMap((client) => wanted(client) ?? []);
  await project.add("bun", ["@types/bun@1.4", "@platformatic/wasm-utils", ...clients]);
  await project.expect("bun", ["check"]);
  await project.expect("node22", [`${root}node_modules/typescript/bin/tsc`, "-p", "."]);
  await project.add("bun", ["ioredis@5"]);
  await project.expect("bun", ["check"]);
}

/** Bun compiles a program with the one client that is installed. Each other one fails when it is needed. */
async function checkCompiled(project: Project, errors: readonly string[]): Promise<void> {
  // Away from `node_modules`, the one file has only what is compiled into it.
  const away = new Project(project.setup, "git-compiled", "@bq/core/");
  const file = `${away.folder}/clients`;
  await project.expect("bun", ["build", "--compile", "clients.js", "--outfile", file]);
  const missing = errors.filter((error) => !error.includes("ioredis"));
  await away.expectOf(file, [], ["ioredis: speaks", ...missing]);
}

/** The package and version that an error must name for a client: its broker's range, in short. */
function wanted(client: string): string | undefined {
  const range = clientRanges()[client];
  return range && `${client}@${range.slice(1).split(".")[0]}`;
}

/** Makes a repository of the working tree, committed or not. Returns its folder. */
export async function repositoryOfTree(folder: string): Promise<string> {
  const git = ["--git-dir", folder, "--work-tree", root];
  const author = ["-c", "user.name=pack", "-c", "user.email=pack@localhost"];
  must("make a repository", await run("git", ["init", "--quiet", "--bare", folder]));
  must("add the tree", await run("git", [...git, "add", "--all"]));
  const commit = ["commit", "--quiet", "--no-gpg-sign", "--no-verify", "--message=The tree"];
  must("commit the tree", await run("git", [...git, ...author, ...commit]));
  return folder;
}

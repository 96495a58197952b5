/**
 * `deno task installers`: runs the commands in `docs/getting-started/install.md` with the latest
 * npm, pnpm, Bun and Deno, each in an empty project, and handles a message there. After an install
 * from a git URL, it also checks the CLI. It is part of the long test run, `deno task test --all`.
 *
 * @module
 */

import { delimiter, dirname } from "node:path";
import { pathToFileURL } from "node:url";
import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { platformPath } from "../../tests/fixtures/harness.ts";
import { checkCliFromGitUrl } from "./git_command.ts";
import { commitWorkingTree } from "./git_url.ts";
import { HANDLED_OUTPUT } from "./programs.ts";
import { Project, type Setup } from "./project.ts";
import { report, root } from "../shell.ts";

const INSTALLERS = ["npm", "pnpm", "bun", "deno"];

const installPage = Deno.readTextFileSync(`${root}docs/getting-started/install.md`);
/** The repository's URL on the page, which is a placeholder until the first publication. */
const gitUrl = /^git clone (.+) \.\.\/bq$/m.exec(installPage)![1]!;
const scratch = await Deno.makeTempDir({ prefix: "bq-installers-" });
const redis = await startRedis();
const setup: Setup = { scratchFolder: scratch, redisUrl: redis.url, problems: [] };
const binFolder = `${scratch}/newest/node_modules/.bin`;
const environment = {
  PATH: [binFolder, dirname(platformPath("node")!), Deno.env.get("PATH")].join(delimiter),
};
const checks = [checkNpm, checkPnpm, checkBun, checkDeno];
try {
  await Promise.all([installLatestInstallers(), commitWorkingTree(`${scratch}/repository.git`)]);
  await Promise.all(checks.map((check) => check()));
} finally {
  await redis.stop();
  await Deno.remove(scratch, { recursive: true });
}
report(setup.problems, "the manual's commands work with the newest npm, pnpm, Bun and Deno");
// The test runner parses this line.
console.log(`${checks.length} passed, 0 failed`);

async function installLatestInstallers(): Promise<void> {
  const project = new Project(setup, "newest", "@bq/", environment);
  const allowScripts = { pnpm: true, bun: true, deno: true };
  project.write("package.json", JSON.stringify({ private: true, allowScripts }));
  await project.expectOutput("npm", ["install", ...INSTALLERS.map((name) => `${name}@latest`)], []);
  for (const name of INSTALLERS) {
    console.log(
      (await project.expectOutput(`${binFolder}/${name}`, ["--version"], [])).split("\n")[0],
    );
  }
}

/**
 * Creates a project and runs the install page's first `program` command that contains the git URL,
 * with the local repository in its place. See {@linkcode Project} for `prefix`.
 */
async function installFromPage(program: string, prefix: string = "@bq/core/"): Promise<Project> {
  const command = installPage.split("\n").find((line) =>
    line.startsWith(`${program} `) && line.includes(gitUrl)
  )!;
  const { href } = pathToFileURL(`${scratch}/repository.git`);
  const args = command.replaceAll(gitUrl, href).split(" ").slice(1);
  const project = new Project(setup, program, prefix, environment);
  await project.expectOutput(program, args, []);
  return project;
}

async function checkNpm(): Promise<void> {
  const project = await installFromPage("npm");
  await project.expectOnPlatform("node", ["main.ts"], HANDLED_OUTPUT);
  // Apply the `.npmrc` setting that the page recommends, so that `npm ci` accepts the git URL.
  project.write(".npmrc", /Put `(.*?)` into your project's `\.npmrc`/.exec(installPage)![1]!);
  await project.expectOutput("npm", ["ci"], []);
  await checkCliFromGitUrl(project);
  await project.expectOnPlatform("node", ["main.ts"], HANDLED_OUTPUT);
}

async function checkPnpm(): Promise<void> {
  const project = await installFromPage("pnpm");
  await checkCliFromGitUrl(project);
  await project.expectOnPlatform("node", ["main.ts"], HANDLED_OUTPUT);
}

async function checkBun(): Promise<void> {
  const project = await installFromPage("bun");
  await checkCliFromGitUrl(project);
  await project.expectOutput("bun", ["main.ts"], HANDLED_OUTPUT);
}

async function checkDeno(): Promise<void> {
  const project = await installFromPage("git", "@bq/");
  project.convertToDeno(JSON.parse(/^```json\n([^]*?)^```/m.exec(installPage)![1]!));
  await project.expectOutput(
    "deno",
    ["run", "--allow-net=127.0.0.1", "--allow-env", "message.ts"],
    HANDLED_OUTPUT,
  );
}

// @ts-check
/**
 * npm's `prepare` script. It is plain JavaScript, because it must run on any version of Node,
 * before Deno is installed. It has two jobs:
 *
 * - To install from a git URL, npm and pnpm create a temporary clone. There, this script compiles
 *   the package.
 * - In a developer's checkout, it installs the workspaces, which `.npmrc` makes npm skip.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";

/** The nested install below runs this script again. This variable stops the recursion. */
const NESTED_INSTALL_VARIABLE = "BQ_INSTALLS_WORKSPACES";

const { env } = process;
const { npm_command: npmCommand, npm_execpath: npmPath } = env;

// npm's package fetcher, pacote, sets this only in the temporary clone, which is safe to rewrite.
const isInNpmClone = env["_PACOTE_NO_PREPARE_"] !== undefined;
// In its temporary clone, pnpm finds npm's lock file and therefore installs with npm. It passes
// its `strict_dep_builds` setting to that npm process.
const isInPnpmClone = env["npm_config_user_agent"]?.startsWith("pnpm/") &&
  npmPath?.endsWith("npm-cli.js") && env["pnpm_config_strict_dep_builds"] === "false";

if (isInNpmClone || isInPnpmClone) {
  installRolldownForThisMachine();
  const { compileInPlace } = await import("./install/git_form.js");
  await compileInPlace();
} else if (
  npmPath !== undefined &&
  npmCommand !== undefined &&
  ["ci", "install", "install-ci-test", "install-test"].includes(npmCommand) &&
  env["npm_config_local_prefix"] === process.cwd() &&
  env[NESTED_INSTALL_VARIABLE] === undefined
) {
  // A developer is installing in this checkout (`local_prefix` is the project that npm installs).
  const installCommand = npmCommand.includes("ci") ? "ci" : "install";
  const args = [npmPath, installCommand, "--workspaces", "--include-workspace-root"];
  const nestedEnv = { ...env, [NESTED_INSTALL_VARIABLE]: "1" };
  const { status } = spawnSync(process.execPath, args, { stdio: "inherit", env: nestedEnv });
  process.exitCode = status ?? 1;
}

/**
 * Installs again if Rolldown's native code is missing. A user who builds for another machine, as
 * with `npm install --os=linux --cpu=arm64`, gets that machine's Rolldown in the temporary clone.
 */
function installRolldownForThisMachine() {
  // Try the import in a child process, because Node would remember its failure in this one.
  const probe = spawnSync(process.execPath, ["--input-type=module", "--eval", `import "rolldown"`]);
  if (probe.status === 0 || npmPath === undefined) return;
  const flags = ["--os=", "--cpu=", "--libc=", "--include=optional", "--ignore-scripts"];
  spawnSync(process.execPath, [npmPath, "install", "--no-save", ...flags], { stdio: "inherit" });
}

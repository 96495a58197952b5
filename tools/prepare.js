// @ts-check
/**
 * npm's `prepare` script. It is JavaScript, because it runs on any Node, before Deno is installed.
 *
 * In the clone that npm or pnpm makes of a git URL it compiles the package. In a checkout it installs the
 * workspaces, which `.npmrc` leaves out of npm's own install.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";

/** Set for the install that this script starts, which runs this script again. */
const NESTED = "BQ_INSTALLS_WORKSPACES";

const { env } = process;
const { npm_command: command, npm_execpath: npm } = env;

// npm sets this variable only in its temporary clone, which may be rewritten.
const inCloneOfNpm = env["_PACOTE_NO_PREPARE_"] !== undefined;
// In its own clone pnpm starts npm, because of the lock file, and passes it this setting.
const inCloneOfPnpm = env["npm_config_user_agent"]?.startsWith("pnpm/") &&
  npm?.endsWith("npm-cli.js") && env["pnpm_config_strict_dep_builds"] === "false";

if (inCloneOfNpm || inCloneOfPnpm) {
  const { compileInPlace } = await import("./install/git_form.js");
  compileInPlace();
} else if (
  npm !== undefined &&
  command !== undefined &&
  ["ci", "install", "install-ci-test", "install-test"].includes(command) &&
  env["npm_config_local_prefix"] === process.cwd() &&
  env[NESTED] === undefined
) {
  const install = command.includes("ci") ? "ci" : "install";
  const args = [npm, install, "--workspaces", "--include-workspace-root"];
  const nested = { ...env, [NESTED]: "1" };
  const { status } = spawnSync(process.execPath, args, { stdio: "inherit", env: nested });
  process.exitCode = status ?? 1;
}

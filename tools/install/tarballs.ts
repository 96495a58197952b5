/**
 * Checks that the packed tarballs install with npm and Bun, and work on Node, Deno and Bun. Part of
 * `deno task pack`.
 *
 * @module
 */

import { CLIENTS, HANDLED_OUTPUT } from "./programs.ts";
import { Project, type Setup } from "./project.ts";

/** Creates a project and installs the tarballs into it with npm. */
export async function installTarballs(setup: Setup, tarballs: readonly string[]): Promise<Project> {
  const project = new Project(setup, "tarballs-npm", "@bq/");
  await project.add("npm", tarballs);
  return project;
}

/** Runs and type-checks a project from `installTarballs`, then tries the tarballs with Bun. */
export async function checkTarballs(project: Project, tarballs: readonly string[]): Promise<void> {
  checkCoreManifest(project);
  // `Project` generates `main.ts`, which handles a message and prints the `HANDLED_OUTPUT` lines.
  await project.expectOnPlatform("node", ["main.ts"], HANDLED_OUTPUT);
  const permissions = ["--allow-net", "--allow-env"];
  await project.expectOnPlatform(
    "deno",
    ["run", "--check", ...permissions, "main.ts"],
    HANDLED_OUTPUT,
  );
  // The oldest supported TypeScript and the newest, each with and without Node's types.
  for (const compiler of ["typescript-5.6", "typescript"]) {
    for (const types of [[], ["node"]]) await project.checkTypes(compiler, types);
  }

  const bunProject = new Project(project.setup, "tarballs-bun", "@bq/");
  await bunProject.add("bun", tarballs);
  await bunProject.expectOnPlatform("bun", ["main.ts"], HANDLED_OUTPUT);
  // `clients.js` prints this line for each broker client that loads and sends bytes to a socket.
  await bunProject.expectOnPlatform(
    "bun",
    ["clients.js"],
    CLIENTS.map((client) => `${client}: speaks`),
  );
}

/**
 * Records a problem if the packed core has dependencies or `bin` entries. They could leak in from
 * the root `package.json`, which also declares those of the broker packages and the CLI.
 */
function checkCoreManifest(project: Project): void {
  const path = `${project.folder}/node_modules/@bq/core/package.json`;
  const manifest = JSON.parse(Deno.readTextFileSync(path));
  // The core has no dependencies. Contract: C319.
  for (const field of ["dependencies", "optionalDependencies", "peerDependencies", "bin"]) {
    const names = Object.keys(manifest[field] ?? {});
    if (names.length > 0) project.addProblem(`the packed core has ${field}: ${names.join(", ")}`);
  }
}

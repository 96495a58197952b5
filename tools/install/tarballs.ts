/**
 * Checks the tarballs: installed by npm and by Bun, and used from every platform.
 *
 * @module
 */

import { CLIENTS, HANDLED } from "./programs.ts";
import { Project, type Setup } from "./project.ts";

/** Installs every package by npm. */
export async function installTarballs(setup: Setup, tarballs: readonly string[]): Promise<Project> {
  const project = new Project(setup, "tarballs-npm", "@bq/");
  await project.add("npm", tarballs);
  return project;
}

/** Uses the project of npm, and one that Bun installs. */
export async function checkTarballs(project: Project, tarballs: readonly string[]): Promise<void> {
  checkBareCore(project);
  await project.expect("node22", ["main.ts"], HANDLED);
  await project.expect("node24", ["main.ts"], HANDLED);
  const permissions = ["--allow-net", "--allow-env"];
  await project.expect("deno", ["run", "--check", ...permissions, "main.ts"], HANDLED);
  // The oldest TypeScript that is promised, and the newest, each without the types of Node and with them.
  for (const compiler of ["typescript-5.6", "typescript"]) {
    for (const types of [[], ["node"]]) await project.checkTypes(compiler, types);
  }

  const bun = new Project(project.setup, "tarballs-bun", "@bq/");
  await bun.add("bun", tarballs);
  await bun.expect("bun", ["main.ts"], HANDLED);
  await bun.expect("bun", ["clients.js"], CLIENTS.map((client) => `${client}: speaks`));
}

/** The root's manifest also serves the brokers and the command. None of that may reach the packed core. */
function checkBareCore(project: Project): void {
  const path = `${project.folder}/node_modules/@bq/core/package.json`;
  const manifest = JSON.parse(Deno.readTextFileSync(path));
  // Contract: C319.
  for (const field of ["dependencies", "optionalDependencies", "peerDependencies", "bin"]) {
    const names = Object.keys(manifest[field] ?? {});
    if (names.length > 0) project.say(`the packed core has ${field}: ${names.join(", ")}`);
  }
}

/**
 * Checks the command that an install from a git URL brings.
 *
 * @module
 */

import { existsSync } from "node:fs";
import type { Platform } from "../../tests/fixtures/harness.ts";
import { root } from "../shell.ts";
import { entriesProgram } from "./programs.ts";
import type { Project } from "./project.ts";

/** Starts the linked program as a shell does, so that its first line chooses the platform. */
export async function checkGitCommand(project: Project): Promise<void> {
  const links = `${project.folder}/node_modules/.bin`;
  const program = `${links}/babelqueue`;
  if (!existsSync(program)) return project.say("the install links no babelqueue");
  if (existsSync(`${links}/bq`)) project.say("the install links bq, which hides Google's program");

  project.write(
    "git.config.ts",
    `import { defineConfig } from "@bq/core/cli";
export default defineConfig({ url: ${JSON.stringify(project.setup.redisUrl)} });
`,
  );
  const queue = ["from-git", "--config=git.config.ts"];
  await project.expectOf(program, ["--help"], ["Usage: babelqueue"]);
  await project.expectOf(program, ["stats", ...queue], ["from-git.dlq"]);
  await expectPage(project, program, ["serve", ...queue], "from-git");
  await expectPage(project, program, ["demo"], "orders");
}

/** Imports every entry point of the library while the command's dependencies are moved away. */
export async function checkLibraryAlone(project: Project, platform: Platform): Promise<void> {
  const { dependencies } = JSON.parse(Deno.readTextFileSync(`${root}package.json`));
  const folders = Object.keys(dependencies).map((name) => `${project.folder}/node_modules/${name}`);
  const lines = entriesProgram("@bq/core/").split("\n");
  project.write("library.js", lines.filter((line) => !line.includes("@bq/core/cli")).join("\n"));
  for (const folder of folders) Deno.renameSync(folder, `${folder}.away`);
  await project.expect(platform, ["library.js"]);
  for (const folder of folders) Deno.renameSync(`${folder}.away`, folder);
}

/** Opens the address that a server prints, and looks for a text on its first page. */
async function expectPage(
  project: Project,
  program: string,
  args: readonly string[],
  text: string,
): Promise<void> {
  await using server = project.start(program, args);
  let printed = "";
  for await (const chunk of server.stdout.values({ preventCancel: true })) {
    printed += new TextDecoder().decode(chunk);
    if (printed.includes("\n")) break;
  }
  const address = URL.parse(printed.trim());
  if (address === null) return project.say(`${args[0]} printed no address\n${printed}`);

  const login = await fetch(address, { redirect: "manual" });
  await login.body?.cancel();
  const cookie = login.headers.get("set-cookie")?.split(";")[0] ?? "";
  const response = await fetch(address.origin, { headers: { cookie } });
  const page = await response.text();
  if (response.ok && page.includes(text)) console.log(`ok  ${project.name}: babelqueue ${args[0]}`);
  else project.say(`${args[0]}: status ${response.status}, expected '${text}'\n${page}`);
}

/**
 * Checks the CLI that comes with an install from a git URL, and that the library works without it.
 *
 * @module
 */

import { existsSync } from "node:fs";
import type { Platform } from "../../tests/fixtures/harness.ts";
import { root } from "../shell.ts";
import { entriesProgram } from "./programs.ts";
import type { Project } from "./project.ts";

/**
 * Runs the installed `babelqueue` as a shell would, so that its shebang picks the platform. The
 * install must not add the short name `bq`, which Google's Cloud SDK also uses.
 */
export async function checkCliFromGitUrl(project: Project): Promise<void> {
  const binFolder = `${project.folder}/node_modules/.bin`;
  const program = `${binFolder}/babelqueue`;
  if (!existsSync(program)) return project.addProblem("the install links no babelqueue");
  if (existsSync(`${binFolder}/bq`)) {
    project.addProblem("the install links bq, which hides Google's program");
  }

  project.write(
    "git.config.ts",
    `import { defineConfig } from "@bq/core/cli";
export default defineConfig({ url: ${JSON.stringify(project.setup.redisUrl)} });
`,
  );
  const queueArgs = ["from-git", "--config=git.config.ts"];
  await project.expectOutput(program, ["--help"], ["Usage: babelqueue"]);
  await project.expectOutput(program, ["stats", ...queueArgs], ["from-git.dlq"]);
  await expectPage(project, program, ["serve", ...queueArgs], "from-git");
  await expectPage(project, program, ["demo"], "orders");
}

/** Checks that every library entry point loads while the CLI's dependencies are moved away. */
export async function checkLibraryWithoutCli(project: Project, platform: Platform): Promise<void> {
  // All dependencies of the root package belong to the CLI.
  const { dependencies } = JSON.parse(Deno.readTextFileSync(`${root}package.json`));
  const folders = Object.keys(dependencies).map((name) => `${project.folder}/node_modules/${name}`);
  const lines = entriesProgram("@bq/core/").split("\n");
  project.write("library.js", lines.filter((line) => !line.includes("@bq/core/cli")).join("\n"));
  for (const folder of folders) Deno.renameSync(folder, `${folder}.away`);
  await project.expectOnPlatform(platform, ["library.js"]);
  for (const folder of folders) Deno.renameSync(`${folder}.away`, folder);
}

/** Starts a command that serves the web UI, opens the URL that it prints, and checks for `text`. */
export async function expectPage(
  project: Project,
  program: string,
  args: readonly string[],
  text: string,
): Promise<void> {
  await using server = project.start(program, args);
  let stdout = "";
  for await (const chunk of server.stdout.values({ preventCancel: true })) {
    stdout += new TextDecoder().decode(chunk);
    if (stdout.includes("\n")) break;
  }
  const loginUrl = URL.parse(stdout.trim());
  if (loginUrl === null) return project.addProblem(`${args[0]} printed no address\n${stdout}`);

  // The URL contains a token, which the first request exchanges for a cookie.
  const login = await fetch(loginUrl, { redirect: "manual" });
  await login.body?.cancel();
  const cookie = login.headers.get("set-cookie")?.split(";")[0] ?? "";
  const response = await fetch(login.headers.get("location") ?? loginUrl, { headers: { cookie } });
  const page = await response.text();
  if (response.ok && page.includes(text)) console.log(`ok  ${project.name}: babelqueue ${args[0]}`);
  else project.addProblem(`${args[0]}: status ${response.status}, expected '${text}'\n${page}`);
}

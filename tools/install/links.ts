/**
 * Checks the documented install for Deno, in which a project's `deno.json` links a local clone of
 * the repository. The project must work both before and after a `deno add` of another package.
 *
 * @module
 */

import { must } from "./npm_form.ts";
import { isPublished } from "../release/publication.ts";
import { readTexts } from "../release/texts.ts";
import { run } from "../shell.ts";
import { HANDLED_OUTPUT } from "./programs.ts";
import { Project, type Setup } from "./project.ts";
import { checkQuickStart } from "./quick_start.ts";
import { startRegistry } from "./registry_server.ts";

/** The `deno.json` shown in `docs/getting-started/install.md`. */
const DENO_CONFIG = {
  links: ["../bq"],
  tasks: { bq: "deno run -A @bq/cli/bin" },
};

/** Clones the repository next to a project that is configured only by `deno.json`, and runs it. */
export async function checkLinkedClone(setup: Setup, repository: string): Promise<void> {
  must("clone", await run("git", ["clone", "--quiet", repository, `${setup.scratchFolder}/bq`]));
  // This stand-in for JSR is empty, so every `@bq` package must come from the clone.
  const emptyRegistry = startRegistry(setup.scratchFolder);
  try {
    const project = new Project(setup, "links", "@bq/", { JSR_URL: emptyRegistry.url });
    project.convertToDeno(DENO_CONFIG);
    const runArgs = ["run", "--allow-net=127.0.0.1", "--allow-env"];
    const output = await project.expectOnPlatform(
      "deno",
      [...runArgs, "--check", "message.ts"],
      HANDLED_OUTPUT,
    );
    if (/^Warning/m.test(output)) project.addProblem(`the first run warns:\n${output}`);

    await project.expectOnPlatform("deno", ["add", "npm:zod"]);
    project.write("later.ts", `import "zod";\nimport "./message.ts";\n`);
    await project.expectOnPlatform("deno", [...runArgs, "later.ts"], HANDLED_OUTPUT);
    const statsArgs = ["@bq/cli/bin", "stats", "linked", "--url", setup.redisUrl];
    await project.expectOnPlatform("deno", [
      ...runArgs,
      "--allow-read",
      "--allow-sys",
      ...statsArgs,
    ], [
      "linked.dlq",
    ]);

    // Until the packages are published, the README's quick start uses a linked clone too.
    const textByPath = readTexts();
    if (!isPublished(textByPath)) {
      await checkQuickStart(textByPath.get("README.md")!, `${setup.scratchFolder}/bq`, {
        JSR_URL: emptyRegistry.url,
      });
    }

    const ownRequests = emptyRegistry.requests.filter((path) => path.startsWith("/@bq/"));
    if (ownRequests.length > 0) project.addProblem(`asked JSR for ${ownRequests.join(", ")}`);
  } finally {
    await emptyRegistry.stop();
  }
}

/**
 * Checks how many files of the installed packages Node loads, because each file slows a cold start.
 * The limits are budgets. Without `joined_modules.js`, both programs load hundreds of files.
 *
 * @module
 */

import type { Project } from "./project.ts";

const MAX_FILES_FOR_PUBLISH = 20;
const MAX_FILES_FOR_HELP = 39;

/** A module for `node --import` that prints the number of loaded `@bq` files at exit. */
const COUNTER_PROGRAM = `
import { registerHooks } from "node:module";
import process from "node:process";

let count = 0;
registerHooks({
  load(url, context, next) {
    if (url.includes("/node_modules/@bq/")) count++;
    return next(url, context);
  },
});
process.on("exit", () => console.log("loaded files: " + count));
`;

/**
 * Counts the files for one publish to Redis, and for the CLI's `--help`.
 *
 * @param prefix What precedes a broker's name in an import: `@bq/` or `@bq/core/`.
 */
export async function checkLoadedFiles(project: Project, prefix: string): Promise<void> {
  project.write("count_files.js", COUNTER_PROGRAM);
  project.write(
    "publish.js",
    `import { BabelQueue } from "@bq/core";
import { redis } from "${prefix}redis";

const bq = new BabelQueue(redis(${JSON.stringify(project.setup.redisUrl)}), { queue: "first" });
await bq.publish("urn:babel:orders:created", { order_id: 1042 });
await bq.close();
`,
  );
  await expectFewFiles(project, ["publish.js"], MAX_FILES_FOR_PUBLISH);
  await expectFewFiles(project, ["node_modules/.bin/babelqueue", "--help"], MAX_FILES_FOR_HELP);
}

async function expectFewFiles(project: Project, args: string[], maxFiles: number): Promise<void> {
  const output = await project.expectOnPlatform("node", ["--import=./count_files.js", ...args]);
  const count = Number(/^loaded files: (\d+)$/m.exec(output)?.[1]);
  const summary = `${args.join(" ")} loads ${count} files`;
  // Zero or `NaN` means that the counter did not work.
  if (count > 0 && count <= maxFiles) console.log(`ok  ${project.name}: ${summary}`);
  else project.addProblem(`${summary}, expected 1 to ${maxFiles}`);
}

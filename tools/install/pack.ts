/**
 * Makes the npm form of every package in `.out/`, and proves each way to install in an empty project:
 * a linked clone, the tarballs, a git URL, and bundles. With `--no-check` it only makes the tarballs.
 *
 * @module
 */

import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { checkBundles } from "./bundles.ts";
import { checkCommand } from "./command.ts";
import { checkGitUrl, repositoryOfTree } from "./git_url.ts";
import { checkLinks } from "./links.ts";
import type { Setup } from "./project.ts";
import { checkTarballs, installTarballs } from "./tarballs.ts";
import { npmForm } from "./npm_form.ts";
import { packages, report, root } from "../shell.ts";

const checks = !Deno.args.includes("--no-check");
if (Deno.args.length > (checks ? 0 : 1)) report(["Usage: deno task pack [--no-check]"], "");

const problems: string[] = [];
const scratch = await Deno.makeTempDir({ prefix: "bq-pack-" });
try {
  await (checks ? check() : pack());
} finally {
  await Deno.remove(scratch, { recursive: true });
}
report(problems, `the tarballs are in .out/${checks ? ", and every way to install works" : ""}`);

async function pack(): Promise<string[]> {
  await Deno.mkdir(`${root}.out`, { recursive: true });
  const tarballs: string[] = [];
  for (const item of packages()) {
    const packed = await npmForm(item, scratch);
    tarballs.push(packed.tarball);
    problems.push(...packed.problems);
  }
  return tarballs;
}

async function check(): Promise<void> {
  const redis = await startRedis();
  const setup: Setup = { scratch, redisUrl: redis.url, problems };
  const packed = pack();
  const repository = repositoryOfTree(`${scratch}/repository.git`);
  await sideBySide(
    repository.then((folder) => checkLinks(setup, folder)),
    repository.then((folder) => checkGitUrl(setup, folder, packed)),
    packed.then((tarballs) => checkCommand(setup, tarballs)),
    packed.then(async (tarballs) => {
      const project = await installTarballs(setup, tarballs);
      await sideBySide(checkBundles(project), checkTarballs(project, tarballs));
    }),
  );
  await redis.stop();
}

/** Waits for every check, also after one has failed, because the scratch folder is removed next. */
async function sideBySide(...running: Promise<void>[]): Promise<void> {
  for (const result of await Promise.allSettled(running)) {
    if (result.status === "rejected") problems.push(String(result.reason));
  }
}

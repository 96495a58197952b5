/**
 * `deno task pack`: builds every package's npm tarball in `.out/`. It then tests each installation
 * method in an empty project: a linked clone, the tarballs, a git URL, and bundles. With
 * `--no-check`, it only builds the tarballs.
 *
 * @module
 */

import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { checkBundles } from "./bundles.ts";
import { checkCli } from "./command.ts";
import { checkGitUrl, commitWorkingTree } from "./git_url.ts";
import { checkLinkedClone } from "./links.ts";
import { checkNestjsTarball, isNestjsTarball, NEWEST_NEST } from "./nestjs.ts";
import type { Setup } from "./project.ts";
import { checkTarballs, installTarballs } from "./tarballs.ts";
import { npmForm } from "./npm_form.ts";
import { packages, report, root } from "../shell.ts";

const shouldCheck = !Deno.args.includes("--no-check");
if (Deno.args.length > (shouldCheck ? 0 : 1)) report(["Usage: deno task pack [--no-check]"], "");

const problems: string[] = [];
const scratch = await Deno.makeTempDir({ prefix: "bq-pack-" });
try {
  await (shouldCheck ? packAndCheck() : packAll());
} finally {
  await Deno.remove(scratch, { recursive: true });
}
report(
  problems,
  `the tarballs are in .out/${shouldCheck ? ", and every way to install works" : ""}`,
);

async function packAll(): Promise<string[]> {
  await Deno.mkdir(`${root}.out`, { recursive: true });
  const tarballs: string[] = [];
  for (const pkg of packages()) {
    const packed = await npmForm(pkg, scratch);
    tarballs.push(packed.tarball);
    problems.push(...packed.problems);
  }
  return tarballs;
}

async function packAndCheck(): Promise<void> {
  const redis = await startRedis();
  const setup: Setup = { scratchFolder: scratch, redisUrl: redis.url, problems };
  const pendingAll = packAll();
  // Installing the NestJS module would install Nest, so only its own check gets that tarball.
  const pendingTarballs = pendingAll.then((all) => all.filter((path) => !isNestjsTarball(path)));
  const pendingRepository = commitWorkingTree(`${scratch}/repository.git`);
  await waitForChecks(
    pendingRepository.then((folder) => checkLinkedClone(setup, folder)),
    pendingRepository.then((folder) => checkGitUrl(setup, folder, pendingTarballs)),
    pendingAll.then((tarballs) => checkNestjsTarball(setup, tarballs, NEWEST_NEST)),
    pendingTarballs.then((tarballs) => checkCli(setup, tarballs)),
    pendingTarballs.then(async (tarballs) => {
      const project = await installTarballs(setup, tarballs);
      await waitForChecks(checkBundles(project), checkTarballs(project, tarballs));
    }),
  );
  await redis.stop();
}

/**
 * Records each failed check as a problem. Waits for all checks even if one fails, because the
 * scratch folder that they use is removed next.
 */
async function waitForChecks(...checks: Promise<void>[]): Promise<void> {
  for (const result of await Promise.allSettled(checks)) {
    if (result.status === "rejected") problems.push(String(result.reason));
  }
}

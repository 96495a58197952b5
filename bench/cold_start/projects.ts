/**
 * Creates the projects for `installed.bench.ts`. Each has BullMQ, copies of the programs to be
 * timed, and the working tree, installed as the install page says for its platform.
 *
 * @module
 */

import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { type Platform, platformPath } from "../../tests/fixtures/child.ts";
import { commitWorkingTree } from "../../tools/install/git_url.ts";
import { PLATFORMS } from "./timing.ts";

const PROGRAMS = ["redis_ours", "redis_bullmq", "counts_bullmq", "worker_ours", "worker_bullmq"];
const PACKAGES = ["bullmq@6", "ioredis@6"];

/** Creates a project for each platform, in `<parent>/<platform>`. */
export async function createProjects(parent: string): Promise<void> {
  const repository = await commitWorkingTree(`${parent}/repository`);
  for (const platform of PLATFORMS) {
    const folder = `${parent}/${platform}`;
    mkdirSync(folder);
    install(platform, folder, repository);
    for (const name of PROGRAMS) copyProgram(name, platform, folder);
  }
}

function install(platform: Platform, folder: string, repository: string): void {
  const run = (command: string, ...args: string[]): void => {
    execFileSync(command, args, { cwd: folder, stdio: "pipe" });
  };
  if (platform === "deno") {
    run("git", "clone", repository, "../bq");
    writeFileSync(`${folder}/deno.json`, JSON.stringify({ links: ["../bq"] }));
    run(platformPath("deno")!, "add", ...PACKAGES.map((name) => `npm:${name}`));
    return;
  }
  const url = `git+${pathToFileURL(repository)}`;
  writeFileSync(`${folder}/package.json`, JSON.stringify({ type: "module" }));
  if (platform === "bun") run(platformPath("bun")!, "add", url, ...PACKAGES);
  else run("npm", "install", "--allow-git=root", url, ...PACKAGES);
}

/** The programs have no types. They are copied as `.js`, so that Node does not strip them. */
function copyProgram(name: string, platform: Platform, folder: string): void {
  const source = readFileSync(new URL(`./${name}.ts`, import.meta.url), "utf8");
  const redisPath = platform === "deno" ? "@bq/redis" : "@bq/core/redis";
  writeFileSync(`${folder}/${name}.js`, source.replace("@bq/redis", redisPath));
}

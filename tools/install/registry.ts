/**
 * Rehearses a release to JSR (`deno task registry`). It publishes every package to a local registry
 * with `deno publish`, then uses the CLI, the packages and the README's quick start from there.
 *
 * @module
 */

import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { checkSqlClients } from "./command.ts";
import { CLIENTS, HANDLED_OUTPUT } from "./programs.ts";
import { Project, type Setup } from "./project.ts";
import { checkQuickStart } from "./quick_start.ts";
import { type Registry, startRegistry, TOKEN } from "./registry_server.ts";
import { must } from "./npm_form.ts";
import { rewriteForRegistry } from "../release/publication.ts";
import { readTexts } from "../release/texts.ts";
import { deno, jsrPackages, report, root } from "../shell.ts";

/** Limit on the size of Deno's cache after the CLI has run against Redis. */
const MAX_CACHE_MEGABYTES = 40;
const RUN_ARGS = ["run", "--allow-net=127.0.0.1", "--allow-env", "--allow-read", "--allow-sys"];

const packageNames = jsrPackages().map(({ config }) => config.name);
const problems: string[] = [];
const scratch = await Deno.makeTempDir({ prefix: "bq-registry-" });
const registry = startRegistry(scratch);
const redis = await startRedis();
try {
  const setup: Setup = { scratchFolder: scratch, redisUrl: redis.url, problems };
  await publishAll(registry);
  await checkCli(setup, registry);
  await checkPackages(setup, registry);
  await checkReadme(registry);
} finally {
  await Promise.all([redis.stop(), registry.stop()]);
  await Deno.remove(scratch, { recursive: true });
}
report(problems, `${packageNames.length} packages are published, added and used`);
console.log(`${packageNames.length} passed, 0 failed`);

/** Runs `deno publish` in each package's folder, because in the root it publishes only the core. */
async function publishAll({ url, published }: Registry): Promise<void> {
  const args = ["publish", "--allow-dirty", "--no-provenance", `--token=${TOKEN}`];
  for (const { config: { name }, folder } of jsrPackages()) {
    must(`publish ${name}`, await deno(args, { cwd: root + folder, env: { JSR_URL: url } }));
    if (published.includes(name)) console.log(`ok  deno publish: ${name}`);
    else problems.push(`${name} has not reached the registry`);
  }
}

/** Creates a Deno project that has no dependencies yet and an empty module cache. */
function createProject(setup: Setup, name: string, { url }: Registry): Project {
  const environment = { JSR_URL: url, DENO_DIR: `${setup.scratchFolder}/${name}/.cache` };
  const project = new Project(setup, name, "@bq/", environment);
  project.convertToDeno({});
  return project;
}

/** Checks that the CLI runs without an install, and fetches only the broker package it needs. */
async function checkCli(setup: Setup, registry: Registry): Promise<void> {
  const project = createProject(setup, "command", registry);
  const cliArgs = [...RUN_ARGS, "jsr:@bq/cli/bin"];
  const urlArgs = ["--url", setup.redisUrl];
  await project.expectOnPlatform("deno", [...cliArgs, "stats", "orders", ...urlArgs], [
    "orders.dlq",
  ]);
  const fetched = packageNames.filter((name) => registry.requests.includes(`/${name}/meta.json`));
  // `project.addProblem` records a problem, which fails the run at the end.
  if (fetched.join() !== "@bq/core,@bq/redis,@bq/cli") {
    project.addProblem(`fetched ${fetched.join(", ")}`);
  }
  const megabytes = await project.measureMegabytes(".cache");
  if (megabytes < MAX_CACHE_MEGABYTES) console.log(`ok  command: ${megabytes} MB in the cache`);
  else project.addProblem(`${megabytes} MB in the cache, limit ${MAX_CACHE_MEGABYTES} MB`);
  await checkSqlClients(project, Deno.execPath(), cliArgs);
}

/** Runs the README's quick start as it will read after publication. */
async function checkReadme({ url }: Registry): Promise<void> {
  const readme = rewriteForRegistry(readTexts(), "https://example.com/owner/bq").get("README.md")!;
  await checkQuickStart(readme, scratch, { JSR_URL: url, DENO_DIR: `${scratch}/command/.cache` });
}

/** Checks that the core works alone, then that all packages work together. */
async function checkPackages(setup: Setup, registry: Registry): Promise<void> {
  const project = createProject(setup, "packages", registry);
  await project.expectOnPlatform("deno", ["add", "jsr:@bq/core"]);
  project.write("core.ts", `import { memory } from "@bq/core";\nconsole.log(memory().name);\n`);
  await project.expectOnPlatform("deno", ["run", "core.ts"], ["memory"]);
  await project.expectOnPlatform("deno", [
    "add",
    ...packageNames.slice(1).map((name) => `jsr:${name}`),
  ]);
  await project.expectOnPlatform("deno", [...RUN_ARGS, "--check", "main.ts"], HANDLED_OUTPUT);
  // `clients.js` prints this line for each broker client that loads and sends bytes to a socket.
  const expectedLines = CLIENTS.map((client) => `${client}: speaks`);
  await project.expectOnPlatform("deno", [...RUN_ARGS, "clients.js"], expectedLines);
}

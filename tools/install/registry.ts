/**
 * Publishes every package with `deno publish` to a registry on loopback, and uses them from there in an empty project.
 *
 * @module
 */

import { startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { checkSqlClients } from "./command.ts";
import { CLIENTS, HANDLED } from "./programs.ts";
import { Project, type Setup } from "./project.ts";
import { checkQuickStart } from "./quick_start.ts";
import { type Registry, startRegistry, TOKEN } from "./registry_server.ts";
import { must } from "./npm_form.ts";
import { forRegistry } from "../release/publication.ts";
import { readTexts } from "../release/texts.ts";
import { deno, packages, report, root } from "../shell.ts";

/** What the command may fetch to work on Redis. */
const MAX_MEGABYTES = 40;
const RUN = ["run", "--allow-net=127.0.0.1", "--allow-env", "--allow-read", "--allow-sys"];

const names = packages().map(({ config }) => config.name);
const problems: string[] = [];
const scratch = await Deno.makeTempDir({ prefix: "bq-registry-" });
const registry = startRegistry(scratch);
const redis = await startRedis();
try {
  const setup: Setup = { scratch, redisUrl: redis.url, problems };
  await publish(registry);
  await checkCommand(setup, registry);
  await checkPackages(setup, registry);
  await checkReadme(registry);
} finally {
  await Promise.all([redis.stop(), registry.stop()]);
  await Deno.remove(scratch, { recursive: true });
}
report(problems, `${names.length} packages are published, added and used`);
console.log(`${names.length} passed, 0 failed`);

/** In the root, `deno publish` takes the core alone, so it runs in each package. */
async function publish({ url, published }: Registry): Promise<void> {
  const args = ["publish", "--allow-dirty", "--no-provenance", `--token=${TOKEN}`];
  for (const { config: { name }, folder } of packages()) {
    must(`publish ${name}`, await deno(args, { cwd: root + folder, env: { JSR_URL: url } }));
    if (published.includes(name)) console.log(`ok  deno publish: ${name}`);
    else problems.push(`${name} has not reached the registry`);
  }
}

/** An empty project with an empty cache. */
function projectOf(setup: Setup, name: string, { url }: Registry): Project {
  const environment = { JSR_URL: url, DENO_DIR: `${setup.scratch}/${name}/.cache` };
  const project = new Project(setup, name, "@bq/", environment);
  project.makeForDeno({});
  return project;
}

/** The command needs no install, and fetches only what its URLs name. */
async function checkCommand(setup: Setup, registry: Registry): Promise<void> {
  const project = projectOf(setup, "command", registry);
  const command = [...RUN, "jsr:@bq/cli/bin"];
  const url = ["--url", setup.redisUrl];
  await project.expect("deno", [...command, "stats", "orders", ...url], ["orders.dlq"]);
  const fetched = names.filter((name) => registry.requests.includes(`/${name}/meta.json`));
  if (fetched.join() !== "@bq/core,@bq/redis,@bq/cli") project.say(`fetched ${fetched.join(", ")}`);
  const megabytes = await project.megabytesOf(".cache");
  if (megabytes < MAX_MEGABYTES) console.log(`ok  command: ${megabytes} MB in the cache`);
  else project.say(`${megabytes} MB in the cache, limit ${MAX_MEGABYTES} MB`);
  await checkSqlClients(project, Deno.execPath(), command);
}

/** Follows the README as the registry shows it. */
async function checkReadme({ url }: Registry): Promise<void> {
  const readme = forRegistry(readTexts(), "https://example.com/owner/bq").get("README.md")!;
  await checkQuickStart(readme, scratch, { JSR_URL: url, DENO_DIR: `${scratch}/command/.cache` });
}

async function checkPackages(setup: Setup, registry: Registry): Promise<void> {
  const project = projectOf(setup, "packages", registry);
  await project.expect("deno", ["add", "jsr:@bq/core"]);
  project.write("core.ts", `import { memory } from "@bq/core";\nconsole.log(memory().name);\n`);
  await project.expect("deno", ["run", "core.ts"], ["memory"]);
  await project.expect("deno", ["add", ...names.slice(1).map((name) => `jsr:${name}`)]);
  await project.expect("deno", [...RUN, "--check", "main.ts"], HANDLED);
  const spoken = CLIENTS.map((client) => `${client}: speaks`);
  await project.expect("deno", [...RUN, "clients.js"], spoken);
}

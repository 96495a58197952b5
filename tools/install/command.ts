/**
 * Checks that the CLI works once installed from its tarball, under both of its names, `bq` and
 * `babelqueue`: on Node, Bun and Deno, compiled by Bun, and alongside a core from a git URL.
 *
 * @module
 */

import { expectPage } from "./git_command.ts";
import { checkLoadedFiles } from "./loaded_files.ts";
import { Project, type Setup } from "./project.ts";

const BIN = "node_modules/.bin/bq";
const LONG_BIN = "node_modules/.bin/babelqueue";
const BABELQUEUE_COMPLETION = "complete -F __babelqueue_complete babelqueue";
/** A refused connection proves that the SQL client was loaded and tried to connect. */
const REFUSED = "ECONNREFUSED";
const ORDER_JSON = '{"order_id":1042}';

/**
 * Installs the core, the CLI, the Redis transport and one SQL client, as described in
 * `docs/getting-started/install.md`. Then publishes a message and peeks at it with each launcher.
 */
export async function checkCli(setup: Setup, tarballs: readonly string[]): Promise<void> {
  const project = new Project(setup, "command", "@bq/");
  await project.add("npm", [
    ...tarballs.filter((path) => /bq-(core|cli|redis)-\d/.test(path)),
    "pg@8",
  ]);
  project.write("bq.config.ts", renderConfigFile(setup));
  const publish = ["publish", "urn:babel:orders:created", '{"order_id":1042}', "-q", "installed"];
  await project.expectOutput(`${project.folder}/${BIN}`, publish, ["Published"]);
  const peek = ["peek", "installed"];
  await project.expectOnPlatform("node", [BIN, ...peek], [ORDER_JSON]);
  await project.expectOnPlatform("bun", [BIN, ...peek], [ORDER_JSON]);
  const permissions = ["--allow-net=127.0.0.1", "--allow-env", "--allow-read", "--allow-sys"];
  await project.expectOnPlatform("deno", ["run", ...permissions, "npm:@bq/cli/bq", ...peek], [
    ORDER_JSON,
  ]);
  await checkLoadedFiles(project, "@bq/");
  // The inspector's server and its demo are in chunks that only this kind of command loads.
  await expectPage(project, `${project.folder}/${BIN}`, ["demo"], "orders");

  // The completion script must register the name that started the CLI, or the one in `--name`.
  const completion = ["completion", "bash"];
  await project.expectOutput(`${project.folder}/${LONG_BIN}`, peek, [ORDER_JSON]);
  await project.expectOutput(`${project.folder}/${LONG_BIN}`, completion, [BABELQUEUE_COMPLETION]);
  await project.expectOutput(`${project.folder}/${BIN}`, completion, [
    "complete -F __bq_complete bq",
  ]);
  await project.expectOnPlatform("bun", [LONG_BIN, ...completion, "--name=babelqueue"], [
    BABELQUEUE_COMPLETION,
  ]);
  await project.expectOnPlatform(
    "deno",
    ["run", ...permissions, "npm:@bq/cli/babelqueue", ...peek],
    [
      ORDER_JSON,
    ],
  );

  // The RabbitMQ transport is not installed, so the CLI must say how to install it.
  const stats = await project.run(`${project.folder}/${BIN}`, [
    "stats",
    "--url=amqp://127.0.0.1:1",
  ]);
  if (stats.code !== 1 || !stats.output.includes("docs/getting-started/install.md")) {
    project.addProblem(`without @bq/rabbitmq: exit code ${stats.code}\n${stats.output}`);
  }

  // Run the compiled CLI in a project with nothing installed, where it has only what it embeds.
  const emptyProject = new Project(setup, "command-compiled", "@bq/");
  const executable = `${emptyProject.folder}/babelqueue`;
  const compileArgs = [
    "build",
    "--compile",
    "--compile-autoload-package-json",
    "node_modules/@bq/cli/bin.js",
  ];
  await project.expectOnPlatform("bun", [...compileArgs, "--outfile", executable]);
  await emptyProject.expectOutput(executable, [...peek, "--url", setup.redisUrl], [ORDER_JSON]);
  await project.expectOutput(executable, peek, [ORDER_JSON]);
  await emptyProject.expectOutput(executable, completion, [BABELQUEUE_COMPLETION]);
  await checkSqlClients(emptyProject, executable, [], {
    postgres: REFUSED,
    mysql: "'npm install mysql2'",
  });
}

/**
 * Checks which SQL clients the CLI can load, by running `workers` against a companion database on a
 * closed port. `expectedByScheme` maps the scheme of the database URL to the expected error text.
 */
export async function checkSqlClients(
  project: Project,
  program: string,
  args: readonly string[],
  expectedByScheme: Readonly<Record<string, string>> = { postgres: REFUSED, mysql: REFUSED },
): Promise<void> {
  const workersArgs = [...args, "workers", "--url", project.setup.redisUrl];
  for (const [scheme, expected] of Object.entries(expectedByScheme)) {
    const { output, seconds } = await project.run(program, [
      ...workersArgs,
      `--companion=${scheme}://127.0.0.1:${findClosedPort()}/bq`,
    ]);
    if (output.includes(expected)) {
      console.log(`ok  bq workers on ${scheme}: ${expected} (${seconds.toFixed(1)} s)`);
    } else project.addProblem(`${scheme}: missing ${expected}\n${output}`);
  }
}

function findClosedPort(): number {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  listener.close();
  return listener.addr.port;
}

/** Checks the CLI's tarball in a project that got the core and brokers from a git URL. */
export async function checkCliWithGitInstall(
  project: Project,
  installer: "npm" | "bun",
  tarballs: readonly string[],
): Promise<void> {
  await project.add(installer, tarballs.filter((path) => /bq-cli-\d/.test(path)));
  const statsArgs = ["stats", "beside-git", "--url", project.setup.redisUrl];
  const platform = installer === "npm" ? "node" : "bun";
  for (const bin of [BIN, LONG_BIN]) {
    await project.expectOnPlatform(platform, [bin, ...statsArgs], ["beside-git.dlq"]);
  }
}

function renderConfigFile({ redisUrl }: Setup): string {
  return `import { defineConfig } from "@bq/cli";
const url: string = ${JSON.stringify(redisUrl)};
export default defineConfig({ url });
`;
}

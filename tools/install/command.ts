/**
 * Checks the command, as `bq` and as `babelqueue`, after an install: on every platform, compiled by Bun, and beside a core from a git URL.
 *
 * @module
 */

import { Project, type Setup } from "./project.ts";

const BIN = "node_modules/.bin/bq";
const LONG_BIN = "node_modules/.bin/babelqueue";
const COMPLETES_LONG_NAME = "complete -F __babelqueue_complete babelqueue";
/** Only a client that was loaded gets this far. */
const REFUSED = "ECONNREFUSED";
const HELD = '{"order_id":1042}';

/** Installs the core, the command, Redis and one client of SQL, as `docs/getting-started/install.md` says. */
export async function checkCommand(setup: Setup, tarballs: readonly string[]): Promise<void> {
  const project = new Project(setup, "command", "@bq/");
  await project.add("npm", [
    ...tarballs.filter((path) => /bq-(core|cli|redis)-\d/.test(path)),
    "pg@8",
  ]);
  project.write("bq.config.ts", configOf(setup));
  const publish = ["publish", "urn:babel:orders:created", '{"order_id":1042}', "-q", "installed"];
  await project.expectOf(`${project.folder}/${BIN}`, publish, ["Published"]);
  const peek = ["peek", "installed"];
  await project.expect("node24", [BIN, ...peek], [HELD]);
  await project.expect("bun", [BIN, ...peek], [HELD]);
  const permissions = ["--allow-net=127.0.0.1", "--allow-env", "--allow-read", "--allow-sys"];
  await project.expect("deno", ["run", ...permissions, "npm:@bq/cli/bq", ...peek], [HELD]);

  const completion = ["completion", "bash"];
  await project.expectOf(`${project.folder}/${LONG_BIN}`, peek, [HELD]);
  await project.expectOf(`${project.folder}/${LONG_BIN}`, completion, [COMPLETES_LONG_NAME]);
  await project.expectOf(`${project.folder}/${BIN}`, completion, ["complete -F __bq_complete bq"]);
  await project.expect("bun", [LONG_BIN, ...completion, "--name=babelqueue"], [
    COMPLETES_LONG_NAME,
  ]);
  await project.expect("deno", ["run", ...permissions, "npm:@bq/cli/babelqueue", ...peek], [HELD]);

  const missing = await project.run(`${project.folder}/${BIN}`, [
    "stats",
    "--url=amqp://127.0.0.1:1",
  ]);
  if (missing.code !== 1 || !missing.output.includes("'npm install @bq/rabbitmq'")) {
    project.say(`without @bq/rabbitmq: exit code ${missing.code}\n${missing.output}`);
  }

  // Away from `node_modules`, the one file has only what is compiled into it.
  const away = new Project(setup, "command-compiled", "@bq/");
  const compiled = `${away.folder}/babelqueue`;
  const compile = [
    "build",
    "--compile",
    "--compile-autoload-package-json",
    "node_modules/@bq/cli/bin.js",
  ];
  await project.expect("bun", [...compile, "--outfile", compiled]);
  await away.expectOf(compiled, [...peek, "--url", setup.redisUrl], [HELD]);
  await project.expectOf(compiled, peek, [HELD]);
  await away.expectOf(compiled, completion, [COMPLETES_LONG_NAME]);
  await checkSqlClients(away, compiled, [], {
    postgres: REFUSED,
    mysql: "'npm install mysql2'",
  });
}

/** Checks what the command says of a companion in SQL on a closed port, by the scheme of its URL. */
export async function checkSqlClients(
  project: Project,
  program: string,
  args: readonly string[],
  answers: Readonly<Record<string, string>> = { postgres: REFUSED, mysql: REFUSED },
): Promise<void> {
  const workers = [...args, "workers", "--url", project.setup.redisUrl];
  for (const [scheme, answer] of Object.entries(answers)) {
    const { output, seconds } = await project.run(program, [
      ...workers,
      `--companion=${scheme}://127.0.0.1:${closedPort()}/bq`,
    ]);
    if (output.includes(answer)) {
      console.log(`ok  bq workers on ${scheme}: ${answer} (${seconds.toFixed(1)} s)`);
    } else project.say(`${scheme}: missing ${answer}\n${output}`);
  }
}

function closedPort(): number {
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  listener.close();
  return listener.addr.port;
}

/** Adds the command's tarball to a project whose core came from a git URL, with the brokers in it. */
export async function checkCommandBesideGitUrl(
  project: Project,
  installer: "npm" | "bun",
  tarballs: readonly string[],
): Promise<void> {
  await project.add(installer, tarballs.filter((path) => /bq-cli-\d/.test(path)));
  const stats = ["stats", "beside-git", "--url", project.setup.redisUrl];
  const platform = installer === "npm" ? "node22" : "bun";
  for (const bin of [BIN, LONG_BIN]) {
    await project.expect(platform, [bin, ...stats], ["beside-git.dlq"]);
  }
}

function configOf({ redisUrl }: Setup): string {
  return `import { defineConfig } from "@bq/cli";
const url: string = ${JSON.stringify(redisUrl)};
export default defineConfig({ url });
`;
}

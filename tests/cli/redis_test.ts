/**
 * Tests `bq` (`cli/`) against a real Redis, and as a child process.
 *
 * Exit code 4 means that the broker is unreachable. `hunter22` is a password.
 *
 * @module
 * @level short
 */

import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { createServer, type Socket } from "node:net";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { absentPlatforms, test } from "../fixtures/harness.ts";
import { assertExitCode, programOn, runBq, Running, valuesIn } from "./command.ts";
import { runIncidentCommands } from "./incident_scenario.ts";
import { pageAt, processTests } from "./processes.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

for (const layout of ["", "?layout=zset"]) {
  test(`the commands inspect and repair dead letters on Redis${layout}`, () => {
    const url = broker().url + layout;
    const queue = `q-${crypto.randomUUID()}`;
    return runIncidentCommands({ url, queue, transport: redis(url) }, runBq, false);
  }, { ignore });
}

processTests("deno", broker, ignore);

test(
  "a refused login exits with 4 and hides the password, and --url overrides BQ_URL",
  async () => {
    const env = { BQ_URL: broker().url.replace(/\/\/(.*@)?/, "//nobody:hunter22@") };
    assert.doesNotMatch(assertExitCode(await runBq(["stats"], { env }), 4).stderr, /hunter22/);
    const [firstFinding] = valuesIn(assertExitCode(await runBq(["doctor", "--json"], { env }), 4));
    assert.equal(firstFinding.check, "login");

    assertExitCode(await runBq(["stats", "--url", broker().url], { env }));
  },
  { ignore },
);

test("a command exits with 4 if the broker does not respond or is down", async () => {
  // The server accepts connections, but never responds.
  const sockets: Socket[] = [];
  const server = createServer((socket) => sockets.push(socket.on("error", () => {})));
  await new Promise<void>((listening) => server.listen(0, "127.0.0.1", listening));
  const env = { BQ_URL: `redis://127.0.0.1:${(server.address() as { port: number }).port}` };
  assert.match(
    assertExitCode(await runBq(["stats", "--timeout", "0.2"], { env }), 4).stderr,
    /gave up waiting for a response/,
  );

  // The server goes down.
  for (const socket of sockets) socket.destroy();
  await new Promise((closed) => server.close(closed));
  // The command exits at the first refused connection, without waiting for its 900 s timeout.
  const refused = assertExitCode(await runBq(["peek", "q", "--timeout", "900"], { env }), 4);
  assert.match(refused.stderr, /^error: .*(ECONNREFUSED|refused).*\n$/);
  assert.match(assertExitCode(await runBq(["doctor"], { env }), 4).stdout, /connection[^]*cure/);
}, { sanitize: false });

test("--help imports neither a broker client nor the web server", async () => {
  // The hook prints the URL of every module that Node loads.
  const script = `
    import { registerHooks } from "node:module";
    registerHooks({ load: (url, context, next) => (console.error(url), next(url, context)) });`;
  const [node, ...rest] = programOn("node");
  const hooked = [node!, "--import", `data:text/javascript,${encodeURIComponent(script)}`, ...rest];
  const { stderr } = assertExitCode(await new Running([...hooked, "--help"]).ended);
  assert.match(stderr, /commander/);
  assert.doesNotMatch(stderr, /transports\/(?!kit|memory)|hono|ioredis|log-update/);
}, { ignore: absentPlatforms("node") });

test("on Bun, completion prints a script, and complete suggests a subcommand", async () => {
  const run = async (...args: string[]) =>
    assertExitCode(await new Running([...programOn("bun"), ...args]).ended).stdout;
  assert.match(await run("completion", "bash"), /complete .*bq/);
  assert.match(await run("complete", "--", "dlq", "re"), /^redrive\t/);
});

test("demo serves sample queues without a broker, and exits with 0 on SIGINT", async () => {
  const running = new Running([...programOn("deno"), "demo", "--port", "0"]);
  try {
    assert.match(await pageAt(await running.prints(/^http.*\n/)), /orders/);
  } finally {
    running.interrupt();
  }
  assertExitCode(await running.ended);
});

/**
 * Tests how a NestJS service ends (`nestjs/worker.ts`, `nestjs/hook_order.ts`), as a real process on
 * a real Redis. The service is `programs/service.ts`.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import * as brokers from "../fixtures/brokers/mod.ts";
import { currentPlatform } from "../fixtures/child.ts";
import { URN } from "../fixtures/client.ts";
import { child, test } from "../fixtures/harness.ts";
import { outputOfServices } from "../fixtures/service.ts";
import { root } from "../../tools/shell.ts";

const OPTIONS = { ignore: await brokers.absentRedis() };
let server: brokers.RunningBroker;
brokers.aroundFile(async () => {
  if (!OPTIONS.ignore) server = await brokers.startRedis();
}, () => server?.stop());

const platform = currentPlatform();
const newQueue = () => `orders-${crypto.randomUUID()}`;

function argsFor(url: string, queue: string, traits: readonly string[]): string[] {
  const permissions = ["--allow-net=127.0.0.1", "--allow-env", "--allow-read", "--allow-run"];
  const flags = platform === "deno" ? ["run", "--quiet", ...permissions] : [];
  return [...flags, "tests/nestjs/programs/service.ts", url, queue, ...traits];
}

test(
  "after SIGTERM, the handler finishes before any pool closes, and all can publish",
  async () => {
    const queue = newQueue();
    const bq = new BabelQueue(redis(server.url), { queue });
    try {
      await bq.publish(URN, {});
      const service = { platform, args: argsFor(server.url, queue, ["hooks"]), cwd: root };

      const printed = await outputOfServices([service], (text) => text.includes("handler started"));

      const closes = Array(3).fill("pool closed");
      assert.deepEqual(printed.trim().split("\n"), [
        "handler started",
        "handler finished",
        ...closes,
      ]);
      const { ready, inFlight } = await bq.size();
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
      // The handler has published one message, and each pool's last hook another.
      assert.equal((await bq.size(`${queue}-audit`)).ready, 4);
    } finally {
      await bq.close();
    }
  },
  OPTIONS,
);

test("without a listener for SIGTERM, a warning names enableShutdownHooks", async () => {
  const service = { platform, args: argsFor(server.url, newQueue(), []), cwd: root };
  const printed = await outputOfServices([service], (text) => text.includes("warn: "));
  assert.match(printed, /^warn: .*enableShutdownHooks/);
}, OPTIONS);

for (
  const { what, traits, expected } of [
    {
      what: "shuts Nest down and exits with 1",
      traits: ["hooks"],
      expected: { code: 1, closes: 3 },
    },
    { what: "exits with 1 without hooks", traits: [], expected: { code: 1, closes: 0 } },
    {
      what: "exits with 1 although another listener exits with 0",
      traits: ["exitsWithZero"],
      expected: { code: 1, closes: 0 },
    },
    {
      what: "is left to onFatalError",
      traits: ["hooks", "onFatalError"],
      expected: { code: 7, closes: 0 },
    },
  ]
) {
  test(`a wrong password is logged, and ${what}`, async () => {
    const url = server.url.replace("//", "//nobody:hidden-word@");

    const { code, stdout, stderr } = await child(platform, argsFor(url, newQueue(), traits));

    assert.match(stdout, /^error: The worker has stopped: .*WRONGPASS/m, stdout + stderr);
    assert.doesNotMatch(stdout + stderr, /hidden-word/);
    assert.deepEqual({ code, closes: stdout.split("pool closed").length - 1 }, expected);
  }, OPTIONS);
}

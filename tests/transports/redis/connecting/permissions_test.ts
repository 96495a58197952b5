/**
 * Tests the "Permissions" section of `docs/brokers/redis.md` against a real server, and the errors
 * for a missing permission (`transports/redis/errors.ts`).
 *
 * _Crash marks_ count the crashes of each message, in a separate key (`lua/parts/crashes.lua`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { diagnose } from "@bq/core/operations";
import { redis, type RedisTransport } from "@bq/redis";
import * as scripts from "../../../../transports/redis/lua/scripts.ts";
import { assertExitCode, runBq } from "../../../cli/command.ts";
import { testErasure } from "../../../features/operations/erasure_on_broker.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { randomBytes } from "../fixture.ts";
import { redisHarness } from "../harness.ts";
import { readInfoCounter } from "../counters.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const URN = "urn:babel:orders:created";
const DOCS = readFileSync(new URL("../../../../docs/brokers/redis.md", import.meta.url), "utf8");
const PERMISSIONS = /\n## Permissions\n([^]*?)\n## /.exec(DOCS)?.[1] ?? "";
const DOCUMENTED_ACL_RULES = /ACL SETUSER \S+ (.+)/.exec(PERMISSIONS)?.[1] ?? "";
const CONTEXT = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };

test("the Permissions section lists every command that the transport sends", () => {
  const documented = new Set(PERMISSIONS.match(/\b[A-Z]{3,}\b/g));
  const sources = Object.values(scripts)
    .map(({ source }) => source).join("\n");
  const scriptCommands = [...sources.matchAll(/redis\.p?call\('([A-Z]+)'/g)].map((match) =>
    match[1]!
  );
  // This loose bound only shows that the pattern still matches the scripts.
  assert.ok(scriptCommands.length > 20, `found only ${scriptCommands.length} calls in the scripts`);
  const sent = [
    ...scriptCommands,
    "ZCARD",
    "LLEN",
    "ECHO",
    "EVAL",
    "EVALSHA",
    "BLPOP",
    "EXPIRE",
    "ZRANGE",
    "BLMOVE",
    "WAIT",
    "AUTH",
    "ASKING",
    "CLUSTER",
    "SENTINEL",
    "SUBSCRIBE",
  ];
  assert.deepEqual([...new Set(sent)].filter((command) => !documented.has(command)), []);
});

/** Waits for the next `INFO` with which the transport periodically checks the server's role. */
async function waitForRoleCheck(): Promise<void> {
  const server = await RespClient.connect(broker().port);
  // Reading the counter is an `INFO` call too, so those calls are subtracted.
  let ownCalls = 0;
  const countRoleChecks = async (): Promise<number> => {
    const allCalls = await readInfoCounter(server, "commandstats", /^cmdstat_info:calls=(\d+)/);
    const roleChecks = allCalls - ownCalls;
    ownCalls++;
    return roleChecks;
  };
  try {
    const before = await countRoleChecks();
    await eventually(async () => await countRoleChecks() > before);
  } finally {
    await server.close();
  }
}

for (const layout of ["zset", "legacy"] as const) {
  test(
    `the documented ACL user can publish, extend, retry, dead-letter and peek without a warning (${layout})`,
    async () => {
      const rules = layout === "zset"
        ? DOCUMENTED_ACL_RULES
        : DOCUMENTED_ACL_RULES.replace("~queues:", "~");
      assert.match(rules, /~(queues:)?orders\*/);
      const server = await RespClient.connect(broker().port);
      await server.call("ACL", "SETUSER", `${layout}-worker`, "reset", ...rules.split(" "));
      await server.close();
      const url = `redis://${layout}-worker:secret@127.0.0.1:${broker().port}`;
      const consoleWarnings: unknown[] = [];
      const { warn } = console;
      console.warn = (...what: unknown[]) => consoleWarnings.push(...what);
      try {
        const transport = redis({ url, layout });
        let aheadMs = 0;
        const clock = { ...systemClock, now: () => Date.now() + aheadMs };
        const bq = new BabelQueue(transport, {
          queue: "orders",
          deadLetter: true,
          maxAttempts: 2,
          clock,
        });
        let calls = 0;
        bq.handle(URN, async ({ fails }) => {
          calls++;
          if (calls === 1) await waitForRoleCheck();
          if (fails) throw new Error("asked to");
        });

        // Publish a message, and extend its lease.
        await bq.publish(URN, { fails: true });
        const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
        const subscription = await transport.subscribe("orders", options);
        const [delivery] = await subscription.receive(1, 0);
        aheadMs = 10_000;
        const extendedUntilMs = await subscription.extend!(delivery!);
        assert.ok(
          extendedUntilMs! > delivery!.leaseUntilMs!,
          `extend() moved the lease from ${delivery!.leaseUntilMs} to ${extendedUntilMs}`,
        );
        await subscription.close();

        // The failing message runs twice and is dead-lettered. On zset, a delayed message runs too.
        if (layout === "zset") await bq.publish(URN, { fails: false }, { delayMs: 1_000 });
        const stop = new AbortController();
        const running = bq.run({ signal: stop.signal });
        const countDeadLetters = async (): Promise<number> =>
          (await transport.size("orders.dlq")).ready;
        await eventually(async () =>
          await countDeadLetters() === 1 && calls === (layout === "zset" ? 3 : 2)
        );
        stop.abort();
        await running;

        assert.equal((await Array.fromAsync(transport.peek("orders.dlq"))).length, 1);
        assert.equal(await transport.requeueUnexpiring("orders"), 0);
        await bq.close();
      } finally {
        console.warn = warn;
      }

      // Warnings about the failing handler are expected.
      const warnings = consoleWarnings.filter((what) =>
        !/^BabelQueue (failed: error=Error: asked to|deadLettered: reason=failed) /.test(
          String(what),
        )
      );
      assert.deepEqual(warnings, []);
    },
    { ignore },
  );
}

/** Returns the commands in the documented table's rows for these users, as ACL rules. */
function rulesOfRows(...users: string[]): string[] {
  return users.flatMap((user) => {
    const row = new RegExp(`^\\| ${user} +\\|.*?\`(.*?)\``, "m").exec(PERMISSIONS);
    assert.ok(row, `the table has no row for '${user}'`);
    return row[1]!.split(" ").map((command) => `+${command}`);
  });
}

for (const layout of ["zset", "legacy"] as const) {
  const name = `redis, ${layout}, with a tool's ACL`;
  testErasure(name, () => redisHarness({ broker: broker(), layout }), {
    removes: "everywhere",
    ...(layout === "zset" && { delays: true }),
    async toolTransport(queue) {
      const commands = rulesOfRows(
        "every client",
        "a tool",
        "a tool that lists",
        "a tool that removes",
      );
      const keys = [`~${queue}*`, `~queues:${queue}*`];
      const server = await RespClient.connect(broker().port);
      await server.call("ACL", "SETUSER", "tool", "reset", "on", ">secret", ...keys, ...commands);
      await server.close();
      return redis({ url: `redis://tool:secret@127.0.0.1:${broker().port}`, layout });
    },
    ignore,
  });
}

test("an erasure does not exit with 0 if the ACL hides the dead-letter queue", async () => {
  const bq = new BabelQueue(redis(broker().url));
  await bq.publish(URN, { customer: 4711 }, { queue: "hidden.dlq" }).finally(() => bq.close());
  const server = await RespClient.connect(broker().port);
  const keys = ["~hidden", "~hidden:*", "~{bq:companion}:*"];
  await server.call("ACL", "SETUSER", "no-letters", "on", ">secret", "+@all", ...keys);
  await server.close();
  const url = `redis://no-letters:secret@127.0.0.1:${broker().port}`;
  const ran = await runBq(["erase", "hidden", "--where", "data.customer:4711", "--yes"], {
    env: { BQ_URL: url, BQ_COMPANION: url },
  });
  assert.match(assertExitCode(ran, 3).stderr, /^error: queue 'hidden.dlq': /m);
}, { ignore });

/** The keys that release 0.3.0 needed for a queue `Q`. */
const FORMER_KEYS = {
  legacy: ["", ":processing", ":processing:deadlines"].map((suffix) => `Q${suffix}`),
  zset: ["", ":reserved", ":reserved:scratch", ":delayed", ":notify*"].map((suffix) =>
    `queues:Q${suffix}`
  ),
};

for (const layout of ["zset", "legacy"] as const) {
  test(
    `a worker without access to the crash marks keeps working, and warns once (${layout})`,
    async () => {
      const keys = FORMER_KEYS[layout].flatMap((key) =>
        ["narrow", "narrow.dlq"].map((queue) => `~${key.replace("Q", queue)}`)
      );
      const server = await RespClient.connect(broker().port);
      await server.call("ACL", "SETUSER", `${layout}-narrow`, "on", ">secret", "+@all", ...keys);
      const url = `redis://${layout}-narrow:secret@127.0.0.1:${broker().port}`;
      const warnings: { code: string; message: string }[] = [];
      let aheadMs = 0;
      const createClient = (): BabelQueue =>
        new BabelQueue(redis({ url, layout }), {
          queue: "narrow",
          deadLetter: true,
          clock: { ...systemClock, now: () => Date.now() + aheadMs },
          onEvent: (event) => {
            if (event.type === "warning") warnings.push(event);
          },
        });
      const bq = createClient();
      const tool = createClient();
      const crashing = redis({ url, layout });
      try {
        const handled: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.push(n));
        await bq.publish(URN, { n: 0 });

        // Message 0 is reserved and never settled. Its lease expires, and the worker recovers it.
        await crashing.open(CONTEXT);
        const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
        const subscription = await crashing.subscribe("narrow", options);
        assert.equal((await subscription.receive(1, 0)).length, 1);
        aheadMs = 3_600_000;
        const running = bq.run({ concurrency: 2 });
        await Promise.race([running, eventually(() => handled.length === 1)]);

        // Message 1 arrives while the worker waits on its blocking connection.
        await eventually(async () =>
          await readInfoCounter(server, "clients", /^blocked_clients:(\d+)/) > 0
        );
        await bq.publish(URN, { n: 1 });
        await Promise.race([running, eventually(() => handled.length === 2)]);
        await bq.stop();
        assert.deepEqual(
          { handled, codes: warnings.map(({ code }) => code), size: await bq.size() },
          {
            handled: [0, 1],
            codes: ["promiseLimited"],
            size: { ready: 0, delayed: 0, inFlight: 0 },
          },
        );
        assert.match(warnings[0]!.message, /is denied access to the key '\S*narrow:\w+:crashes'/);

        // The admin operations work too, and `diagnose()` reports the missing permission.
        assert.equal(await (bq.transport as RedisTransport).requeueUnexpiring("narrow"), 0);
        const findings = await diagnose(tool, { queues: ["narrow"] });
        const permissionFindings = findings.filter(({ check }) => check === "permissions");
        assert.deepEqual(permissionFindings.map(({ level }) => level), ["warning"]);
        assert.match(permissionFindings[0]!.message, /:crashes'/);
      } finally {
        await Promise.all([bq.close(), tool.close(), crashing.close(), server.close()]);
      }
    },
    { ignore },
  );
}

/** Asserts that opening the transport or its first receive fails with a fatal error. */
async function assertFailsFatally(transport: RedisTransport, message: RegExp): Promise<void> {
  try {
    await assert.rejects(async () => {
      await transport.open(CONTEXT);
      const { signal } = new AbortController();
      const options = { prefetch: 1, receiving: signal, lost: () => {} };
      await (await transport.subscribe("orders", options)).receive(1, 0);
    }, { code: "connection", fatal: true, message });
  } finally {
    await transport.close();
  }
}

const FORBIDDEN_COMMANDS = [
  {
    command: "evalsha",
    names: "the command",
    error: /Cannot receive from 'orders': NOPERM .*'evalsha'/,
  },
  // A script runs this command, and not every server reports which command it refused to a script.
  {
    command: "zcount",
    names: "the command or the docs",
    error: /Cannot receive from 'orders': .*(zcount|'Permissions')/,
  },
];
for (const { command, names, error } of FORBIDDEN_COMMANDS) {
  test(
    `if ${command} is forbidden, receive() rejects with a fatal error that names ${names}`,
    async () => {
      const server = await RespClient.connect(broker().port);
      const user = `no-${command}`;
      await server.call("ACL", "SETUSER", user, "on", ">secret", "~*", "+@all", `-${command}`);
      await assertFailsFatally(
        redis(`redis://${user}:secret@127.0.0.1:${broker().port}?laravel=1`),
        error,
      );
      await server.close();
    },
    { ignore },
  );
}

test("a server in protected mode causes a fatal error that quotes the server's reply", async () => {
  // Protected mode accepts loopback clients, so the test imitates the refusal.
  const denying = createServer((socket) => {
    socket.on("error", () => {}).resume();
    socket.end("-DENIED Redis is running in protected mode because protected mode is enabled\r\n");
  });
  await new Promise<void>((resolve) => denying.listen(0, "127.0.0.1", resolve));
  const { port } = denying.address() as { port: number };
  await assertFailsFatally(
    redis(`redis://127.0.0.1:${port}`),
    /Cannot connect to Redis: DENIED .*protected mode/,
  );
  await new Promise((resolve) => denying.close(resolve));
});

/**
 * The documented permissions, and the errors when one is missing.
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
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { randomBytes } from "../fixture.ts";
import { readInfoCounter } from "../counters.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const URN = "urn:babel:orders:created";
const DOCS = readFileSync(new URL("../../../../docs/brokers/redis.md", import.meta.url), "utf8");
const PERMISSIONS = /\n## Permissions\n([^]*?)\n## /.exec(DOCS)?.[1] ?? "";
const RULES = /ACL SETUSER \S+ (.+)/.exec(PERMISSIONS)?.[1] ?? "";
const CONTEXT = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };

test("the documentation names every command that is sent", () => {
  const named = new Set(PERMISSIONS.match(/\b[A-Z]{3,}\b/g));
  const sources = Object.values(scripts)
    .map(({ source }) => source).join("\n");
  const called = [...sources.matchAll(/redis\.p?call\('([A-Z]+)'/g)].map((match) => match[1]!);
  assert.ok(called.length > 20);
  const sent = [
    ...called,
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
  assert.deepEqual([...new Set(sent)].filter((command) => !named.has(command)), []);
});

/** Waits for the `INFO` that a client sends at intervals. */
async function untilRoleCheck(): Promise<void> {
  const server = await RespClient.connect(broker().port);
  let own = 0;
  const checks = async (): Promise<number> =>
    await readInfoCounter(server, "commandstats", /^cmdstat_info:calls=(\d+)/) - own++;
  try {
    const before = await checks();
    await eventually(async () => await checks() > before);
  } finally {
    await server.close();
  }
}

for (const layout of ["zset", "legacy"] as const) {
  test(`the documented user can do everything without a warning, ${layout}`, async () => {
    const rules = layout === "zset" ? RULES : RULES.replace("~queues:", "~");
    assert.match(rules, /~(queues:)?orders\*/);
    const server = await RespClient.connect(broker().port);
    await server.call("ACL", "SETUSER", `${layout}-worker`, "reset", ...rules.split(" "));
    await server.close();
    const url = `redis://${layout}-worker:secret@127.0.0.1:${broker().port}`;
    const warned: unknown[] = [];
    const { warn } = console;
    console.warn = (...what: unknown[]) => warned.push(...what);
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
        if (calls === 1) await untilRoleCheck();
        if (fails) throw new Error("asked to");
      });
      await bq.publish(URN, { fails: true });
      const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
      const subscription = await transport.subscribe("orders", options);
      const [delivery] = await subscription.receive(1, 0);
      aheadMs = 10_000;
      assert.ok((await subscription.extend!(delivery!))! > delivery!.leaseUntilMs!);
      await subscription.close();
      if (layout === "zset") await bq.publish(URN, { fails: false }, { delayMs: 1_000 });
      const stop = new AbortController();
      const work = bq.run({ signal: stop.signal });
      const dead = async (): Promise<number> => (await transport.size("orders.dlq")).ready;
      await eventually(async () => await dead() === 1 && calls === (layout === "zset" ? 3 : 2));
      stop.abort();
      await work;
      assert.equal((await Array.fromAsync(transport.peek("orders.dlq"))).length, 1);
      assert.equal(await transport.requeueUnexpiring("orders"), 0);
      await bq.close();
    } finally {
      console.warn = warn;
    }
    const warnings = warned.filter((what) =>
      !/failed|dead-letter|deadLettered/i.test(String(what))
    );
    assert.deepEqual(warnings, []);
  }, { ignore });
}

/** The keys that release 0.3.0 needed for a queue `Q`. */
const FORMER_KEYS = {
  legacy: ["", ":processing", ":processing:deadlines"].map((end) => `Q${end}`),
  zset: ["", ":reserved", ":reserved:scratch", ":delayed", ":notify*"].map((end) =>
    `queues:Q${end}`
  ),
};

for (const layout of ["zset", "legacy"] as const) {
  test(
    `a user without the key of the crash marks works on and gets one warning, ${layout}`,
    async () => {
      const keys = FORMER_KEYS[layout].flatMap((key) =>
        ["narrow", "narrow.dlq"].map((queue) => `~${key.replace("Q", queue)}`)
      );
      const server = await RespClient.connect(broker().port);
      await server.call("ACL", "SETUSER", `${layout}-narrow`, "on", ">secret", "+@all", ...keys);
      const url = `redis://${layout}-narrow:secret@127.0.0.1:${broker().port}`;
      const warnings: { code: string; message: string }[] = [];
      let aheadMs = 0;
      const clientOf = (): BabelQueue =>
        new BabelQueue(redis({ url, layout }), {
          queue: "narrow",
          deadLetter: true,
          clock: { ...systemClock, now: () => Date.now() + aheadMs },
          onEvent: (event) => void (event.type === "warning" && warnings.push(event)),
        });
      const [bq, tool] = [clientOf(), clientOf()];
      const crashing = redis({ url, layout });
      try {
        const handled: unknown[] = [];
        bq.handle(URN, ({ n }) => void handled.push(n));
        await bq.publish(URN, { n: 0 });
        // The lease of this delivery ends without a settle, so the worker's first reserve recovers it.
        await crashing.open(CONTEXT);
        const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
        assert.equal((await (await crashing.subscribe("narrow", options)).receive(1, 0)).length, 1);
        aheadMs = 3_600_000;
        const work = bq.run({ concurrency: 2 });
        await Promise.race([work, eventually(() => handled.length === 1)]);
        // This one comes to a worker that waits on its blocking connection.
        await eventually(async () =>
          await readInfoCounter(server, "clients", /^blocked_clients:(\d+)/) > 0
        );
        await bq.publish(URN, { n: 1 });
        await Promise.race([work, eventually(() => handled.length === 2)]);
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

        assert.equal(await (bq.transport as RedisTransport).requeueUnexpiring("narrow"), 0);
        const findings = await diagnose(tool, { queues: ["narrow"] });
        const rights = findings.filter(({ check }) => check === "permissions");
        assert.deepEqual(rights.map(({ level }) => level), ["warning"]);
        assert.match(rights[0]!.message, /:crashes'/);
      } finally {
        await Promise.all([bq.close(), tool.close(), crashing.close(), server.close()]);
      }
    },
    { ignore },
  );
}

async function refused(transport: RedisTransport, message: RegExp): Promise<void> {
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

test("a forbidden command is fatal, and named as far as the server names it", async () => {
  const server = await RespClient.connect(broker().port);
  const url = (user: string): string =>
    `redis://${user}:secret@127.0.0.1:${broker().port}?laravel=1`;
  const user = ["on", ">secret", "~*", "+@all"];
  await server.call("ACL", "SETUSER", "no-evalsha", ...user, "-evalsha");
  await refused(redis(url("no-evalsha")), /Cannot receive from 'orders': NOPERM .*'evalsha'/);
  await server.call("ACL", "SETUSER", "no-lindex", ...user, "-zcount");
  await refused(redis(url("no-lindex")), /Cannot receive from 'orders': .*(zcount|'Permissions')/);
  await server.close();
}, { ignore });

test("a server in protected mode is a fatal error with the server's text", async () => {
  // Protected mode accepts loopback clients, so the test imitates the refusal.
  const denying = createServer((socket) => {
    socket.on("error", () => {}).resume();
    socket.end("-DENIED Redis is running in protected mode because protected mode is enabled\r\n");
  });
  await new Promise<void>((resolve) => denying.listen(0, "127.0.0.1", resolve));
  const { port } = denying.address() as { port: number };
  await refused(
    redis(`redis://127.0.0.1:${port}`),
    /Cannot connect to Redis: DENIED .*protected mode/,
  );
  await new Promise((resolve) => denying.close(resolve));
});

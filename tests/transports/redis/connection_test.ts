/**
 * Connections that are silent, refused, or lead to a server that is not the master any more.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { setImmediate } from "node:timers";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisClient, type RedisOptions } from "@bq/redis";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { latin, latinText } from "../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  type Proxy,
  RespClient,
  startProxy,
  startRedis,
  startRedisSentinel,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { randomBytes } from "./fixture.ts";
import { runningMs, untilTimersEnd } from "../../fixtures/timers.ts";
import { readInfoCounter, untilBlocked } from "./counters.ts";

const URN = "urn:babel:orders:created";
const LAYOUTS = ["legacy", "zset"] as const;
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

/** A running worker with its handled messages and its events. */
interface Working {
  readonly bq: BabelQueue;
  readonly queue: string;
  readonly handled: Map<number, number>;
  readonly events: string[];
}

async function working(
  options: RedisOptions,
  run: (scenario: Working) => Promise<void>,
  handle: (n: number) => Promise<void> = async () => {},
  shutdownTimeoutMs: number = 30_000,
): Promise<void> {
  const queue = freshQueue();
  const events: string[] = [];
  const handled: Map<number, number> = new Map();
  const bq = new BabelQueue(redis(options), {
    queue,
    shutdownTimeoutMs,
    onEvent: (event) => {
      const { code = "", message = "", error } = event as {
        code?: string;
        message?: string;
        error?: Error;
      };
      events.push(`${event.type} ${code} ${message} ${error?.message ?? ""}`);
    },
  });
  bq.handle(URN, async (data) => {
    const { n } = data as { n: number };
    await handle(n);
    handled.set(n, (handled.get(n) ?? 0) + 1);
  });
  const stop = new AbortController();
  await bq.publish(URN, { n: -1 });
  const running = bq.run({ signal: stop.signal });
  try {
    await eventually(() => handled.has(-1));
    await run({ bq, queue, handled, events });
  } finally {
    stop.abort();
    await Promise.allSettled([running]);
    await bq.close();
  }
}

async function withProxy(
  run: (proxy: Proxy) => Promise<void>,
  port = broker().port,
): Promise<void> {
  const proxy = await startProxy(port);
  try {
    await run(proxy);
  } finally {
    await proxy.close();
  }
}

for (const layout of LAYOUTS) {
  test(`a worker recovers from a peer that accepts and stays silent, ${layout}`, async () => {
    await withProxy((proxy) =>
      working({ url: `redis://127.0.0.1:${proxy.port}`, layout }, async ({ queue, handled }) => {
        const side = new BabelQueue(redis({ url: broker().url, layout }), { queue });
        proxy.stall();
        proxy.cut();
        for (let n = 0; n < 10; n++) await side.publish(URN, { n });
        await side.close();
        // Connections that open now stay silent forever.
        await eventually(() => proxy.connections > 0);
        proxy.resumeNew();
        await eventually(() => handled.size === 11, { timeoutMs: 40_000 });
      })
    );
  }, { ignore, timeoutMs: 90_000 });

  test(
    `a worker leaves a master that becomes a replica and keeps its sockets, ${layout}`,
    async () => {
      const [a, b] = await Promise.all([startRedis({ own: true }), startRedis({ own: true })]);
      const admin = await RespClient.connect(a.port);
      try {
        await withProxy(
          (proxy) =>
            working({ url: `redis://127.0.0.1:${proxy.port}`, layout }, async (scenario) => {
              await admin.call("REPLICAOF", "127.0.0.1", `${b.port}`);
              proxy.lead(b.port);
              await Promise.all(
                Array.from({ length: 5 }, (_, n) => scenario.bq.publish(URN, { n })),
              );
              await eventually(() => scenario.handled.size === 6);
              assert.ok(
                scenario.events.some((event) => /^disconnected .*(replica|READONLY)/.test(event)),
              );
            }),
          a.port,
        );
        // An idle worker writes nothing, and still detects the change.
        await admin.call("REPLICAOF", "NO", "ONE");
        await withProxy(
          (proxy) =>
            working(
              { url: `redis://127.0.0.1:${proxy.port}`, layout },
              async ({ queue, handled }) => {
                await admin.call("REPLICAOF", "127.0.0.1", `${b.port}`);
                proxy.lead(b.port);
                const side = new BabelQueue(redis({ url: b.url, layout }), { queue });
                await side.publish(URN, { n: 1 });
                await side.close();
                await eventually(() => handled.has(1));
              },
            ),
          a.port,
        );
      } finally {
        await admin.close();
        await Promise.all([a.stop(), b.stop()]);
      }
    },
    { ignore, timeoutMs: 90_000 },
  );

  test(`an acknowledgement that is refused for a moment is tried again, ${layout}`, async () => {
    const server = await startRedis({ conf: [["min-replicas-to-write", "0"]] });
    const admin = await RespClient.connect(server.port);
    const { promise: go, resolve: letGo } = Promise.withResolvers<void>();
    let begun = 0;
    const refusedAcks = (): Promise<number> =>
      readInfoCounter(admin, "commandstats", /^cmdstat_[lz]rem:.*rejected_calls=(\d+)/);
    try {
      await working({ url: server.url, layout, retryAfterMs: 60_000 }, async (scenario) => {
        for (let n = 0; n < 5; n++) await scenario.bq.publish(URN, { n });
        await eventually(() => begun > 0);
        await refuseWrites(admin, true);
        letGo();
        await eventually(async () => await refusedAcks() >= 3 * begun);
        await refuseWrites(admin, false);
        await eventually(async () => (await flight(server.url, layout, scenario.queue)) === 0);
        assert.deepEqual([...scenario.handled.values()], [1, 1, 1, 1, 1, 1]);
        assert.ok(!scenario.events.some((event) => /^settleFailed|^expired/.test(event)));
      }, (n) => n < 0 ? Promise.resolve() : (begun++, go));
    } finally {
      await admin.close();
      await server.stop();
    }
  }, { ignore, timeoutMs: 90_000 });

  test(`close() ends within its timeout while the peer is silent, ${layout}`, async () => {
    await withProxy(async (proxy) => {
      await working(
        { url: `redis://127.0.0.1:${proxy.port}`, layout },
        async ({ bq, events }) => {
          await eventually(() => events.some((event) => /^handled/.test(event)));
          if (layout === "zset") await untilBlocked(broker().port);
          proxy.stall();
          await bq.publish(URN, { n: 1 }, { timeoutMs: 200 }).catch(() => {});
          assert.ok(await runningMs(() => bq.close()) < 8_000);
          proxy.resume();
        },
        undefined,
        2_000,
      );
    });
  }, { ignore });
}

test("a publish that a replica refuses is sent again, although its reply comes late", async () => {
  const server = await startRedis({ own: true });
  const inner = await RespClient.connect(server.port);
  let dials = 0;
  const client: RedisClient = {
    async call(args) {
      const dial = dials;
      const [reply] = await Promise.allSettled([inner.call(...args)]);
      if (args[1] === "late") await new Promise((resolve) => setImmediate(resolve));
      if (dial !== dials) throw new Error("Connection is closed.");
      if (reply.status === "rejected") throw reply.reason;
      return reply.value as never;
    },
    redial() {
      dials++;
      void inner.call("REPLICAOF", "NO", "ONE");
    },
  };
  const transport = redis({ client });
  try {
    await transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit() {} });
    await inner.call("REPLICAOF", "127.0.0.1", `${broker().port}`);
    const queues = ["early", "late"];
    const outcomes = await Promise.all(
      queues.map((queue) => transport.publish(queue, [{ body: latin("{}") }])),
    );
    assert.deepEqual(outcomes.flat(), [{ status: "confirmed" }, { status: "confirmed" }]);
    assert.equal(dials, 1);
    for (const queue of queues) assert.equal(await inner.call("LLEN", queue), 1);
  } finally {
    await transport.close();
    await inner.close();
    await server.stop();
  }
}, { ignore });

test("the message behind one that is too large is not uncertain", async () => {
  const server = await startRedis({ conf: [["proto-max-bulk-len", "1mb"]] });
  const transport = redis(server.url);
  try {
    await transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit() {} });
    const messages = [{ body: new Uint8Array(1_048_577) }, { body: latin("{}") }];
    const outcomes = await transport.publish(freshQueue(), messages);
    // The server closes the connection, and its reason may get lost with it.
    assert.match(
      outcomes.map(({ status }) => status).join(),
      /^failed,confirmed$|^uncertain,failed$/,
    );
  } finally {
    await transport.close();
    await server.stop();
  }
}, { ignore });

/** No replica is there, so that every write is refused with NOREPLICAS. */
async function refuseWrites(admin: RespClient, refuse: boolean): Promise<void> {
  await admin.call("CONFIG", "SET", "min-replicas-to-write", refuse ? "1" : "0");
}

async function flight(url: string, layout: "legacy" | "zset", queue: string): Promise<number> {
  const transport = redis({ url, layout });
  await transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} });
  try {
    const size = await transport.size(queue);
    return size.ready + (size.inFlight ?? 0);
  } finally {
    await transport.close();
  }
}

test(
  "a refused blocking wait warns and backs off, and messages still arrive",
  async () => {
    const server = await startRedis({ own: true });
    const admin = await RespClient.connect(server.port);
    try {
      const user = "idle-only";
      await admin.call("ACL", "SETUSER", user, "on", ">secret", "~*", "+@all", "-blpop");
      const url = `redis://${user}:secret@127.0.0.1:${server.port}`;
      await working({ url, layout: "zset" }, async ({ bq, handled, events }) => {
        const dialled = (): Promise<number> =>
          readInfoCounter(admin, "stats", /^total_connections_received:(\d+)/);
        await eventually(() => events.some((event) => /wakeConnectionFailed .*NOPERM/.test(event)));
        const startMs = systemClock.elapsed();
        const before = await dialled();
        await eventually(async () => await dialled() >= before + 4);
        // The three waits between these dials are at least 200, 400 and 800 ms.
        assert.ok(systemClock.elapsed() - startMs >= 1_300, "it backs off");
        await bq.publish(URN, { n: 1 });
        assert.ok(await runningMs(() => eventually(() => handled.has(1))) < 5_000);
      });
    } finally {
      await admin.close();
      await server.stop();
    }
  },
  { ignore },
);

test(
  "a silent blocking connection delays neither messages nor close()",
  async () => {
    const sockets: Set<Socket> = new Set();
    const silent = createServer((socket) => {
      sockets.add(socket.resume().on("error", () => {}));
    });
    await new Promise<void>((resolve) => silent.listen(0, "127.0.0.1", resolve));
    const server = await startRedis({ own: true });
    const admin = await RespClient.connect(server.port);
    try {
      await withProxy(async (proxy) => {
        const url = `redis://127.0.0.1:${proxy.port}`;
        await working({ url, layout: "zset" }, async ({ bq, handled, events }) => {
          await eventually(async () => {
            const clients = latinText(await admin.call("CLIENT", "LIST") as Uint8Array);
            const id = /^id=(\d+) .*cmd=blpop/m.exec(clients)?.[1];
            if (id === undefined) return false;
            proxy.lead((silent.address() as AddressInfo).port);
            return await admin.call("CLIENT", "KILL", "ID", id) === 1;
          });
          for (let n = 0; n < 3; n++) {
            const tookMs = await runningMs(async () => {
              await bq.publish(URN, { n });
              await eventually(() => handled.has(n));
            });
            assert.ok(tookMs < 5_000, "it polls meanwhile");
          }
          await eventually(() => events.some((event) => /wakeConnectionFailed/.test(event)));
          assert.ok(await runningMs(() => bq.close()) < 10_000, "it ends");
        });
      }, server.port);
    } finally {
      await admin.close();
      await server.stop();
      for (const socket of sockets) socket.destroy();
      await new Promise((resolve) => silent.close(resolve));
    }
  },
  { ignore },
);

test(
  "a worker reports a server at its client limit, and reconnects later",
  async () => {
    const server = await startRedis({ own: true });
    const admin = await RespClient.connect(server.port);
    try {
      await withProxy((proxy) =>
        working(
          { url: `redis://127.0.0.1:${proxy.port}`, layout: "zset" },
          async ({ bq, handled, events }) => {
            await admin.call("CONFIG", "SET", "maxclients", "1");
            proxy.cut();
            await eventually(() =>
              events.some((event) => /^receiveFailed .*max number of clients/.test(event))
            );
            await eventually(async () =>
              await readInfoCounter(admin, "stats", /^rejected_connections:(\d+)/) >= 4
            );
            assert.equal(events.filter((event) => /^disconnected/.test(event)).length, 1);
            await admin.call("CONFIG", "SET", "maxclients", "100");
            await bq.publish(URN, { n: 1 });
            await eventually(() => handled.has(1));
          },
        ), server.port);
    } finally {
      await admin.close();
      await server.stop();
    }
  },
  { ignore },
);

test("the client skips a silent Sentinel", () =>
  untilTimersEnd(async () => {
    const sentinel = await startRedisSentinel();
    const silent = await startProxy(sentinel.port);
    silent.stall();
    try {
      const sentinels = [silent.port, sentinel.port].map((port) => ({ host: "127.0.0.1", port }));
      const transport = redis({ clientOptions: { sentinels, name: sentinel.name } });
      await transport.open({
        clock: systemClock,
        random: () => 0,
        bytes: randomBytes,
        emit: () => {},
      });
      const [outcome] = await transport.publish(freshQueue(), [{ body: latin("{}") }]);
      assert.equal(outcome!.status, "confirmed");
      await transport.close();
    } finally {
      await silent.close();
      await sentinel.stop();
    }
  }), { ignore });

test(
  "an open that no Sentinel answers fails within its dial, and the next one is allowed",
  () =>
    untilTimersEnd(async () => {
      const sentinel = await startRedisSentinel();
      const silent = await startProxy(sentinel.port);
      silent.stall();
      try {
        const sentinels = [{ host: "127.0.0.1", port: silent.port }];
        const transport = redis({ clientOptions: { sentinels, name: sentinel.name } });
        const open = (): Promise<void> =>
          transport.open({
            clock: systemClock,
            random: () => 0,
            bytes: randomBytes,
            emit: () => {},
          });
        await assert.rejects(open(), { code: "connection", fatal: false });
        silent.resume();
        await open();
        await transport.close();
      } finally {
        await silent.close();
        await sentinel.stop();
      }
    }),
  { ignore },
);

test("the error says when the server does not speak Redis", async () => {
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.resume();
    socket.write("AMQP\0\0\x09\x01");
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as { port: number };
  const transport = redis(`redis://127.0.0.1:${port}`);
  try {
    await assert.rejects(
      transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} }),
      /does not speak the Redis protocol/,
    );
  } finally {
    await transport.close();
    await new Promise((resolve) => server.close(resolve));
  }
}, { ignore });

/**
 * Tests how `transports/redis/connection.ts` and `receiving/blocking_connection.ts` handle a server
 * that is silent, refuses commands or connections, or is no longer the master.
 *
 * A _silent_ server keeps its sockets open but never replies. A _dial_ is one connection attempt.
 * The _blocking connection_ is a worker's second connection, on which it waits for messages.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { setImmediate } from "node:timers";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisClient, type RedisOptions, type RedisTransport } from "@bq/redis";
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

/** The number of the message that `withWorker` publishes to check that its worker runs. */
const WARM_UP = -1;

interface RunningWorker {
  readonly bq: BabelQueue;
  readonly queue: string;
  /** How often each message was handled, by its number `n`. Includes `WARM_UP`. */
  readonly handled: Map<number, number>;
  /** One line per event: its type, code, message and error message. */
  readonly events: string[];
}

interface WorkerOptions {
  /** Runs in the handler, before the message counts as handled. */
  readonly handle?: (n: number) => Promise<void>;
  readonly shutdownTimeoutMs?: number;
}

/** Starts a worker on a new queue, and calls `run` once it has handled the `WARM_UP` message. */
async function withWorker(
  options: RedisOptions,
  run: (worker: RunningWorker) => Promise<void>,
  { handle = async () => {}, shutdownTimeoutMs = 30_000 }: WorkerOptions = {},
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
  await bq.publish(URN, { n: WARM_UP });
  const running = bq.run({ signal: stop.signal });
  try {
    await eventually(() => handled.has(WARM_UP));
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

function open(transport: RedisTransport): Promise<void> {
  return transport.open({ clock: systemClock, random: () => 0, bytes: randomBytes, emit() {} });
}

/** The server has no replica, so requiring one makes it refuse every write with NOREPLICAS. */
async function refuseWrites(admin: RespClient, refuse: boolean): Promise<void> {
  await admin.call("CONFIG", "SET", "min-replicas-to-write", refuse ? "1" : "0");
}

/** Counts the queue's ready and in-flight messages. */
async function countUnsettled(
  url: string,
  layout: "legacy" | "zset",
  queue: string,
): Promise<number> {
  const transport = redis({ url, layout });
  await open(transport);
  try {
    const size = await transport.size(queue);
    return size.ready + (size.inFlight ?? 0);
  } finally {
    await transport.close();
  }
}

for (const layout of LAYOUTS) {
  test(`a worker dials again if its new connection stays silent, ${layout}`, async () => {
    await withProxy((proxy) =>
      withWorker({ url: `redis://127.0.0.1:${proxy.port}`, layout }, async ({ queue, handled }) => {
        const producer = new BabelQueue(redis({ url: broker().url, layout }), { queue });
        proxy.stall();
        proxy.cut();
        for (let n = 0; n < 10; n++) await producer.publish(URN, { n });
        await producer.close();
        // Connections that open now stay silent forever.
        await eventually(() => proxy.connections > 0);
        proxy.resumeNew();
        // The ten messages, plus the warm-up message.
        await eventually(() => assert.equal(handled.size, 11), { timeoutMs: 40_000 });
      })
    );
  }, { ignore, timeoutMs: 90_000 });

  test(
    `a worker reconnects if the master becomes a replica without closing its sockets, ${layout}`,
    async () => {
      const [oldMaster, newMaster] = await Promise.all([
        startRedis({ own: true }),
        startRedis({ own: true }),
      ]);
      const admin = await RespClient.connect(oldMaster.port);
      try {
        await withProxy(
          (proxy) =>
            withWorker({ url: `redis://127.0.0.1:${proxy.port}`, layout }, async (worker) => {
              await admin.call("REPLICAOF", "127.0.0.1", `${newMaster.port}`);
              proxy.lead(newMaster.port);
              await Promise.all(
                Array.from({ length: 5 }, (_, n) => worker.bq.publish(URN, { n })),
              );
              // The five messages, plus the warm-up message.
              await eventually(() => assert.equal(worker.handled.size, 6));
              assert.ok(
                worker.events.some((event) => /^disconnected .*(replica|READONLY)/.test(event)),
                `no 'disconnected' event mentions the replica:\n${worker.events.join("\n")}`,
              );
            }),
          oldMaster.port,
        );

        // An idle worker writes nothing, and still detects the change.
        await admin.call("REPLICAOF", "NO", "ONE");
        await withProxy(
          (proxy) =>
            withWorker(
              { url: `redis://127.0.0.1:${proxy.port}`, layout },
              async ({ queue, handled }) => {
                await admin.call("REPLICAOF", "127.0.0.1", `${newMaster.port}`);
                proxy.lead(newMaster.port);
                const producer = new BabelQueue(redis({ url: newMaster.url, layout }), { queue });
                await producer.publish(URN, { n: 1 });
                await producer.close();
                await eventually(() => handled.has(1));
              },
            ),
          oldMaster.port,
        );
      } finally {
        await admin.close();
        await Promise.all([oldMaster.stop(), newMaster.stop()]);
      }
    },
    { ignore, timeoutMs: 90_000 },
  );

  test(`an acknowledgement that is temporarily refused is retried, ${layout}`, async () => {
    const server = await startRedis({ conf: [["min-replicas-to-write", "0"]] });
    const admin = await RespClient.connect(server.port);
    const mayFinish = Promise.withResolvers<void>();
    let startedCount = 0;
    const handle = (n: number): Promise<void> => {
      if (n === WARM_UP) return Promise.resolve();
      startedCount++;
      return mayFinish.promise;
    };
    const refusedAcks = (): Promise<number> =>
      readInfoCounter(admin, "commandstats", /^cmdstat_[lz]rem:.*rejected_calls=(\d+)/);
    try {
      await withWorker({ url: server.url, layout, retryAfterMs: 60_000 }, async (worker) => {
        for (let n = 0; n < 5; n++) await worker.bq.publish(URN, { n });
        await eventually(() => startedCount > 0);

        // The handlers finish, and the server refuses three acknowledgements per handler.
        await refuseWrites(admin, true);
        mayFinish.resolve();
        await eventually(async () => await refusedAcks() >= 3 * startedCount);

        // Writes work again. The five messages and the warm-up message each run only once.
        await refuseWrites(admin, false);
        await eventually(async () =>
          (await countUnsettled(server.url, layout, worker.queue)) === 0
        );
        assert.deepEqual([...worker.handled.values()], [1, 1, 1, 1, 1, 1]);
        const failures = worker.events.filter((event) => /^settleFailed|^expired/.test(event));
        assert.deepEqual(failures, []);
      }, { handle });
    } finally {
      await admin.close();
      await server.stop();
    }
  }, { ignore, timeoutMs: 90_000 });

  test(`close() resolves within its timeout while the server is silent, ${layout}`, async () => {
    await withProxy(async (proxy) => {
      await withWorker(
        { url: `redis://127.0.0.1:${proxy.port}`, layout },
        async ({ bq, events }) => {
          await eventually(() => events.some((event) => /^handled/.test(event)));
          if (layout === "zset") await untilBlocked(broker().port);
          proxy.stall();
          await bq.publish(URN, { n: 1 }, { timeoutMs: 200 }).catch(() => {});
          const closeMs = await runningMs(() => bq.close());
          // The limit is `shutdownTimeoutMs` plus a margin.
          assert.ok(closeMs < 8_000, `close() took ${closeMs} ms`);
          proxy.resume();
        },
        { shutdownTimeoutMs: 2_000 },
      );
    });
  }, { ignore });
}

test("a publish that a replica refuses is resent, even if the refusal arrives late", async () => {
  const server = await startRedis({ own: true });
  const inner = await RespClient.connect(server.port);
  let dials = 0;
  // This client delays replies for the queue "late", and loses those that are pending at a redial.
  // So after the refusal for "early", the transport must wait for "late" before it redials.
  const client: RedisClient = {
    async call(args) {
      const dialsAtSend = dials;
      const [reply] = await Promise.allSettled([inner.call(...args)]);
      if (args[1] === "late") await new Promise((resolve) => setImmediate(resolve));
      if (dialsAtSend !== dials) throw new Error("Connection is closed.");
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
    await open(transport);
    await inner.call("REPLICAOF", "127.0.0.1", `${broker().port}`);
    const queues = ["early", "late"];
    const outcomes = await Promise.all(
      queues.map((queue) => transport.publish(queue, [{ body: latin("{}") }])),
    );
    assert.deepEqual(outcomes.flat(), [{ status: "confirmed" }, { status: "confirmed" }]);
    assert.equal(dials, 1);
    for (const queue of queues) {
      const length = await inner.call("LLEN", queue);
      assert.equal(length, 1, `'${queue}' has ${length} messages`);
    }
  } finally {
    await transport.close();
    await inner.close();
    await server.stop();
  }
}, { ignore });

test(
  "a message published after an oversized one is confirmed or failed, never uncertain",
  async () => {
    const server = await startRedis({ conf: [["proto-max-bulk-len", "1mb"]] });
    const transport = redis(server.url);
    try {
      await open(transport);
      // The first body is one byte over the server's limit.
      const messages = [{ body: new Uint8Array(1_048_577) }, { body: latin("{}") }];
      const outcomes = await transport.publish(freshQueue(), messages);
      // The server closes the connection, and its error reply may be lost with it.
      assert.match(
        outcomes.map(({ status }) => status).join(),
        /^failed,confirmed$|^uncertain,failed$/,
      );
    } finally {
      await transport.close();
      await server.stop();
    }
  },
  { ignore },
);

test(
  "a worker whose BLPOP is refused warns, backs off, and still receives messages",
  async () => {
    const server = await startRedis({ own: true });
    const admin = await RespClient.connect(server.port);
    try {
      const user = "idle-only";
      await admin.call("ACL", "SETUSER", user, "on", ">secret", "~*", "+@all", "-blpop");
      const url = `redis://${user}:secret@127.0.0.1:${server.port}`;
      await withWorker({ url, layout: "zset" }, async ({ bq, handled, events }) => {
        const countDials = (): Promise<number> =>
          readInfoCounter(admin, "stats", /^total_connections_received:(\d+)/);
        await eventually(() => events.some((event) => /wakeConnectionFailed .*NOPERM/.test(event)));

        const startMs = systemClock.elapsed();
        const before = await countDials();
        await eventually(async () => await countDials() >= before + 4);
        // The three waits between these dials are at least 200, 400 and 800 ms.
        const dialingMs = systemClock.elapsed() - startMs;
        assert.ok(dialingMs >= 1_300, `four dials took only ${dialingMs} ms`);

        // Meanwhile the worker polls every second. The rest of the limit is a margin.
        await bq.publish(URN, { n: 1 });
        const deliveryMs = await runningMs(() => eventually(() => handled.has(1)));
        assert.ok(deliveryMs < 5_000, `the message took ${deliveryMs} ms`);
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
        await withWorker({ url, layout: "zset" }, async ({ bq, handled, events }) => {
          // Kill only the blocking connection, and send its replacement to the silent server.
          await eventually(async () => {
            const clients = latinText(await admin.call("CLIENT", "LIST") as Uint8Array);
            const id = /^id=(\d+) .*cmd=blpop/m.exec(clients)?.[1];
            if (id === undefined) return false;
            proxy.lead((silent.address() as AddressInfo).port);
            return await admin.call("CLIENT", "KILL", "ID", id) === 1;
          });

          // Meanwhile the worker polls every second. Both time limits include a margin.
          for (let n = 0; n < 3; n++) {
            const tookMs = await runningMs(async () => {
              await bq.publish(URN, { n });
              await eventually(() => handled.has(n));
            });
            assert.ok(tookMs < 5_000, `message ${n} took ${tookMs} ms`);
          }
          await eventually(() => events.some((event) => /wakeConnectionFailed/.test(event)));
          const closeMs = await runningMs(() => bq.close());
          assert.ok(closeMs < 10_000, `close() took ${closeMs} ms`);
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
        withWorker(
          { url: `redis://127.0.0.1:${proxy.port}`, layout: "zset" },
          async ({ bq, handled, events }) => {
            // `admin` occupies the only slot. All the refused dials count as one disconnect.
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

test("open() skips a silent Sentinel and uses the next one", () =>
  untilTimersEnd(async () => {
    const sentinel = await startRedisSentinel();
    const silent = await startProxy(sentinel.port);
    silent.stall();
    try {
      const sentinels = [silent.port, sentinel.port].map((port) => ({ host: "127.0.0.1", port }));
      const transport = redis({ clientOptions: { sentinels, name: sentinel.name } });
      await open(transport);
      const [outcome] = await transport.publish(freshQueue(), [{ body: latin("{}") }]);
      assert.equal(outcome!.status, "confirmed");
      await transport.close();
    } finally {
      await silent.close();
      await sentinel.stop();
    }
  }), { ignore });

test(
  "open() rejects within its dial timeout if no Sentinel replies, and can be called again",
  () =>
    untilTimersEnd(async () => {
      const sentinel = await startRedisSentinel();
      const silent = await startProxy(sentinel.port);
      silent.stall();
      try {
        const sentinels = [{ host: "127.0.0.1", port: silent.port }];
        const transport = redis({ clientOptions: { sentinels, name: sentinel.name } });
        const openMs = await runningMs(() =>
          assert.rejects(open(transport), { code: "connection", fatal: false })
        );
        // The limit is the dial timeout of 5 s plus a margin.
        assert.ok(openMs < 8_000, `open() took ${openMs} ms`);
        silent.resume();
        await open(transport);
        await transport.close();
      } finally {
        await silent.close();
        await sentinel.stop();
      }
    }),
  { ignore },
);

test("open() on an AMQP server reports that it does not speak the Redis protocol", async () => {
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
      open(transport),
      /does not speak the Redis protocol/,
    );
  } finally {
    await transport.close();
    await new Promise((resolve) => server.close(resolve));
  }
}, { ignore });

/**
 * Tests the scripts of `transports/redis/`, and the Redis idempotency and rate limit stores, on a
 * _full_ server: one that has reached `maxmemory` with `noeviction`. It must refuse new messages,
 * but accept every write that is needed to finish existing ones.
 *
 * A _timer_ is a scheduled message that waits in the _companion_, the store for timers and jobs.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Cluster, Redis } from "ioredis";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { idempotent, redisStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { diagnose } from "@bq/core/operations";
import { redisRateLimitStore } from "@bq/core/rate-limit";
import type { Delivery } from "@bq/core/transport";
import { redis, redisCompanion, type RedisTransport } from "@bq/redis";
import { absentRedis, brokerOfFile, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { readInfoCounter } from "./counters.ts";
import { LAYOUTS } from "./scenario.ts";

const URN = "urn:babel:orders:created";
const PARENT = "urn:babel:orders:summed";
const QUEUE = "{orders}";
const HOUR_MS = 3_600_000;
const EMPTY = { ready: 0, delayed: 0, inFlight: 0 };
const OUT_OF_MEMORY = { message: /OOM .*'maxmemory'/ };
/** The ACL rules that the manual recommends, plus access to the companion's keys. */
const ACL_RULES = [
  ..."reset on >secret ~{orders}* ~queues:{orders}* ~{bq:companion}:*".split(" "),
  ..."+@read +@write +@scripting +@connection -@dangerous +info".split(" "),
  "+cluster|slots",
  "+cluster|info",
];

type Options = NonNullable<ConstructorParameters<typeof BabelQueue>[1]>;
type Layout = typeof LAYOUTS[number];

/** An empty server or cluster, and the clients of one test. */
class Setup {
  readonly events: BabelQueueEvent[] = [];
  /** How far the clients' clock is ahead of real time. */
  aheadMs = 0;
  readonly nodes: readonly RespClient[];
  readonly #port: number;
  readonly #cleanups: (() => unknown)[] = [];

  constructor(port: number, nodes: readonly RespClient[]) {
    this.#port = port;
    this.nodes = nodes;
  }

  get url(): string {
    return `redis://worker:secret@127.0.0.1:${this.#port}`;
  }

  async callAllNodes(...command: string[]): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.call(...command)));
  }

  /** Makes the server full, by lowering its memory limit to one byte. */
  fill(): Promise<void> {
    return this.callAllNodes("CONFIG", "SET", "maxmemory", "1");
  }

  transport(layout: Layout, more: { retryAfterMs?: null } = {}): RedisTransport {
    const where = this.nodes.length > 1 ? { cluster: [this.url] } : { url: this.url };
    return redis({ ...where, layout, ...more });
  }

  client(
    transport: ConstructorParameters<typeof BabelQueue>[0],
    options: Options = {},
  ): BabelQueue {
    const bq = new BabelQueue(transport, {
      queue: QUEUE,
      companion: true,
      deadLetter: true,
      clock: { ...systemClock, now: () => Date.now() + this.aheadMs },
      onEvent: (event) => void this.events.push(event),
      ...options,
    });
    this.#cleanups.unshift(() => bq.close());
    return bq;
  }

  ioredis(): Redis | Cluster {
    const node = { host: "127.0.0.1", port: this.#port };
    const client = this.nodes.length > 1 ? new Cluster([node]) : new Redis(node);
    this.#cleanups.push(() => client.quit());
    return client;
  }

  /** The events that report a refused write. */
  get writeFailures(): BabelQueueEvent[] {
    return this.events.filter((event) =>
      event.type === "warning"
        ? event.code === "companionDown" || event.code === "timerFailed"
        : ["writeFailed", "settleFailed", "leaseLost"].includes(event.type)
    );
  }

  async close(): Promise<void> {
    try {
      for (const close of this.#cleanups) await close();
    } finally {
      await this.callAllNodes("CONFIG", "SET", "maxmemory", "0");
      await Promise.all(this.nodes.map((node) => node.close()));
    }
  }
}

async function untilDrained(bq: BabelQueue): Promise<void> {
  await eventually(async () => {
    const { ready, delayed, inFlight } = await bq.size();
    return ready + delayed + inFlight === 0;
  });
}

async function subscribe(bq: BabelQueue): ReturnType<RedisTransport["subscribe"]> {
  const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
  return await (bq.transport as RedisTransport).subscribe(QUEUE, options);
}

const SERVERS = [
  { server: "Redis", options: {} },
  { server: "Valkey", options: { kind: "valkey" } },
  { server: "cluster", options: { cluster: true } },
] as const;

for (const { server, options } of SERVERS) {
  const ignore = await absentRedis({ ...options, own: true });
  const broker = brokerOfFile(ignore, () => startRedis({ ...options, own: true }));
  const serverTest = (name: string, work: (setup: Setup) => Promise<void>): void =>
    test(`on a full ${server}, ${name}`, async () => {
      const { port, ports } = broker();
      const nodes = await Promise.all(ports.map((nodePort) => RespClient.connect(nodePort)));
      const setup = new Setup(port, nodes);
      try {
        await setup.callAllNodes("FLUSHALL");
        await setup.callAllNodes("ACL", "SETUSER", "worker", ...ACL_RULES);
        await work(setup);
      } finally {
        await setup.close();
      }
    }, { ignore });

  for (const layout of LAYOUTS) {
    serverTest(`a lease can be extended, and crashes are counted, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout));
      await bq.publish(URN, {});
      await setup.fill();
      const subscription = await subscribe(bq);
      const receiveAnHourLater = async (): Promise<Delivery> => {
        setup.aheadMs += HOUR_MS;
        return (await subscription.receive(1, 0))[0]!;
      };
      const first = await receiveAnHourLater();
      setup.aheadMs += 10_000;
      const extendedUntilMs = await subscription.extend!(first);
      assert.ok(
        extendedUntilMs! > first.leaseUntilMs!,
        `the lease's end moved from ${first.leaseUntilMs} to ${extendedUntilMs}`,
      );

      // An expired lease counts as a crash. Two crashes make the message a suspect with a count of
      // 1, and each crash while it runs alone adds 1.
      await receiveAnHourLater();
      const suspect = await receiveAnHourLater();
      await subscription.runsAlone!(suspect);
      assert.deepEqual(
        { before: suspect.crashes, after: (await receiveAnHourLater()).crashes },
        { before: 1, after: 2 },
      );
    });

    serverTest(
      `requeueUnexpiring() requeues a message without a lease, ${layout}`,
      async (setup) => {
        const transport = setup.transport(layout, { retryAfterMs: null });
        const bq = setup.client(transport);
        await bq.publish(URN, {});
        await (await subscribe(bq)).receive(1, 0);
        await setup.fill();
        assert.equal(await transport.requeueUnexpiring(QUEUE), 1);
      },
    );

    serverTest(`existing jobs, retries, groups and timers finish, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout), {
        concurrency: 4,
        maxAttempts: 2,
        retry: { baseMs: 20 },
      });
      const jobs = new Jobs(bq);
      // A job throws on its first `fails` attempts, and then returns `n`.
      const parts = [1, 2, 3].map((n) => ({ message: URN, data: { n } }));
      const ids = {
        plain: await jobs.publish(URN, { n: 4 }),
        delayed: await jobs.publish(URN, { n: 5 }, { delayMs: 20, messageId: "delayed" }),
        retried: await jobs.publish(URN, { n: 6, fails: 1 }),
        dead: await jobs.publish(URN, { fails: 2 }),
        parent: await jobs.publish(PARENT, {}, { after: parts }),
        unrecorded: await bq.publish(URN, { n: 7 }),
        cancelable: await bq.publish(URN, { n: 8, fails: 1 }, { delayMs: 20, cancelable: true }),
      };
      await setup.fill();
      jobs.handle(URN, ({ n, fails = 0 }, { attempt }) => {
        if (attempt <= Number(fails)) throw new Error("asked to");
        return n;
      });
      jobs.handle(PARENT, async (_, ctx) => (await ctx.parts()).map(({ result }) => result));
      void bq.run();
      const outcomes: Record<string, unknown> = {};
      for (const [name, id] of Object.entries(ids)) {
        await eventually(async () => {
          const status = await jobs.status(id);
          assert.match(`${status?.state}`, /done|failed/, `the '${name}' job is ${status?.state}`);
        });
        const { result, state } = (await jobs.status(id))!;
        outcomes[name] = result ?? state;
      }
      await untilDrained(bq);
      assert.deepEqual(outcomes, {
        plain: 4,
        delayed: 5,
        retried: 6,
        dead: "failed",
        parent: [1, 2, 3],
        unrecorded: 7,
        cancelable: 8,
      });
      assert.equal((await bq.size(`${QUEUE}.dlq`)).ready, 1);
      assert.deepEqual(setup.writeFailures, []);
    });

    serverTest(
      `new messages, jobs and timers fail, but cancel() works, ${layout}`,
      async (setup) => {
        const bq = setup.client(setup.transport(layout));
        const jobs = new Jobs(bq);
        const later = { delayMs: HOUR_MS };
        const job = await jobs.publish(URN, {}, { ...later, messageId: "job" });
        const timer = await bq.publish(URN, {}, { ...later, cancelable: true });
        await setup.fill();
        await assert.rejects(bq.publish(URN, {}), { message: /OOM .*'maxmemory'.*'<queue>\.dlq'/ });
        await assert.rejects(bq.publish(URN, {}, later), OUT_OF_MEMORY);
        await assert.rejects(
          bq.publish(URN, {}, { messageId: timer, cancelable: true }),
          OUT_OF_MEMORY,
        );
        await assert.rejects(jobs.publish(URN, {}), OUT_OF_MEMORY);
        await assert.rejects(jobs.publish(URN, {}, { messageId: "new" }), OUT_OF_MEMORY);
        await assert.rejects(
          jobs.publish(PARENT, {}, { after: [{ message: URN, data: {} }] }),
          OUT_OF_MEMORY,
        );

        // The job and the timer from before the server was full can still be cancelled.
        assert.equal(await jobs.cancel(job), true);
        assert.equal(await bq.cancel(timer), true);
        assert.equal((await jobs.status(job))?.state, "cancelled");
        assert.deepEqual(await bq.size(), { ...EMPTY, timers: 0 });
      },
    );

    serverTest(
      `due timers are accepted only while under 1,000 messages wait, ${layout}`,
      async (setup) => {
        const bq = setup.client(setup.transport(layout));
        await bq.connect();
        await setup.fill();
        const body = new TextEncoder().encode("{}");
        const publish = async (...messages: { timer?: object }[]): Promise<string[]> =>
          (await bq.transport.publish(QUEUE, messages.map((message) => ({ ...message, body }))))
            .map(({ status }) => status);
        const newMessage = {};
        const dueTimer = { timer: {} };
        assert.deepEqual(await publish(newMessage, dueTimer), ["failed", "confirmed"]);

        // The limit in `lua/push_due.lua` admits timers only as fast as workers consume them.
        await publish(...Array.from({ length: 999 }, () => dueTimer));
        assert.deepEqual(await publish(dueTimer), ["failed"]);
        assert.equal((await bq.size()).ready, 1_000);
      },
    );
  }

  serverTest("the idempotency and rate limit stores keep working", async (setup) => {
    const bq = setup.client(setup.transport("legacy"));
    // These are enough ids for the store to start batching its writes. Each is published twice.
    const ids = Array.from({ length: 60 }, (_, n) => `id${n}`);
    for (const messageId of [...ids, ...ids]) await bq.publish(URN, {}, { messageId });
    const client = setup.ioredis();
    const store = redisStore(client);
    await setup.fill();
    const handled: string[] = [];
    bq.use(idempotent(store, { ttlMs: HOUR_MS }));
    bq.handle(URN, (_, { messageId }) => void handled.push(messageId));
    void bq.run({ rateLimit: { max: 1_000, perMs: HOUR_MS, store: redisRateLimitStore(client) } });
    await untilDrained(bq);
    assert.deepEqual(handled, ids);
    const warnings = setup.events.filter((event) =>
      event.type === "warning" && event.code === "storeFull"
    );
    assert.equal(warnings.length, 1);
    for (const key of ["bq:idemp:id0", "bq:idemp:id59"]) {
      const ttlMs = await client.pttl(key);
      assert.ok(ttlMs > 0, `the PTTL of '${key}' is ${ttlMs}`);
    }

    // The rate limit counted every delivery, and may have reserved more starts in advance.
    const starts = Number(await client.hget(`bq:rate:${QUEUE}/${HOUR_MS}`, "used"));
    assert.ok(starts >= 2 * ids.length, `the rate limit store counted ${starts} starts`);

    // Direct calls work too. "two@1-a" is a version of the id "two".
    assert.deepEqual(await store.claim("one", "mine", HOUR_MS), { kind: "claimed" });
    assert.equal((await store.claim("one", "other", HOUR_MS)).kind, "inProgress");
    assert.equal(await store.extend("one", "mine", HOUR_MS), true);
    await store.remember("two@1-a");
    assert.equal(await store.seen("two"), true);
  });

  if (server !== "Redis") continue;

  serverTest("a worker's writes succeed when batched with refused publishes", async (setup) => {
    const bq = setup.client(setup.transport("legacy"), { concurrency: 10, retry: { baseMs: 20 } });
    const jobs = new Jobs(bq);
    const ids = await Promise.all(Array.from({ length: 50 }, () => jobs.publish(URN, {})));
    await setup.fill();
    const refusals: Promise<unknown>[] = [];
    jobs.handle(URN, (_, { attempt }) => {
      refusals.push(
        assert.rejects(jobs.publish(URN, {}), OUT_OF_MEMORY),
        assert.rejects(bq.publish(URN, {}, { delayMs: HOUR_MS }), OUT_OF_MEMORY),
      );
      if (attempt === 1) throw new Error("asked to");
      return attempt;
    });
    void bq.run();
    // Each of the 50 jobs succeeds on attempt 2, and each of the 100 runs tries two publishes.
    assert.deepEqual(await Promise.all(ids.map((id) => jobs.result(id))), ids.map(() => 2));
    await Promise.all(refusals);
    const otherFailures = setup.writeFailures.filter((event) =>
      !("code" in event) || event.code !== "companionDown"
    );
    assert.equal(refusals.length / 2, 100);
    assert.deepEqual(otherFailures, []);
  });

  serverTest("a schedule with overlap: 'skip' runs when it is due", async (setup) => {
    const bq = setup.client(setup.transport("legacy"));
    await bq.schedule("sum", { everyMs: HOUR_MS }, URN, {}, { overlap: "skip" });
    await eventually(async () => (await bq.size()).timers === 1);
    await setup.fill();
    setup.aheadMs = HOUR_MS;
    let runs = 0;
    bq.handle(URN, () => void runs++);
    void bq.run();
    await eventually(() => runs === 1);
    await untilDrained(bq);
  });

  serverTest("a schedule can be declared, changed and removed", async (setup) => {
    await setup.fill();
    const bq = setup.client(setup.transport("legacy"));
    await bq.schedule("sum", { everyMs: HOUR_MS }, URN, {});
    await bq.schedule("sum", { everyMs: 2 * HOUR_MS }, URN, {});
    assert.equal((await bq.size()).timers, 1);
    assert.equal(await bq.unschedule("sum"), true);
    assert.equal((await bq.size()).timers, 0);
  });

  serverTest("diagnose() reports an error, and on a nearly full one a warning", async (setup) => {
    const clients = [
      setup.client(setup.transport("legacy")),
      setup.client(memory(), { companion: redisCompanion(setup.url) }),
    ];
    const node = setup.nodes[0]!;
    /** Sets `maxmemory` so that `share` of it is used (0 for no limit), and runs `diagnose`. */
    const levelsAtUsage = async (share: number): Promise<Record<string, string>> => {
      const used = await readInfoCounter(node, "memory", /^used_memory:(\d+)/);
      await node.call("CONFIG", "SET", "maxmemory", `${share && Math.ceil(used / share)}`);
      const findings = (await Promise.all(clients.map((bq) => diagnose(bq)))).flat();
      return Object.fromEntries(
        findings.filter(({ check }) => /memory/i.test(check)).map((
          { check, level },
        ) => [check, level]),
      );
    };
    // With 50 MB in use, small allocations barely change the share. The warning starts at 90 %.
    await node.call("SETRANGE", "ballast", "50000000", "x");
    assert.deepEqual(await levelsAtUsage(0), {});
    assert.deepEqual(await levelsAtUsage(0.5), { memory: "ok", companionMemory: "ok" });
    assert.deepEqual(await levelsAtUsage(0.95), { memory: "warning", companionMemory: "warning" });
    assert.deepEqual(await levelsAtUsage(1.1), { memory: "error", companionMemory: "error" });
  });
}

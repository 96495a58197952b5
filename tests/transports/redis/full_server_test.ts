/**
 * A server at `maxmemory` with `noeviction`: it refuses new messages, and takes every write that ends one.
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
const REFUSED = { message: /OOM .*'maxmemory'/ };
/** The user of the manual, with the keys of a companion. */
const RULES = [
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
  /** How far the clock of the clients is ahead. */
  aheadMs = 0;
  readonly nodes: readonly RespClient[];
  readonly #port: number;
  readonly #closing: (() => unknown)[] = [];

  constructor(port: number, nodes: readonly RespClient[]) {
    this.#port = port;
    this.nodes = nodes;
  }

  get url(): string {
    return `redis://worker:secret@127.0.0.1:${this.#port}`;
  }

  async call(...command: string[]): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.call(...command)));
  }

  fill(): Promise<void> {
    return this.call("CONFIG", "SET", "maxmemory", "1");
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
    this.#closing.unshift(() => bq.close());
    return bq;
  }

  ioredis(): Redis | Cluster {
    const node = { host: "127.0.0.1", port: this.#port };
    const client = this.nodes.length > 1 ? new Cluster([node]) : new Redis(node);
    this.#closing.push(() => client.quit());
    return client;
  }

  /** The events that tell of a refused write. */
  get troubles(): BabelQueueEvent[] {
    return this.events.filter((event) =>
      event.type === "warning"
        ? event.code === "companionDown" || event.code === "timerFailed"
        : ["writeFailed", "settleFailed", "leaseLost"].includes(event.type)
    );
  }

  async close(): Promise<void> {
    try {
      for (const close of this.#closing) await close();
    } finally {
      await this.call("CONFIG", "SET", "maxmemory", "0");
      await Promise.all(this.nodes.map((node) => node.close()));
    }
  }
}

async function drained(bq: BabelQueue): Promise<void> {
  await eventually(async () => {
    const { ready, delayed, inFlight } = await bq.size();
    return ready + delayed + inFlight === 0;
  });
}

async function subscribed(bq: BabelQueue): ReturnType<RedisTransport["subscribe"]> {
  const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
  return await (bq.transport as RedisTransport).subscribe(QUEUE, options);
}

for (
  const [server, options] of Object.entries(
    { Redis: {}, Valkey: { kind: "valkey" }, cluster: { cluster: true } } as const,
  )
) {
  const ignore = await absentRedis({ ...options, own: true });
  const broker = brokerOfFile(ignore, () => startRedis({ ...options, own: true }));
  const full = (name: string, work: (setup: Setup) => Promise<void>): void =>
    test(`a full ${server} ${name}`, async () => {
      const { port, ports } = broker();
      const setup = new Setup(port, await Promise.all(ports.map((one) => RespClient.connect(one))));
      try {
        await setup.call("FLUSHALL");
        await setup.call("ACL", "SETUSER", "worker", ...RULES);
        await work(setup);
      } finally {
        await setup.close();
      }
    }, { ignore });

  for (const layout of LAYOUTS) {
    full(`extends a lease, and counts a crash, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout));
      await bq.publish(URN, {});
      await setup.fill();
      const subscription = await subscribed(bq);
      const afterLease = async (): Promise<Delivery> => {
        setup.aheadMs += HOUR_MS;
        return (await subscription.receive(1, 0))[0]!;
      };
      const first = await afterLease();
      setup.aheadMs += 10_000;
      assert.ok((await subscription.extend!(first))! > first.leaseUntilMs!);
      await afterLease();
      const suspect = await afterLease();
      await subscription.runsAlone!(suspect);
      assert.deepEqual(
        { before: suspect.crashes, after: (await afterLease()).crashes },
        { before: 1, after: 2 },
      );
    });

    full(`requeues the messages that have no lease, ${layout}`, async (setup) => {
      const transport = setup.transport(layout, { retryAfterMs: null });
      const bq = setup.client(transport);
      await bq.publish(URN, {});
      await (await subscribed(bq)).receive(1, 0);
      await setup.fill();
      assert.equal(await transport.requeueUnexpiring(QUEUE), 1);
    });

    full(`ends jobs, retries, groups and timers, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout), {
        concurrency: 4,
        maxAttempts: 2,
        retry: { baseMs: 20 },
      });
      const jobs = new Jobs(bq);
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
      const ends: Record<string, unknown> = {};
      for (const [name, id] of Object.entries(ids)) {
        await eventually(async () => /done|failed/.test(`${(await jobs.status(id))?.state}`));
        const { result, state } = (await jobs.status(id))!;
        ends[name] = result ?? state;
      }
      await drained(bq);
      assert.deepEqual(
        { ends, dead: (await bq.size(`${QUEUE}.dlq`)).ready, troubles: setup.troubles },
        {
          ends: {
            plain: 4,
            delayed: 5,
            retried: 6,
            dead: "failed",
            parent: [1, 2, 3],
            unrecorded: 7,
            cancelable: 8,
          },
          dead: 1,
          troubles: [],
        },
      );
    });

    full(`refuses new messages, jobs and timers, and cancels, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout));
      const jobs = new Jobs(bq);
      const later = { delayMs: HOUR_MS };
      const job = await jobs.publish(URN, {}, { ...later, messageId: "job" });
      const timer = await bq.publish(URN, {}, { ...later, cancelable: true });
      await setup.fill();
      await assert.rejects(bq.publish(URN, {}), REFUSED);
      await assert.rejects(bq.publish(URN, {}, later), REFUSED);
      await assert.rejects(bq.publish(URN, {}, { messageId: timer, cancelable: true }), REFUSED);
      await assert.rejects(jobs.publish(URN, {}), REFUSED);
      await assert.rejects(jobs.publish(URN, {}, { messageId: "new" }), REFUSED);
      await assert.rejects(
        jobs.publish(PARENT, {}, { after: [{ message: URN, data: {} }] }),
        REFUSED,
      );
      const cancelled = { job: await jobs.cancel(job), timer: await bq.cancel(timer) };
      assert.deepEqual(
        { cancelled, state: (await jobs.status(job))?.state, size: await bq.size() },
        {
          cancelled: { job: true, timer: true },
          state: "cancelled",
          size: { ...EMPTY, timers: 0 },
        },
      );
    });

    full(`takes due timers only as fast as workers take them, ${layout}`, async (setup) => {
      const bq = setup.client(setup.transport(layout));
      await bq.connect();
      await setup.fill();
      const body = new TextEncoder().encode("{}");
      const statusesOf = async (...messages: { timer?: object }[]): Promise<string[]> =>
        (await bq.transport.publish(QUEUE, messages.map((one) => ({ ...one, body }))))
          .map(({ status }) => status);
      assert.deepEqual(await statusesOf({}, { timer: {} }), ["failed", "confirmed"]);
      await statusesOf(...Array.from({ length: 999 }, () => ({ timer: {} })));
      assert.deepEqual(await statusesOf({ timer: {} }), ["failed"]);
      assert.equal((await bq.size()).ready, 1_000);
    });
  }

  full("keeps claims, marks and rate limits", async (setup) => {
    const bq = setup.client(setup.transport("legacy"));
    // So many marks let the store begin its batches.
    const ids = Array.from({ length: 60 }, (_, n) => `id${n}`);
    for (const messageId of [...ids, ...ids]) await bq.publish(URN, {}, { messageId });
    const client = setup.ioredis();
    const store = redisStore(client);
    await setup.fill();
    const handled: string[] = [];
    bq.use(idempotent(store, { ttlMs: HOUR_MS }));
    bq.handle(URN, (_, { messageId }) => void handled.push(messageId));
    void bq.run({ rateLimit: { max: 1_000, perMs: HOUR_MS, store: redisRateLimitStore(client) } });
    await drained(bq);
    assert.deepEqual(handled, ids);
    const warnings = setup.events.filter((one) =>
      one.type === "warning" && one.code === "storeFull"
    );
    assert.equal(warnings.length, 1);
    assert.ok(await client.pttl("bq:idemp:id0") > 0 && await client.pttl("bq:idemp:id59") > 0);

    assert.deepEqual(await store.claim("one", "mine", HOUR_MS), { kind: "claimed" });
    assert.equal((await store.claim("one", "other", HOUR_MS)).kind, "inProgress");
    assert.equal(await store.extend("one", "mine", HOUR_MS), true);
    await store.remember("two@1-a");
    assert.equal(await store.seen("two"), true);
  });

  if (server !== "Redis") continue;

  full("takes the writes of a worker that share a call with refused ones", async (setup) => {
    const bq = setup.client(setup.transport("legacy"), { concurrency: 10, retry: { baseMs: 20 } });
    const jobs = new Jobs(bq);
    const ids = await Promise.all(Array.from({ length: 50 }, () => jobs.publish(URN, {})));
    await setup.fill();
    const sent: Promise<unknown>[] = [];
    jobs.handle(URN, (_, { attempt }) => {
      sent.push(
        assert.rejects(jobs.publish(URN, {}), REFUSED),
        assert.rejects(bq.publish(URN, {}, { delayMs: HOUR_MS }), REFUSED),
      );
      if (attempt === 1) throw new Error("asked to");
      return attempt;
    });
    void bq.run();
    assert.deepEqual(await Promise.all(ids.map((id) => jobs.result(id))), ids.map(() => 2));
    await Promise.all(sent);
    const others = setup.troubles.filter((one) => !("code" in one) || one.code !== "companionDown");
    assert.deepEqual({ runs: sent.length / 2, others }, { runs: 100, others: [] });
  });

  full("runs the tick of a schedule that skips overlaps", async (setup) => {
    const bq = setup.client(setup.transport("legacy"));
    await bq.schedule("sum", { everyMs: HOUR_MS }, URN, {}, { overlap: "skip" });
    await eventually(async () => (await bq.size()).timers === 1);
    await setup.fill();
    setup.aheadMs = HOUR_MS;
    let runs = 0;
    bq.handle(URN, () => void runs++);
    void bq.run();
    await eventually(() => runs === 1);
    await drained(bq);
  });

  full("lets a process declare, change and end a schedule", async (setup) => {
    await setup.fill();
    const bq = setup.client(setup.transport("legacy"));
    await bq.schedule("sum", { everyMs: HOUR_MS }, URN, {});
    await bq.schedule("sum", { everyMs: 2 * HOUR_MS }, URN, {});
    const declared = (await bq.size()).timers;
    const wasEnded = await bq.unschedule("sum");
    assert.deepEqual(
      { declared, wasEnded, left: (await bq.size()).timers },
      { declared: 1, wasEnded: true, left: 0 },
    );
  });

  full("is found by a diagnosis, and so is one that is nearly full", async (setup) => {
    const clients = [
      setup.client(setup.transport("legacy")),
      setup.client(memory(), { companion: redisCompanion(setup.url) }),
    ];
    const node = setup.nodes[0]!;
    const levelsAt = async (share: number): Promise<Record<string, string>> => {
      const used = await readInfoCounter(node, "memory", /^used_memory:(\d+)/);
      await node.call("CONFIG", "SET", "maxmemory", `${share && Math.ceil(used / share)}`);
      const findings = (await Promise.all(clients.map((bq) => diagnose(bq)))).flat();
      return Object.fromEntries(
        findings.filter(({ check }) => /memory/i.test(check)).map((one) => [one.check, one.level]),
      );
    };
    await node.call("SETRANGE", "ballast", "50000000", "x");
    assert.deepEqual(await levelsAt(0), {});
    assert.deepEqual(await levelsAt(0.5), { memory: "ok", companionMemory: "ok" });
    assert.deepEqual(await levelsAt(0.95), { memory: "warning", companionMemory: "warning" });
    assert.deepEqual(await levelsAt(1.1), { memory: "error", companionMemory: "error" });
  });
}

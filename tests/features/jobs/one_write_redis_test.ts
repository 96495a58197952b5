/**
 * Tests that one script stores a job's record and queues its message, with `companion: true` on a
 * real Redis and Valkey (`features/jobs/sending_writes.ts`, `put.lua` in `transports/redis/`).
 *
 * A _timer_ is a message that waits in the companion until a worker sends it. The companion keeps
 * timers and records alike as _entries_ of one hash. So one entry for each job means no timer.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { BabelQueue, NonRetriableError } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis, type RedisOptions } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  type Proxy,
  RespClient,
  startProxy,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { test } from "../../fixtures/harness.ts";

const EXPORT = "urn:babel:users:export";
const ARCHIVE = "urn:babel:users:archive";
const QUEUE = "exports";
const ENTRIES_KEY = "{bq:companion}:timers";
const LAYOUTS = ["legacy", "zset"] as const;
const ID_KINDS = [
  { idKind: "a generated id", options: {} },
  { idKind: "a given id", options: { messageId: "export-7" } },
];

/** Selects the request that publishes a job with `MARKED` as its data. */
const MARKED = { mark: "lose-this-answer" };
const MARKED_REQUEST = { request: (bytes: Uint8Array) => Buffer.from(bytes).includes(MARKED.mark) };

interface ClientOptions extends Pick<RedisOptions, "layout"> {
  /** The ACL rules of the client's user, which may otherwise run every command on no key. */
  readonly acl?: readonly string[];
  /** True to bypass the proxy. */
  readonly isDirect?: boolean;
}

/** An empty server. Clients reach it through `proxy`, and `admin` reaches it directly. */
interface Setup {
  readonly admin: RespClient;
  readonly proxy: Proxy;
  open(options?: ClientOptions): Promise<{ bq: BabelQueue; jobs: Jobs }>;
}

/** Counts the ready messages of `QUEUE` in either layout, and the companion's entries. */
async function countStored(admin: RespClient): Promise<{ messages: number; entries: number }> {
  const lengthOf = async (key: string) => await admin.call("LLEN", key) as number;
  return {
    messages: await lengthOf(QUEUE) + await lengthOf(`queues:${QUEUE}`),
    entries: await admin.call("HLEN", ENTRIES_KEY) as number,
  };
}

/** Returns how often the server has run these commands since `CONFIG RESETSTAT`. */
async function countCalls(admin: RespClient, ...commands: string[]): Promise<number> {
  const stats = await admin.text("INFO", "commandstats");
  return commands
    .map((command) => Number(new RegExp(`cmdstat_${command}:calls=(\\d+)`).exec(stats)?.[1] ?? 0))
    .reduce((sum, count) => sum + count);
}

/** Connects the client, and makes the server cache its scripts, with a job on another queue. */
async function warmUp(bq: BabelQueue, jobs: Jobs): Promise<void> {
  await bq.connect();
  await jobs.status(await jobs.publish(EXPORT, {}, { queue: "warm-up" }));
}

for (const kind of ["redis", "valkey"] as const) {
  const ignore = await absentRedis({ kind, own: true });
  const server = brokerOfFile(ignore, () => startRedis({ kind, own: true }));

  const serverTest = (title: string, work: (setup: Setup) => Promise<void>): void => {
    const body = withCleanup(async (cleanup) => {
      const admin = cleanup.adopt(await RespClient.connect(server().port), (one) => one.close());
      const proxy = cleanup.adopt(await startProxy(server().port), (one) => one.close());
      await admin.call("REPLICAOF", "NO", "ONE");
      await admin.call("CONFIG", "SET", "maxmemory", "0");
      await admin.call("FLUSHALL");
      const open: Setup["open"] = async ({ acl = ["~*"], isDirect, ...options } = {}) => {
        const user = crypto.randomUUID();
        await admin.call("ACL", "SETUSER", user, "on", ">secret", "+@all", ...acl);
        const { port } = isDirect ? server() : proxy;
        const transport = redis(`redis://${user}:secret@127.0.0.1:${port}`, options);
        const settings = { queue: QUEUE, companion: true, maxAttempts: 1, onEvent() {} };
        const bq = cleanup.adopt(new BabelQueue(transport, settings), (one) => one.close());
        return { bq, jobs: new Jobs(bq) };
      };
      await work({ admin, proxy, open });
    });
    test(`${kind}: ${title}`, body, { ignore });
  };

  serverTest("without a replica, a repeated job changes nothing", async ({ admin, open }) => {
    const { jobs } = await open();
    const changeCount = async () =>
      /rdb_changes_since_last_save:(\d+)/.exec(await admin.text("INFO", "persistence"))![1];
    await jobs.publish(EXPORT, {}, { messageId: "export-7" });
    const before = await changeCount();
    await jobs.publish(EXPORT, {}, { messageId: "export-7" });
    assert.equal(await changeCount(), before);
  });

  for (const layout of LAYOUTS) {
    for (const { idKind, options } of ID_KINDS) {
      serverTest(`one script publishes a job with ${idKind} (${layout})`, async (setup) => {
        const { bq, jobs } = await setup.open({ layout });
        await warmUp(bq, jobs);
        await setup.admin.call("CONFIG", "RESETSTAT");

        const id = await jobs.publish(EXPORT, { n: 7 }, options);
        assert.equal(await countCalls(setup.admin, "eval", "evalsha"), 1);
        // The other entry is the record of the warm-up.
        assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 2 });

        jobs.handle(EXPORT, ({ n }) => n);
        void bq.run();
        assert.equal(await jobs.result(id), 7);
      });
    }

    serverTest(`publishes that race for one id queue one message (${layout})`, async (setup) => {
      const clients = [await setup.open({ layout }), await setup.open({ layout })];
      const publishes = [...clients, ...clients].map(({ jobs }) =>
        jobs.publish(EXPORT, {}, { messageId: "export-7" })
      );
      assert.deepEqual(new Set(await Promise.all(publishes)), new Set(["export-7"]));
      assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 1 });
    });

    serverTest(`a duplicate in a batch drops only its own message (${layout})`, async (setup) => {
      const { bq, jobs } = await setup.open({ layout });
      const publish = (messageId: string, text: string) =>
        jobs.publish(EXPORT, { text }, { messageId });
      await publish("b", "first");
      await Promise.all([publish("a", "second"), publish("b", "duplicate"), publish("c", "third")]);
      assert.deepEqual(await countStored(setup.admin), { messages: 3, entries: 3 });

      const texts: unknown[] = [];
      jobs.handle(EXPORT, ({ text }) => void texts.push(text));
      await bq.consume({ maxMessages: 3, concurrency: 1, waitMs: 30_000 });
      assert.deepEqual(texts, ["first", "second", "third"]);
    });

    for (const restart of [true, "finished"] as const) {
      serverTest(`restart: ${restart} queues a failed job at once (${layout})`, async (setup) => {
        const { bq, jobs } = await setup.open({ layout });
        jobs.handle(EXPORT, ({ shouldFail }) => {
          if (shouldFail) throw new Error("asked to");
          return "exported";
        });
        const id = await jobs.publish(EXPORT, { shouldFail: true }, { messageId: "export-7" });
        await bq.consume({ maxMessages: 1, waitMs: 30_000 });
        assert.equal((await jobs.status(id))?.state, "failed");

        await jobs.publish(EXPORT, {}, { messageId: id, restart });
        assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 1 });
        void bq.run();
        assert.equal(await jobs.result(id), "exported");
      });
    }

    serverTest(`parts and their parent leave no timer (${layout})`, async (setup) => {
      const { bq, jobs } = await setup.open({ layout });
      const after = [1, 2, 3].map((n) => ({ message: EXPORT, data: { n } }));
      const id = await jobs.publish(ARCHIVE, {}, { after });
      // There are four records, and the parent's message waits as a timer for its deadline.
      assert.deepEqual(await countStored(setup.admin), { messages: 3, entries: 5 });

      // The write for the last part sends the parent, and deletes that timer.
      const worker = await setup.open({ layout });
      worker.jobs.handle(EXPORT, ({ n }) => n);
      await worker.bq.consume({ maxMessages: 3, waitMs: 30_000 });
      await worker.bq.close();
      assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 4 });

      jobs.handle(ARCHIVE, async (_, ctx) => (await ctx.parts()).map(({ result }) => result));
      void bq.run();
      assert.deepEqual(await jobs.result(id), [1, 2, 3]);
    });

    serverTest(`2,500 parts are all queued, in order (${layout})`, async (setup) => {
      const { jobs } = await setup.open({ layout });
      // The script pushes 1,000 messages at a time.
      const after = Array.from({ length: 2_500 }, (_, n) => ({ message: EXPORT, data: { n } }));
      await jobs.publish(ARCHIVE, {}, { after });
      const key = layout === "zset" ? `queues:${QUEUE}` : QUEUE;
      const bodies = await setup.admin.call("LRANGE", key, 0, -1) as Uint8Array[];
      const numbers = bodies.map((body) => JSON.parse(Buffer.from(body).toString()).data.n);
      assert.deepEqual(numbers, after.map(({ data }) => data.n));
    });
  }

  for (
    const { obstacle, acl, error } of [
      { obstacle: "holds a string", acl: ["~*"], error: /WRONGTYPE/ },
      { obstacle: "is forbidden", acl: ["~{bq:companion}*", `~${QUEUE}*`], error: /NOPERM/ },
    ]
  ) {
    serverTest(`a queue whose key ${obstacle} fails no other job of a batch`, async (setup) => {
      const { jobs } = await setup.open({ acl });
      await setup.admin.call("SET", "refused", "not a list");
      await Promise.all([
        jobs.publish(EXPORT, {}),
        assert.rejects(jobs.publish(EXPORT, {}, { queue: "refused" }), { message: error }),
        jobs.publish(EXPORT, {}),
      ]);
      await jobs.publish(EXPORT, {});
      assert.equal((await countStored(setup.admin)).messages, 3);
      assert.equal(await setup.admin.text("GET", "refused"), "not a list");
    });
  }

  serverTest("a write with messages and one without share a script", async ({ admin, open }) => {
    const { bq, jobs } = await open();
    await warmUp(bq, jobs);
    const part = { message: EXPORT, data: {} };
    const counts: number[] = [];
    // A delayed part is stored as a timer, so its write sends nothing.
    for (const secondPart of [part, { ...part, delayMs: 60_000 }]) {
      await admin.call("CONFIG", "RESETSTAT");
      await jobs.publish(ARCHIVE, {}, { after: [part, secondPart] });
      counts.push(await countCalls(admin, "eval", "evalsha"));
    }
    // One script stores the parent, and one stores both parts.
    assert.deepEqual(counts, [2, 2]);
    assert.equal((await countStored(admin)).messages, 3);
  });

  serverTest("parts for a forbidden queue are stored as timers, and still run", async (setup) => {
    const { jobs } = await setup.open({ acl: ["~{bq:companion}*", "~archives*"] });
    const after = [{ message: EXPORT, data: {}, queue: QUEUE }];
    await jobs.publish(ARCHIVE, {}, { queue: "archives", after });
    // The parent and the part each have a record and a timer.
    assert.deepEqual(await countStored(setup.admin), { messages: 0, entries: 4 });

    const worker = await setup.open();
    let runs = 0;
    worker.jobs.handle(EXPORT, () => void runs++);
    await worker.bq.consume({ maxMessages: 1, waitMs: 30_000 });
    assert.equal(runs, 1);
  });

  for (const command of ["rpush", "sadd", "zadd", "hset"]) {
    serverTest(`a user without ${command} gets an error, and queues no message`, async (setup) => {
      const { jobs } = await setup.open({ acl: ["~*", `-${command}`] });
      await assert.rejects(jobs.publish(EXPORT, {}), { code: "connection" });
      assert.equal((await countStored(setup.admin)).messages, 0);
    });
  }

  for (const { idKind, options } of ID_KINDS) {
    serverTest(`after a lost answer, a job with ${idKind} is queued once`, async (setup) => {
      const { bq, jobs } = await setup.open();
      await warmUp(bq, jobs);
      const cut = setup.proxy.cutAnswer(MARKED_REQUEST);
      const [id] = await Promise.all([jobs.publish(EXPORT, MARKED, options), cut]);
      assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 2 });
      assert.equal((await jobs.status(id))?.state, "waiting");
    });

    serverTest(`a full server stores nothing of a job with ${idKind}`, async (setup) => {
      const { bq, jobs } = await setup.open();
      await warmUp(bq, jobs);
      await setup.admin.call("CONFIG", "SET", "maxmemory", "1");
      await assert.rejects(jobs.publish(EXPORT, {}, options), {
        code: "connection",
        message: /OOM .*the server is full/,
      });
      assert.deepEqual(await countStored(setup.admin), { messages: 0, entries: 1 });

      // The refusal was temporary, so the next publish is one script again.
      await setup.admin.call("CONFIG", "SET", "maxmemory", "0");
      await setup.admin.call("CONFIG", "RESETSTAT");
      await jobs.publish(EXPORT, {}, options);
      assert.equal(await countCalls(setup.admin, "eval", "evalsha"), 1);
    });
  }

  serverTest("a lost answer and a failed repeat are not reported as certain", async (setup) => {
    const { bq, jobs } = await setup.open();
    await warmUp(bq, jobs);
    void setup.proxy.cutAnswer(MARKED_REQUEST).then(() => setup.proxy.refuse());
    await Promise.all([
      assert.rejects(jobs.publish(EXPORT, MARKED), { code: "publish_uncertain" }),
      // A caller with its own id can safely publish again.
      assert.rejects(jobs.publish(EXPORT, MARKED, { messageId: "given" }), { code: "connection" }),
    ]);
    assert.deepEqual(await countStored(setup.admin), { messages: 2, entries: 3 });

    setup.proxy.resume();
    await jobs.publish(EXPORT, MARKED, { messageId: "given" });
    assert.deepEqual(await countStored(setup.admin), { messages: 2, entries: 3 });
  });

  serverTest("a lost answer does not restart the job that it has started", async (setup) => {
    const [publisher, worker] = [await setup.open(), await setup.open({ isDirect: true })];
    let runs = 0;
    worker.jobs.handle(EXPORT, () => {
      runs++;
      throw new NonRetriableError("the card is declined");
    });
    const running = worker.bq.run();
    await warmUp(publisher.bq, publisher.jobs);
    void setup.proxy.cutAnswer(MARKED_REQUEST).then(() => setup.proxy.stall());
    const refusal = assert.rejects(
      publisher.jobs.publish(EXPORT, MARKED, { messageId: "charge" }),
      { code: "connection" },
    );
    await assert.rejects(worker.jobs.result("charge", { ifUnknown: "wait" }), /declined/);

    setup.proxy.resume();
    await refusal;
    await worker.bq.close();
    await running;
    assert.equal(runs, 1);
    assert.equal((await publisher.jobs.status("charge"))?.state, "failed");
  });

  serverTest("an abort stops the jobs that still wait in the client", async (setup) => {
    const { bq, jobs } = await setup.open();
    await warmUp(bq, jobs);
    const abort = new AbortController();
    // The calls in flight hold at most 4,000 jobs, so the first answer finds others waiting.
    const outcomes = await Promise.allSettled(Array.from(
      { length: 6_000 },
      () => jobs.publish(EXPORT, {}, { signal: abort.signal }).then(() => abort.abort()),
    ));
    const refusals = outcomes.filter((outcome) => outcome.status === "rejected");
    assert.deepEqual(
      new Set(refusals.map(({ reason }) => reason.code)),
      new Set(["publish_failed"]),
    );
    assert.equal((await countStored(setup.admin)).messages, 6_000 - refusals.length);
  });

  serverTest("a large job goes through the transport", async (setup) => {
    const { bq, jobs } = await setup.open();
    await warmUp(bq, jobs);
    await setup.admin.call("CONFIG", "RESETSTAT");
    await jobs.publish(EXPORT, { text: "x".repeat(200_000) });
    // The script of the record would check the queue's type with LLEN before it pushes.
    assert.equal(await countCalls(setup.admin, "llen"), 0);
    assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 2 });
  });

  serverTest("a job that a read-only replica has refused is never queued", async (setup) => {
    const { bq, jobs } = await setup.open();
    await warmUp(bq, jobs);
    const absentMaster = await startProxy(server().port);
    absentMaster.refuse();
    try {
      await setup.admin.call("REPLICAOF", "127.0.0.1", absentMaster.port);
      await assert.rejects(jobs.publish(EXPORT, {}), {
        code: "connection",
        message: /READONLY|replica/,
      });
      await setup.admin.call("REPLICAOF", "NO", "ONE");
    } finally {
      await absentMaster.close();
    }
    assert.deepEqual(await countStored(setup.admin), { messages: 0, entries: 1 });

    await jobs.publish(EXPORT, {});
    assert.deepEqual(await countStored(setup.admin), { messages: 1, entries: 2 });
  });

  serverTest("a wrapper of transport.publish sees every job", async (setup) => {
    const transport = redis(server().url);
    let seenCount = 0;
    const publish: typeof transport.publish = (queue, messages, ...rest) => {
      seenCount += messages.length;
      return transport.publish(queue, messages, ...rest);
    };
    const bq = new BabelQueue({ ...transport, publish }, { queue: QUEUE, companion: true });
    try {
      const jobs = new Jobs(bq);
      for (const { options } of ID_KINDS) await jobs.publish(EXPORT, {}, options);
    } finally {
      await bq.close();
    }
    assert.equal(seenCount, 2);
    assert.equal((await countStored(setup.admin)).messages, 2);
  });
}

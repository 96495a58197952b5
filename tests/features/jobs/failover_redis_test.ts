/**
 * Tests jobs whose message a worker has taken from a Redis master that dies before its replica has
 * the message (`features/jobs/lost_messages.ts`). The new master can neither retry nor redeliver it,
 * but the worker still writes to the job's record there.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { BabelQueue, type HandlerContext } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis, type RedisOptions } from "@bq/redis";
import {
  absentRedis,
  type RedisPair,
  startProxy,
  startRedisPair,
} from "../../fixtures/brokers/mod.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const EXPORT = "urn:babel:users:export";
const ARCHIVE = "urn:babel:users:archive";
/** By default, a write waits this long for a replica that does not answer. */
const DEFAULT_WAIT_MS = 250;

interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
}

interface Setup {
  readonly pair: RedisPair;
  /** Opens a client of the current master, with the layout in which a retry needs a reservation. */
  open(options?: RedisOptions): Client;
}

const ignore = await absentRedis({ own: true });

function pairTest(title: string, work: (setup: Setup) => Promise<void>): void {
  const body = withCleanup(async (cleanup) => {
    const pair = cleanup.adopt(await startRedisPair(), (one) => one.stop());
    const open: Setup["open"] = (options) => {
      const transport = redis({ url: pair.url, layout: "zset", retryAfterMs: 3_000, ...options });
      // Redis delays a long retry itself. The companion would store a copy for a short one.
      const retry = { baseMs: 600_000, maxMs: 600_000 };
      const settings = { companion: true, maxAttempts: 3, retry, onEvent() {} };
      const bq = cleanup.adopt(new BabelQueue(transport, settings), (one) => one.close());
      return { bq, jobs: new Jobs(bq) };
    };
    await work({ pair, open });
  });
  test(title, body, { ignore });
}

/** Holds the replica back from the first request on that contains `text`. */
function stallReplicaAt({ address, link }: RedisPair, text: string): void {
  const request = (bytes: Uint8Array): boolean => {
    if (Buffer.from(bytes).includes(text)) link.stall();
    return false;
  };
  void address.cutAnswer({ request });
}

/** A handler whose first run fails the master over, and then ends as asked. Later runs succeed. */
class CrashingHandler {
  /** Resolves with the job's id when the replica has taken over. */
  readonly crashed: PromiseWithResolvers<string> = Promise.withResolvers();
  runs = 0;
  beforeCrash: (() => void) | undefined;
  readonly #pair: RedisPair;
  readonly #firstRun: "succeeds" | "fails";

  constructor(pair: RedisPair, firstRun: "succeeds" | "fails") {
    this.#pair = pair;
    this.#firstRun = firstRun;
  }

  async handle({ messageId }: HandlerContext, { jobs }: Client): Promise<string> {
    if (++this.runs > 1) return "a later run";
    this.beforeCrash?.();
    await this.#pair.crash();
    // The worker is connected again once it can read.
    await eventually(() => jobs.status(messageId).then(() => true, () => false));
    this.crashed.resolve(messageId);
    if (this.#firstRun === "fails") throw new Error("the row is locked");
    return "the first run";
  }
}

function startWorker(worker: Client, urn: string, handler: CrashingHandler): void {
  worker.jobs.handle(urn, (_, ctx) => handler.handle(ctx, worker));
  void worker.bq.run({ concurrency: 4 });
}

async function untilState({ jobs }: Client, id: string, state: string): Promise<void> {
  await eventually(async () => (await jobs.status(id))?.state === state, { timeoutMs: 20_000 });
}

async function resultOf(client: Client, id: string): Promise<unknown> {
  await untilState(client, id, "done");
  return await client.jobs.result(id);
}

for (
  const { firstRun, state, result } of [
    { firstRun: "succeeds", state: "done", result: "the first run" },
    { firstRun: "fails", state: "retrying", result: "a later run" },
  ] as const
) {
  pairTest(`a repeated publish completes a parent whose lost part is ${state}`, async (setup) => {
    const { pair, open } = setup;
    const after = [{ message: EXPORT, data: { mark: "the-part" } }];
    const publish = ({ jobs }: Client) => jobs.publish(ARCHIVE, {}, { messageId: "all", after });
    // The replica gets the parent, but not the part.
    stallReplicaAt(pair, "the-part");
    const handler = new CrashingHandler(pair, firstRun);
    const worker = open();
    worker.jobs.handle(ARCHIVE, async (_, ctx) => (await ctx.parts())[0]!.result);
    startWorker(worker, EXPORT, handler);
    await assert.rejects(publish(open({ minReplicas: 1 })), { code: "connection" });

    const client = open();
    await untilState(client, await handler.crashed.promise, state);
    await publish(client);
    assert.equal(await resultOf(client, "all"), result);
  });

  pairTest(`a repeated publish completes a lost job that is ${state}`, async ({ pair, open }) => {
    const publish = ({ jobs }: Client, options?: { signal: AbortSignal }) =>
      jobs.publish(EXPORT, { mark: "the-job" }, { messageId: "export-7", ...options });
    stallReplicaAt(pair, "the-job");
    const handler = new CrashingHandler(pair, firstRun);
    startWorker(open(), EXPORT, handler);
    // The abort keeps this client from repeating the write by itself.
    const abort = new AbortController();
    handler.beforeCrash = () => abort.abort();
    await assert.rejects(publish(open({ minReplicas: 1 }), { signal: abort.signal }), {
      code: "connection",
    });

    const client = open();
    await untilState(client, await handler.crashed.promise, state);
    await publish(client);
    await publish(client);
    assert.equal(await resultOf(client, "export-7"), result);
    assert.equal(handler.runs, firstRun === "fails" ? 2 : 1);
  });
}

pairTest("a lost job's record does not confirm a publish with a generated id", async (setup) => {
  const { pair, open } = setup;
  const proxy = await startProxy(pair.address.port);
  try {
    stallReplicaAt(pair, "the-job");
    const handler = new CrashingHandler(pair, "fails");
    // The client's own repeat of the write arrives only after the worker has made a record.
    handler.beforeCrash = () => {
      proxy.cut();
      proxy.stall();
    };
    startWorker(open(), EXPORT, handler);
    const { jobs } = open({ url: `redis://127.0.0.1:${proxy.port}` });
    const refusal = assert.rejects(jobs.publish(EXPORT, { mark: "the-job" }), {
      code: "publish_uncertain",
    });
    const resumed = handler.crashed.promise
      .then((id) => untilState(open(), id, "retrying"))
      .then(() => proxy.resume());
    await Promise.all([refusal, resumed]);
  } finally {
    await proxy.close();
  }
});

pairTest("without a failover, a running job from bq.publish keeps its id", async ({ open }) => {
  const { bq, jobs } = open();
  let runs = 0;
  jobs.handle(EXPORT, async () => {
    runs++;
    await untilState({ bq, jobs }, "export-7", "running");
    await jobs.publish(EXPORT, {}, { messageId: "export-7" });
    return (await jobs.status("export-7"))?.state;
  });
  await bq.publish(EXPORT, {}, { messageId: "export-7" });
  void bq.run();
  assert.equal(await resultOf({ bq, jobs }, "export-7"), "running");
  assert.equal(runs, 1);
});

pairTest("a job that a worker receives after a reconnect keeps its id", async ({ pair, open }) => {
  const { bq, jobs } = open();
  jobs.handle(EXPORT, async () => {
    await untilState({ bq, jobs }, "export-7", "running");
    await jobs.publish(EXPORT, {}, { messageId: "export-7" });
    return (await jobs.status("export-7"))?.state;
  });
  await bq.publish(EXPORT, {}, { messageId: "export-7" });
  await jobs.status("export-7");
  await pair.caughtUp();
  await pair.crash();
  await eventually(() => jobs.status("export-7").then(() => true, () => false));

  void bq.run();
  assert.equal(await resultOf({ bq, jobs }, "export-7"), "running");
});

pairTest("a parent whose release is lost is sent again, though it has run", async (setup) => {
  const { pair, open } = setup;
  const client = open();
  const id = await client.jobs.publish(ARCHIVE, {}, { after: [{ message: EXPORT, data: {} }] });
  // The replica gets the end of the part, but not the write that counts it and sends the parent.
  stallReplicaAt(pair, '"ended":1');
  const [partWorker, parentWorker] = [open(), open()];
  partWorker.jobs.handle(EXPORT, () => "exported");
  await partWorker.bq.consume({ maxMessages: 1, waitMs: 20_000 });
  const handler = new CrashingHandler(pair, "fails");
  parentWorker.jobs.handle(ARCHIVE, (_, ctx) => handler.handle(ctx, parentWorker));
  await parentWorker.bq.consume({ maxMessages: 1, waitMs: 20_000 });
  await untilState(client, id, "retrying");

  // The part arrives again when its lease ends.
  parentWorker.jobs.handle(EXPORT, () => "exported");
  void parentWorker.bq.run();
  assert.equal(await resultOf(client, id), "a later run");
});

pairTest("by default, a duplicate publish waits for the record that it finds", async (setup) => {
  const { pair, open } = setup;
  const publish = ({ jobs }: Client) => jobs.publish(EXPORT, {}, { messageId: "export-7" });
  const client = open();
  await client.jobs.publish(EXPORT, {});
  await pair.caughtUp();
  pair.link.stall();
  await publish(open({ minReplicas: 0 }));

  // WAIT returns at once unless its own connection has written something that the replica lacks.
  const startedAtMs = performance.now();
  await publish(client);
  // Redis rounds the timeout to whole milliseconds.
  assert.ok(performance.now() - startedAtMs >= DEFAULT_WAIT_MS - 1);
});

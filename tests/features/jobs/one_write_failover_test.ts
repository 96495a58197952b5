/**
 * Tests that a failover keeps a job's record and its message together, when one script has written
 * both (`features/jobs/sending_writes.ts`). With `minReplicas`, it must keep every confirmed job.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import type { Transport } from "@bq/core/transport";
import { redis } from "@bq/redis";
import {
  absentRedis,
  RespClient,
  startRedisPair,
  startRedisSentinel,
} from "../../fixtures/brokers/mod.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const EXPORT = "urn:babel:users:export";
/** The hash of the companion's records and timers. */
const ENTRIES_KEY = "{bq:companion}:timers";
const NUMBERS = Array.from({ length: 40 }, (_, n) => n);

const ignore = await absentRedis({ own: true });
const TEST_OPTIONS = { ignore, timeoutMs: 120_000 };

function open(cleanup: AsyncDisposableStack, transport: Transport) {
  const bq = new BabelQueue(transport, { companion: true, onEvent() {} });
  cleanup.defer(() => bq.close());
  return { bq, jobs: new Jobs(bq).handle(EXPORT, ({ n }) => n) };
}

/** Publishes a job for each of `NUMBERS`. Every other job has a given id. */
function publishAll(jobs: Jobs): Promise<string[]> {
  return Promise.all(
    NUMBERS.map((n) => jobs.publish(EXPORT, { n }, n % 2 === 0 ? {} : { messageId: `job-${n}` })),
  );
}

async function assertHoldsJobs(server: RespClient, count: number): Promise<void> {
  const messages = await server.call("LLEN", "default");
  const records = await server.call("HLEN", ENTRIES_KEY);
  assert.deepEqual({ messages, records }, { messages: count, records: count });
}

test(
  "with minReplicas, a failover keeps the confirmed jobs, and nothing of an unconfirmed one",
  withCleanup(async (cleanup) => {
    const pair = cleanup.adopt(await startRedisPair(), (pair) => pair.stop());
    const { jobs } = open(cleanup, redis(pair.url, { minReplicas: 1 }));
    const ids = await publishAll(jobs);

    // The replica gets no further write, so only the master has the next job.
    pair.link.stall();
    await assert.rejects(jobs.publish(EXPORT, { n: -1 }), { code: "publish_uncertain" });
    await assertHoldsJobs(pair.first, NUMBERS.length + 1);

    await pair.crash();
    await assertHoldsJobs(pair.second, NUMBERS.length);
    const worker = open(cleanup, redis(pair.url));
    void worker.bq.run();
    assert.deepEqual(await Promise.all(ids.map((id) => worker.jobs.result(id))), NUMBERS);
  }),
  TEST_OPTIONS,
);

test(
  "a publish that reaches the former master is repeated on the new one",
  withCleanup(async (cleanup) => {
    const pair = cleanup.adopt(await startRedisPair(), (pair) => pair.stop());
    const { jobs } = open(cleanup, redis(pair.url));
    await jobs.publish(EXPORT, {});

    await pair.swapRoles();
    await publishAll(jobs);
    await assertHoldsJobs(pair.second, 1 + NUMBERS.length);
  }),
  TEST_OPTIONS,
);

test(
  "with Sentinel and minReplicas, confirmed jobs run after the master has died",
  withCleanup(async (cleanup) => {
    const sentinel = cleanup.adopt(await startRedisSentinel(), (sentinel) => sentinel.stop());
    const { port, name, master, replica } = sentinel;
    const clientOptions = { sentinels: [{ host: "127.0.0.1", port }], name };
    const first = cleanup.adopt(await RespClient.connect(master.port), (one) => one.close());
    await first.call("SET", "replication-mark", "1");
    await eventually(async () => await first.call("WAIT", 1, 500) === 1, { timeoutMs: 30_000 });

    const worker = open(cleanup, redis({ clientOptions }));
    await worker.jobs.publish(EXPORT, {});
    const ids = await publishAll(open(cleanup, redis({ clientOptions, minReplicas: 1 })).jobs);
    await master.kill();
    await eventually(async () => await sentinel.masterPort() === replica.port);
    const second = cleanup.adopt(await RespClient.connect(replica.port), (one) => one.close());
    await assertHoldsJobs(second, 1 + NUMBERS.length);

    // A client that knew the old master publishes to the new one.
    await eventually(() => worker.jobs.publish(EXPORT, { n: -1 }, { messageId: "later" }));
    void worker.bq.run();
    assert.deepEqual(await Promise.all(ids.map((id) => worker.jobs.result(id))), NUMBERS);
    assert.equal(await worker.jobs.result("later"), -1);
  }),
  TEST_OPTIONS,
);

/**
 * Tests crash isolation (`runtime/isolation/`, `transports/redis/lua/parts/crashes.lua`) when
 * workers die with 200 healthy messages in flight, and a _fleet_ of three workers takes over.
 *
 * After one crash, the messages run normally. After two they are _suspects_, which must run apart
 * from other messages without halting the fleet. A _long job_ runs until the test lets it finish.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { redis } from "@bq/redis";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { startProxy } from "../../fixtures/brokers/proxy.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import type { RecordedClient } from "../../fixtures/queue_fixture.ts";
import { Fixture } from "./fixture.ts";
import { LAYOUTS } from "./scenario.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const IN_FLIGHT = 200;
const QUICK_MESSAGES = 100;
const WORKERS = 3;
const QUICK_URN = "urn:babel:shop:quick";
const LONG_URN = "urn:babel:shop:long";
const LONG_WAIT = { timeoutMs: 120_000 };

function createClient(fixture: Fixture, port: number): RecordedClient {
  const { layout } = fixture.options;
  const transport = redis({ url: `redis://127.0.0.1:${port}`, layout, retryAfterMs: 600_000 });
  return fixture.clientOn(transport, {
    deadLetter: true,
    concurrency: IN_FLIGHT + 1,
    shutdownTimeoutMs: 100,
  });
}

/**
 * Simulates a crash: starts a worker, and disconnects it permanently once it is running all the
 * messages. Returns a function that expires their leases.
 */
async function crashWorker(fixture: Fixture): Promise<() => Promise<unknown>> {
  const proxy = await startProxy(broker().port);
  const { bq } = createClient(fixture, proxy.port);
  let running = 0;
  bq.handle(SAMPLE_URN, () => new Promise(() => running++));
  const run = bq.run().catch(() => {});
  await eventually(() => running === IN_FLIGHT, LONG_WAIT);
  proxy.refuse();
  await bq.close();
  await run;
  await proxy.close();
  const key = fixture.keys["reserved"] ?? fixture.keys["deadlines"]!;
  const members = await fixture.server.list("ZRANGE", key, "0", "-1");
  assert.equal(members.length, IN_FLIGHT);
  return () => fixture.server.call("ZADD", key, ...members.flatMap((member) => ["0", member]));
}

async function assertFleetTakesOver(
  fixture: Fixture,
  crashes: number,
  hasLongJobs: boolean,
): Promise<void> {
  const { bq: producer } = createClient(fixture, broker().port);
  const publish = (message: string, length: number) =>
    producer.publishMany(Array.from({ length }, (_, n) => ({ message, data: { n } })));
  await publish(SAMPLE_URN, IN_FLIGHT);
  if (crashes === 2) {
    const expireFirstLeases = await crashWorker(fixture);
    await expireFirstLeases();
  }
  const expireLeases = await crashWorker(fixture);

  // Start the fleet while the crashed worker's leases are still valid.
  const longJobsMayFinish = Promise.withResolvers<void>();
  const allStarted = Promise.withResolvers<void>();
  const started: unknown[] = [];
  const workersInLongJob = new Set<unknown>();
  let quickRuns = 0;
  let runsDuringLongJob = 0;
  const workers = Array.from({ length: WORKERS }, () => createClient(fixture, broker().port));
  const runs = workers.map(({ bq }) => {
    bq.handle(QUICK_URN, () => void quickRuns++);
    bq.handle(LONG_URN, async () => {
      workersInLongJob.add(bq);
      await longJobsMayFinish.promise;
      workersInLongJob.delete(bq);
    });
    bq.handle(SAMPLE_URN, async ({ n }) => {
      if (workersInLongJob.has(bq)) runsDuringLongJob++;
      started.push(n);
      if (started.length === IN_FLIGHT) allStarted.resolve();
      // After one crash, no handler finishes until all of them are running concurrently.
      if (crashes === 1) await allStarted.promise;
    });
    return bq.run();
  });
  if (hasLongJobs) {
    await eventually(async () => {
      await publish(LONG_URN, 1);
      return workersInLongJob.size === WORKERS;
    }, LONG_WAIT);
  }

  // The crashed worker's messages return, and must not block the messages published after them.
  await expireLeases();
  await fixture.migrate();
  await publish(QUICK_URN, QUICK_MESSAGES);
  await eventually(() => assert.equal(quickRuns, QUICK_MESSAGES), LONG_WAIT);

  // Suspects do not run alongside a long job, so the long jobs must finish first.
  if (crashes === 2) longJobsMayFinish.resolve();
  await eventually(() => assert.equal(new Set(started).size, IN_FLIGHT), LONG_WAIT);
  longJobsMayFinish.resolve();
  await Promise.all([...workers.map(({ bq }) => bq.close()), ...runs]);

  assert.deepEqual({
    runs: started.length,
    runsDuringLongJob,
    hasSuspects: workers.some(({ seen }) =>
      seen.of("warning").some(({ code }) => code === "suspect")
    ),
    deadLetters: await fixture.server.call("LLEN", fixture.deadLetterKey),
  }, {
    runs: IN_FLIGHT,
    runsDuringLongJob: crashes === 1 && hasLongJobs ? IN_FLIGHT : 0,
    hasSuspects: crashes === 2,
    deadLetters: 0,
  });
}

for (const layout of LAYOUTS) {
  for (const crashes of [1, 2]) {
    for (const hasLongJobs of [false, true]) {
      const title = crashes === 1
        ? "after one crash, all redelivered messages run concurrently and none is a suspect"
        : "after two crashes, each suspect runs once and newer messages are not blocked";
      test(
        `${layout}: ${title}${hasLongJobs ? ", while each worker runs a long job" : ""}`,
        async () => {
          const fixture = await Fixture.open(broker().port, { layout });
          await fixture.run(() => assertFleetTakesOver(fixture, crashes, hasLongJobs));
        },
        { ignore, timeoutMs: 300_000 },
      );
    }
  }
}

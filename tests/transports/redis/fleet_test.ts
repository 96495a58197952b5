/**
 * Workers die with 200 healthy messages in flight, and three others take over.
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
const [IN_FLIGHT, LATER, WORKERS] = [200, 100, 3];
const [QUICK, LONG] = ["urn:babel:shop:quick", "urn:babel:shop:long"];
const PATIENT = { timeoutMs: 120_000 };

function clientOf(fixture: Fixture, port: number): RecordedClient {
  const { layout } = fixture.options;
  const transport = redis({ url: `redis://127.0.0.1:${port}`, layout, retryAfterMs: 600_000 });
  return fixture.clientOn(transport, {
    deadLetter: true,
    concurrency: IN_FLIGHT + 1,
    shutdownTimeoutMs: 100,
  });
}

/** Cuts a worker off for good while it runs all messages. Returns a function that ends their leases. */
async function kill(fixture: Fixture): Promise<() => Promise<unknown>> {
  const proxy = await startProxy(broker().port);
  const { bq } = clientOf(fixture, proxy.port);
  let running = 0;
  bq.handle(SAMPLE_URN, () => new Promise(() => running++));
  const run = bq.run().catch(() => {});
  await eventually(() => running === IN_FLIGHT, PATIENT);
  proxy.refuse();
  await bq.close();
  await run;
  await proxy.close();
  const key = fixture.keys["reserved"] ?? fixture.keys["deadlines"]!;
  const members = await fixture.server.list("ZRANGE", key, "0", "-1");
  assert.equal(members.length, IN_FLIGHT);
  return () => fixture.server.call("ZADD", key, ...members.flatMap((member) => ["0", member]));
}

async function takeOver(fixture: Fixture, kills: number, hasLongJobs: boolean): Promise<void> {
  const { bq: producer } = clientOf(fixture, broker().port);
  const publish = (message: string, length: number) =>
    producer.publishMany(Array.from({ length }, (_, n) => ({ message, data: { n } })));
  await publish(SAMPLE_URN, IN_FLIGHT);
  if (kills === 2) await (await kill(fixture))();
  const endLeases = await kill(fixture);

  const [longJobs, allRun] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const started: unknown[] = [];
  const busy = new Set<unknown>();
  let [quick, besideLongJob] = [0, 0];
  const workers = Array.from({ length: WORKERS }, () => clientOf(fixture, broker().port));
  const runs = workers.map(({ bq }) => {
    bq.handle(QUICK, () => void quick++);
    bq.handle(LONG, async () => {
      busy.add(bq);
      await longJobs.promise;
      busy.delete(bq);
    });
    bq.handle(SAMPLE_URN, async ({ n }) => {
      if (busy.has(bq)) besideLongJob++;
      if (started.push(n) === IN_FLIGHT) allRun.resolve();
      // After one kill, none ends until all run side by side.
      if (kills === 1) await allRun.promise;
    });
    return bq.run();
  });
  if (hasLongJobs) {
    await eventually(async () => (await publish(LONG, 1), busy.size === WORKERS), PATIENT);
  }
  await endLeases();
  await fixture.migrate();
  await publish(QUICK, LATER);
  await eventually(() => assert.equal(quick, LATER), PATIENT);
  if (kills === 2) longJobs.resolve();
  await eventually(() => assert.equal(new Set(started).size, IN_FLIGHT), PATIENT);
  longJobs.resolve();
  await Promise.all([...workers.map(({ bq }) => bq.close()), ...runs]);
  assert.deepEqual({
    runs: started.length,
    besideLongJob,
    hasSuspects: workers.some(({ seen }) =>
      seen.of("warning").some(({ code }) => code === "suspect")
    ),
    deadLetters: await fixture.server.call("LLEN", fixture.deadLetterKey),
  }, {
    runs: IN_FLIGHT,
    besideLongJob: kills === 1 && hasLongJobs ? IN_FLIGHT : 0,
    hasSuspects: kills === 2,
    deadLetters: 0,
  });
}

for (const layout of LAYOUTS) {
  for (const kills of [1, 2]) {
    for (const hasLongJobs of [false, true]) {
      const promise = kills === 1
        ? "after one kill nothing runs alone"
        : "two kills in a row do not halt the fleet";
      test(
        `${layout}: ${promise}${hasLongJobs ? ", while each worker runs a long job" : ""}`,
        async () => {
          const fixture = await Fixture.open(broker().port, { layout });
          await fixture.run(() => takeOver(fixture, kills, hasLongJobs));
        },
        { ignore, timeoutMs: 300_000 },
      );
    }
  }
}

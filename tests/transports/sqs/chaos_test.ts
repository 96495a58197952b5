/**
 * Tests that `transports/sqs/` loses no message on ElasticMQ when workers are killed, or when
 * handlers and requests fail.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { scenarioTest, TIMEOUT_MS } from "../../fixtures/chaos/fixture.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { failAndKill, inOrderTest } from "../../fixtures/chaos/worker_crash_suite.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { awsError, refuseFirst, withFaultProxy } from "./fault_proxy.ts";
import { sqsFixture } from "./scenario.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());
const chaos = sqsFixture(ignore, broker);

scenarioTest(
  chaos,
  "nothing is lost when an SQS worker is killed in its handlers",
  async (scenario) => {
    await scenario.publish(0, 30);
    const killed = await scenario.worker({ concurrency: 10, hangFrom: 0 });
    await eventually(() => killed.begun.size >= 10);
    await killed.kill();

    const next = await scenario.worker({ concurrency: 10 });
    await scenario.drained();
    scenario.assertInOrder(await next.stop());
    assert.equal(killed.done.size, 0);
    assert.equal(next.done.size, 30);
    assert.deepEqual((await scenario.outcome()).dead, []);
  },
);

inOrderTest(chaos);
scenarioTest(
  chaos,
  "nothing is lost when an SQS worker is killed while handlers fail",
  (scenario) => failAndKill(scenario),
);

test(
  "SQS: each of 10,000 messages gets exactly its planned attempts while handlers and requests fail",
  async () => {
    // How often the handler fails for each message. The third failure dead-letters the message.
    const draws = await fc.sample(fc.noBias(fc.nat(39)), { seed: 17, numRuns: 10_000 });
    const failures = draws.map((draw) => [3, 2, 1, 1, 1][draw] ?? 0);
    // The attempt numbers that the handler has seen for each message.
    const ledger: number[][] = failures.map(() => []);
    await withFaultProxy(broker().url, async (fixture, proxy) => {
      // Of every 90 requests, one is throttled, one gets a server error, and one has its first
      // entry refused if it is a batch.
      const faults = [awsError(400, "RequestThrottled"), awsError(500, "InternalFailure")];
      let requests = 0;
      proxy.fault = (request) => {
        const position = ++requests % 90;
        const failsPartly = position === 60 && request.action.endsWith("Batch");
        return (failsPartly ? refuseFirst("InternalError", false) : faults[position / 30])?.(
          request,
        );
      };
      const clients = [1, 2].map(() => {
        const transport = fixture.makeWithOwnClient({
          ...proxy.options,
          visibilityTimeoutMs: 600_000,
        });
        const { bq } = fixture.client(
          { maxAttempts: 3, retry: { baseMs: 0 }, onEvent() {} },
          transport,
        );
        return bq.handle(URN, ({ n }, { attempt }) => {
          ledger[Number(n)]!.push(attempt);
          if (attempt <= failures[Number(n)]!) throw new Error("planned failure");
        });
      });

      const items = failures.map((_, n) => ({ message: URN, data: { n } }));
      await clients[0]!.publishMany(items, { timeoutMs: TIMEOUT_MS });
      const runs = clients.map((bq) => bq.run({ concurrency: 100 }));
      await eventually(() => ledger.every(({ length }) => length > 0), { timeoutMs: TIMEOUT_MS });
      await eventually(
        async () =>
          assert.deepEqual(await fixture.peer.size(fixture.queue), {
            ready: 0,
            delayed: 0,
            inFlight: 0,
          }),
        { timeoutMs: TIMEOUT_MS },
      );
      await Promise.all([...runs, ...clients.map((bq) => bq.stop())]);

      assert.deepEqual(ledger, failures.map((count) => [1, 2, 3].slice(0, count + 1)));
      const dead = (await fixture.peer.bodies(fixture.dead)).map((body) => JSON.parse(body).data.n);
      assert.deepEqual(
        dead.sort((a, b) => a - b),
        [...failures.keys()].filter((n) => failures[n] === 3),
      );
      // One message in 40 fails three times, so about 250 are expected.
      assert.ok(dead.length > 100, `only ${dead.length} messages were dead-lettered`);
    });
  },
  { ignore, timeoutMs: 2 * TIMEOUT_MS },
);

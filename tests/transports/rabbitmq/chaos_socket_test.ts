/**
 * Tests that `transports/rabbitmq/` neither loses messages nor hangs when a proxy _cuts_ (closes)
 * or _stalls_ (stops forwarding) its connections.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { rabbitmqFixture } from "./scenario.ts";
import { socketTests, TIMEOUT_MS } from "../../fixtures/chaos/socket_suite.ts";
import { proxyTest } from "../../fixtures/chaos/fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const fixture = rabbitmqFixture(ignore, brokerOfFile(ignore, () => startRabbitmq({ own: true })));

proxyTest(
  fixture,
  "a worker loses no message when its connections are cut repeatedly",
  async (scenario, proxy) => {
    const concurrency = 4;
    await scenario.publish(0, 200);
    const worker = await scenario.worker({
      concurrency,
      handlerMs: 10,
      maxAttempts: 100,
      failEvery: 7,
    });
    const cuts = 6;
    for (let cut = 1; cut <= cuts; cut++) {
      await eventually(() => worker.done.size >= 20 * cut);
      proxy.cut();
    }
    // Every seventh message always fails: the 29 with the numbers 0, 7, ..., 196.
    await eventually(() => worker.done.size >= 200 - 29, { timeoutMs: TIMEOUT_MS });
    assert.equal((await worker.stop()).code, 0);

    // A worker that allows only one attempt clears the failing messages from the queue.
    const finalWorker = await scenario.worker({ concurrency, failEvery: 7, maxAttempts: 1 });
    await scenario.drained();
    assert.equal((await finalWorker.stop()).code, 0);
    const { lost, duplicates } = await scenario.outcome();
    assert.deepEqual(lost, []);
    // The budget is 3 duplicates per handler for each cut.
    const allowed = cuts * 3 * concurrency;
    assert.ok(duplicates.length <= allowed, `${duplicates.length} duplicates, limit ${allowed}`);
  },
);

socketTests(fixture, {
  cut: "an idle worker whose connections were cut",
  stalled: "its connections were stalled",
  broker: "broker",
});

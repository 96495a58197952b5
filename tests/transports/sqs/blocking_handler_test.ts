/**
 * Tests a worker whose handler blocks the event loop for longer than the queue's visibility timeout
 * (`transports/sqs/receiving/lease_lengths.ts`).
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { URN } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test(
  "a message whose handler always outlasts the queue's visibility timeout is finally deleted",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq, seen } = fixture.client();
      bq.handle(
        URN,
        () => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_500),
      );
      await bq.publish(URN, {});
      const running = bq.run();
      await eventually(async () => {
        const { ready, inFlight } = await bq.size();
        assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 0 });
      }, { timeoutMs: 60_000 });
      await bq.stop();
      await running;

      assert.notDeepEqual(seen.of("leaseLost"), []);
      // Three blocks of 2.5 s are 8 s, rounded up.
      const seconds = Number(fixture.inputsOf("ReceiveMessage").at(-1)!["VisibilityTimeout"]);
      assert.ok(seconds >= 8, `the last poll requested a lease of ${seconds} s`);
    }, { attributes: { VisibilityTimeout: "2" } }),
  { ignore },
);

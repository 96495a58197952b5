/**
 * Tests which request sends a batch on workerd (`transports/sqs/publishing/batches.ts`). workerd
 * cancels a request's I/O when the request ends, even if other requests depend on it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import { withFaultProxy } from "./fault_proxy.ts";

const ignore = await absentSqs() || absentWorkerd();
const broker = brokerOfFile(ignore, () => startSqs());

test(
  "on workerd, a shared publisher stores the messages that wait behind another request's send",
  () =>
    withFaultProxy(broker().url, async (fixture, proxy) => {
      const { endpoint, prefix } = proxy.options;
      const allAccepted = Promise.withResolvers<void>();
      proxy.fault = async (request) => {
        await allAccepted.promise;
        return await request.forward({ QueueUrl: `${prefix}/${fixture.queue}` });
      };
      const edge = await startWorkerd("tests/transports/sqs/programs/shared_publisher.ts", {
        ENDPOINT: endpoint!,
      });
      fixture.onClose(() => edge.stop());

      // The first message is sent alone, and the other four wait for its response.
      const count = 5;
      for (let sent = 0; sent < count; sent++) {
        const response = await fetch(edge.url, { method: "POST" });
        await response.text();
        assert.equal(response.status, 202, edge.log());
      }
      allAccepted.resolve();
      await eventually(async () =>
        assert.equal((await fixture.peer.size(fixture.queue)).ready, count)
      );
    }),
  { ignore },
);

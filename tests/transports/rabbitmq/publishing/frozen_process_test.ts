/**
 * Tests the first publish after the process was frozen, as on a serverless platform
 * (`transports/rabbitmq/publisher.ts`, and `watchHeartbeats` in `internals.ts`).
 *
 * The connection may have gone _silent_ meanwhile: it is still open, but carries no bytes. So the
 * transport probes it before it publishes.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  startProxy,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

for (const state of ["alive", "silent"]) {
  test(
    `a publish after a freeze is stored once when the connection is ${state}`,
    () =>
      withFixture(broker(), async ({ client, transport, url }) => {
        const proxy = await startProxy(broker().port);
        const { href } = Object.assign(new URL(url), { port: proxy.port });
        const { bq } = client({}, transport({ url: href }));
        const { now } = Date;
        try {
          await bq.publish(SAMPLE_URN, {});
          if (state === "silent") {
            proxy.stall();
            proxy.resumeNew();
          }
          // A jump of more than the heartbeat interval, 20 s by default, counts as a freeze.
          Date.now = () => now() + 70_000;
          await bq.publish(SAMPLE_URN, {});
          assert.equal((await client().bq.size()).ready, 2);
        } finally {
          Date.now = now;
          await bq.close();
          await proxy.close();
        }
      }),
    { ignore },
  );
}

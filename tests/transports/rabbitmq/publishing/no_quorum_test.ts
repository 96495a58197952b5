/**
 * Tests delayed retries on a broker that has quorum queues disabled
 * (`transports/rabbitmq/publishing/delay_queues.ts`, `queues.ts`).
 *
 * A retry waits in a _delay queue_, which is normally a quorum queue. The broker closes a
 * connection that declares a disabled queue type, so the transport must try that only once.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { delayQueueOf } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const conf = ["queue_types.quorum.enabled = false"];
const ignore = await absentRabbitmq({ conf });
const broker = brokerOfFile(ignore, () => startRabbitmq({ conf }));

test(
  "without quorum queues, retries wait in classic delay queues, after one warning and one lost connection",
  () =>
    withFixture(broker(), async ({ admin, client, queue }) => {
      const { bq, seen } = client({ retry: { baseMs: 1_000 }, maxAttempts: 3 });
      bq.handle(SAMPLE_URN, (_, { attempt }) => {
        if (attempt < 3) throw new Error("the partner is busy");
      });
      await bq.publish(SAMPLE_URN, {});
      const run = bq.run();
      await seen.waitFor("handled");
      await bq.stop();
      await run;
      const warnings = seen.of("warning").filter(({ code }) => code === "delayFallback");
      assert.equal(warnings.length, 1);
      assert.match(
        warnings[0]!.message,
        /quorum queues are disabled on the broker\. Delayed messages wait in .* instead/,
      );
      assert.equal(seen.of("disconnected").length, 1);
      // The count would be null if the classic delay queue did not exist.
      assert.equal(await admin.count(delayQueueOf(queue, 1_000)), 0);
    }),
  { ignore },
);

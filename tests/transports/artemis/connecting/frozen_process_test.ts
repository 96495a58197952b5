/**
 * Tests publishing after a _freeze_ (`transports/artemis/publisher.ts`): the process was suspended,
 * and may not have noticed yet that its connection is gone. The test simulates a freeze by moving
 * the clock forward.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/transport";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { withFront } from "../../../fixtures/front.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { openTransport } from "../harness.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

test(
  "the first publish after a freeze is confirmed, and reconnects only if the connection was cut",
  async () => {
    await withFront(broker().port, async (front) => {
      const queue = freshQueue();
      let frozenMs = 0;
      const clock = { ...systemClock, now: () => Date.now() + frozenMs };
      const transport = await openTransport(`artemis://127.0.0.1:${front.port}`, { clock });
      try {
        const publish = () => transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
        assert.deepEqual(await publish(), [{ status: "confirmed" }]);

        for (const isCut of [false, true, true]) {
          // Well over the 30 s of idleness after which a publisher reattaches its link.
          frozenMs += 300_000;
          if (isCut) front.cut();
          const outcomes = await publish();
          const freeze = { frozenMs, isCut };
          assert.deepEqual({ freeze, outcomes }, { freeze, outcomes: [{ status: "confirmed" }] });
        }

        // Each of the four publishes is stored once.
        assert.equal((await transport.size(queue)).ready, 4);
        // The proxy accepted the initial connection, and one more after each of the two cuts.
        assert.equal(front.came, 3);
      } finally {
        await transport.close();
      }
    });
  },
  { ignore },
);

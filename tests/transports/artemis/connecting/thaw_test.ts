/**
 * A process that was frozen has not yet seen the end of its connection.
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

test("the first publish after a freeze is confirmed, and a live connection stays", async () => {
  await withFront(broker().port, async (front) => {
    const queue = freshQueue();
    let frozenMs = 0;
    const clock = { ...systemClock, now: () => Date.now() + frozenMs };
    const transport = await openTransport(`artemis://127.0.0.1:${front.port}`, { clock });
    try {
      const publish = () => transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
      assert.deepEqual(await publish(), [{ status: "confirmed" }]);
      for (const isCut of [false, true, true]) {
        frozenMs += 300_000;
        if (isCut) front.cut();
        assert.deepEqual(await publish(), [{ status: "confirmed" }]);
      }
      assert.deepEqual({ stored: (await transport.size(queue)).ready, connections: front.came }, {
        stored: 4,
        connections: 3,
      });
    } finally {
      await transport.close();
    }
  });
}, { ignore });

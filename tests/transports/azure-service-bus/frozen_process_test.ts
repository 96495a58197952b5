/**
 * Tests publishing after the process was _frozen_ (suspended), and so may not have noticed that its
 * connection closed (`transports/azure-service-bus/publisher.ts`).
 *
 * A jump of the clock simulates the freeze. `front` is a proxy in front of the simulated service.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { systemClock } from "@bq/core/transport";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { withFront } from "../../fixtures/front.ts";
import { peerTests } from "./fixture.ts";
import { connectionString } from "./peer/mod.ts";

const test = peerTests();

test("the first publish after a freeze is confirmed, and reconnects only if the connection was cut", async (fixture) => {
  await withFront(Number(/:(\d+);/.exec(fixture.url)![1]), async (front) => {
    const { queue } = fixture;
    let frozenMs = 0;
    const clock = { ...systemClock, now: () => Date.now() + frozenMs };
    const transport = await fixture.opened(
      fixture.make({ url: connectionString(front.port) }),
      { clock },
    );
    const publish = () => transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
    assert.deepEqual(await publish(), [{ status: "confirmed" }]);

    for (const [round, isCut] of [false, true, true].entries()) {
      // Longer than the 120 s after which the publisher no longer trusts an idle connection.
      frozenMs += 300_000;
      if (isCut) front.cut();
      const outcomes = await publish();
      assert.deepEqual(
        outcomes,
        [{ status: "confirmed" }],
        `after freeze ${round + 1} (cut: ${isCut}), publish() returned ${inspect(outcomes)}`,
      );
    }

    // Each publish is stored once, and each of the two cuts adds a connection to the first.
    assert.deepEqual({ stored: (await transport.size(queue)).ready, connections: front.came }, {
      stored: 4,
      connections: 3,
    });
  });
});

/**
 * A process that was frozen has not yet seen the end of its connection.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/transport";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { withFront } from "../../fixtures/front.ts";
import { peerTests } from "./fixture.ts";
import { connectionString } from "./peer/mod.ts";

const test = peerTests();

test("the first publish after a freeze is confirmed, and a live connection stays", async (fixture) => {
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
    for (const isCut of [false, true, true]) {
      frozenMs += 300_000;
      if (isCut) front.cut();
      assert.deepEqual(await publish(), [{ status: "confirmed" }]);
    }
    assert.deepEqual({ stored: (await transport.size(queue)).ready, connections: front.came }, {
      stored: 4,
      connections: 3,
    });
  });
});

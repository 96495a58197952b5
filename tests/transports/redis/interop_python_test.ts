/**
 * Runs the shared interoperability suite between `transports/redis/` and the published Python SDK
 * on the same server, in both layouts.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, RespClient, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { Ours } from "../../fixtures/interop/fixture.ts";
import { DATA, URN } from "../../fixtures/interop/messages.ts";
import { absentPython, startPython } from "../../fixtures/interop/python.ts";
import { interopTests } from "../../fixtures/interop/suite.ts";

const ignore = await absentRedis() || await absentPython();

interopTests(ignore, ["zset", "legacy"], (layout) => ({
  name: "Python",
  firstAttempt: 0,
  deadLetters: true,
  ungatedRelease: layout === "zset",
}), startPython);

test(
  "Python, legacy: its delayed retry counts as in flight, and leaves no crash mark",
  async () => {
    const broker = await startRedis({ own: true });
    const peer = await startPython(broker.url, "legacy");
    const server = await RespClient.connect(broker.port);
    try {
      const ours = new Ours(broker.port, "legacy");
      const queue = "orders";
      await peer.publish({ queue, job: URN, data: DATA });

      // Python delays the retry by reserving the message until the retry is due.
      await peer.work({ queue, urns: [URN], count: 1, fail: 1 });
      const { ready, delayed, inFlight } = await ours.withClient((bq) => bq.size(queue), { queue });
      assert.deepEqual({ ready, delayed, inFlight }, { ready: 0, delayed: 0, inFlight: 1 });

      // We take the message over and leave it unsettled, because settling can remove a mark.
      const leased = await ours.lease(queue, 600);
      const marks = await server.list("ZRANGE", `${queue}:processing:crashes`, 0, -1);
      await leased.close();
      assert.deepEqual(marks, []);
    } finally {
      await server.close();
      await peer.close();
      await broker.stop();
    }
  },
  { ignore },
);

/**
 * Exchanges 64-bit ids with the published Python SDK over Redis, with default options on both sides.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { absentRedis, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentPython, startPython } from "../../fixtures/interop/python.ts";

const ignore = await absentRedis() || await absentPython();

const URN = "urn:babel:accounts:close";
const IDS = [
  2n ** 53n + 1n,
  2n ** 63n - 1n,
  -(2n ** 63n),
  2n ** 64n - 1n,
  // A number prints the same digits for this id, but has another value.
  1_234_567_890_123_456_800n,
];

test(
  "64-bit ids keep their value from Python to a handler, and from a publish to Python",
  async () => {
    const broker = await startRedis({ own: true });
    const python = await startPython(broker.url, "legacy");
    const bq = new BabelQueue(redis(broker.url), { queue: "fromPython" });
    try {
      const received: unknown[] = [];
      bq.handle(URN, ({ ids }) => void received.push(ids));
      await python.ask("publishIntegers", {
        queue: "fromPython",
        job: URN,
        digits: IDS.map(String),
      });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(received, [IDS]);

      await bq.publish(URN, { ids: IDS }, { queue: "toPython" });
      const printed = await python.ask("receiveIntegers", { queue: "toPython", job: URN });
      assert.deepEqual(printed, { reprs: IDS.map(String) });
    } finally {
      await bq.close();
      await python.close();
      await broker.stop();
    }
  },
  { ignore },
);

test(
  "Python retries and handles a message with meta.bq_bigint, and its retry keeps the member",
  async () => {
    const broker = await startRedis({ own: true });
    const python = await startPython(broker.url, "legacy");
    const bq = new BabelQueue(redis(broker.url), { queue: "ids" });
    const publishAndFailInPython = async (): Promise<void> => {
      await bq.publish(URN, { ids: IDS });
      const options = { queue: "ids", count: 1, fail: 1, urns: [URN] };
      const { taken, failed, handled } = await python.work(options);
      assert.deepEqual({ taken, failed, handled }, { taken: 1, failed: 1, handled: [] });
    };
    try {
      await publishAndFailInPython();
      const printed = await python.ask("receiveIntegers", { queue: "ids", job: URN });
      assert.deepEqual(printed, { reprs: IDS.map(String) });

      await publishAndFailInPython();
      const received: unknown[] = [];
      bq.handle(URN, ({ ids }, { attempt, envelope }) => {
        received.push({ ids, attempt, mark: envelope.meta["bq_bigint"] });
      });
      // Python delays its retry.
      await bq.consume({ maxMessages: 1, waitMs: 30_000 });
      assert.deepEqual(received, [{ ids: IDS, attempt: 2, mark: true }]);
    } finally {
      await bq.close();
      await python.close();
      await broker.stop();
    }
  },
  { ignore },
);

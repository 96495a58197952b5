/**
 * A peer that accepts connections and says nothing: each attempt to connect has one timeout.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { BabelQueue } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withFront } from "../../../fixtures/front.ts";
import { openTransport } from "../harness.ts";
import { runningMs } from "../../../fixtures/timers.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

test("a worker outlives connections that are accepted and never answered", async () => {
  await withFront(broker().port, async (front) => {
    const queue = freshQueue();
    const seen = recorder();
    const bq = new BabelQueue(artemis(`artemis://127.0.0.1:${front.port}`), {
      queue,
      onEvent: seen,
    });
    const came = new Set<unknown>();
    bq.handle(SAMPLE_URN, ({ n }) => {
      came.add(n);
    });
    const run = bq.run();
    await bq.publish(SAMPLE_URN, { n: -1 });
    await eventually(() => came.size === 1);
    front.to = "silence";
    front.cut();
    await eventually(() => seen.of("disconnected").length > 0);
    const beside = new BabelQueue(artemis(broker().url), { queue });
    for (let n = 0; n < 10; n++) await beside.publish(SAMPLE_URN, { n });
    await beside.close();
    const before = front.came;
    await eventually(() => front.came > before);
    // What was accepted meanwhile stays open, and without an answer.
    front.to = broker().port;
    await eventually(() => came.size === 11, { timeoutMs: 60_000 });
    const published = bq.publish(SAMPLE_URN, { n: 10 });
    await published;
    await bq.close();
    await run;
  });
}, { ignore, timeoutMs: 120_000 });

for (const scheme of ["artemis", "artemis+ssl"]) {
  test(`an attempt over ${scheme}: that gets no answer ends, and is not fatal`, async () => {
    await withFront("silence", async (front) => {
      const opening = openTransport(`${scheme}://127.0.0.1:${front.port}`);
      const hint = scheme === "artemis" ? "; the broker may require TLS (artemis+ssl://)" : "";
      await assert.rejects(opening, {
        code: "connection",
        fatal: false,
        message:
          `Cannot connect to '127.0.0.1:${front.port}': timed out waiting for the broker${hint}`,
      });
    });
  });
}

test("closing while connecting to a silent peer takes no time of its own", async () => {
  await withFront("silence", async (front) => {
    const bq = new BabelQueue(artemis(`artemis://127.0.0.1:${front.port}`), {
      shutdownTimeoutMs: 30_000,
    });
    const connecting = bq.connect().then(() => null, (error) => error);
    await eventually(() => front.came === 1);
    assert.ok(await runningMs(() => bq.close()) < 8_000, "the attempt was waited for");
    assert.equal((await connecting)?.code, "closed");
  });
});

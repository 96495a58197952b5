/**
 * Tests the connect timeout (`transports/artemis/connection.ts` and `connecting/dial.ts`) against a
 * _silent_ server, which accepts connections and never responds.
 *
 * The _front_ is a TCP proxy that either forwards to the broker or is silent. `front.came` counts
 * the connections that it has accepted.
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

test("a worker recovers after a reconnect attempt reaches a silent server", async () => {
  await withFront(broker().port, async (front) => {
    const queue = freshQueue();
    const seen = recorder();
    const bq = new BabelQueue(artemis(`artemis://127.0.0.1:${front.port}`), {
      queue,
      onEvent: seen,
    });
    const handled = new Set<unknown>();
    bq.handle(SAMPLE_URN, ({ n }) => {
      handled.add(n);
    });
    const running = bq.run();
    await bq.publish(SAMPLE_URN, { n: -1 });
    await eventually(() => handled.size === 1);

    // The worker is cut off, while another client publishes 10 more messages.
    front.to = "silence";
    front.cut();
    await eventually(() => seen.of("disconnected").length > 0);
    const directPublisher = new BabelQueue(artemis(broker().url), { queue });
    for (let n = 0; n < 10; n++) await directPublisher.publish(SAMPLE_URN, { n });
    await directPublisher.close();
    const connectionsBefore = front.came;
    await eventually(() => front.came > connectionsBefore);

    // New connections reach the broker again. The pending attempt stays silent, and times out.
    front.to = broker().port;
    await eventually(() => handled.size === 11, { timeoutMs: 60_000 });
    await bq.publish(SAMPLE_URN, { n: 10 });
    await bq.close();
    await running;
  });
}, { ignore, timeoutMs: 120_000 });

for (const scheme of ["artemis", "artemis+ssl"]) {
  test(`open() over ${scheme}:// times out on a silent server with a non-fatal error`, async () => {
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

test("close() aborts a connect to a silent server, without waiting for its timeout", async () => {
  await withFront("silence", async (front) => {
    const bq = new BabelQueue(artemis(`artemis://127.0.0.1:${front.port}`), {
      shutdownTimeoutMs: 30_000,
    });
    const connectError = bq.connect().then(() => null, (error) => error);
    await eventually(() => front.came === 1);
    // The attempt would time out after 10 s. The bound only needs to be clearly below that.
    const closeMs = await runningMs(() => bq.close());
    assert.ok(closeMs < 8_000, `close() took ${closeMs} ms`);
    assert.equal((await connectError)?.code, "closed");
  });
});

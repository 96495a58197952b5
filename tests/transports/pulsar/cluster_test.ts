/**
 * Tests the Pulsar transport on a real cluster of two brokers, with a token that may only produce
 * and consume. A topic's _owner_ is the broker that serves it.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { pulsar } from "@bq/pulsar";
import {
  absentPulsar,
  brokerOfFile,
  type RunningPulsar,
  startPulsarCluster,
} from "../../fixtures/brokers/mod.ts";
import { URN } from "../../fixtures/client.ts";
import { withCleanup } from "../../fixtures/cleanup.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const ignore = await absentPulsar({ own: true });
const cluster = brokerOfFile(ignore, startPulsarCluster);
const OPTIONS = { ignore, timeoutMs: 400_000, sanitize: false };
/** A killed broker's topics move after its ZooKeeper session of 30 s. The rest is a margin. */
const RECOVERY = { timeoutMs: 180_000 };

function connect(queue: string, brokers: readonly RunningPulsar[]): BabelQueue {
  const hosts = brokers.map(({ port }) => `127.0.0.1:${port}`).join(",");
  const transport = pulsar(`ws://${hosts}`, {
    credentials: { password: brokers[0]!.token("app") },
  });
  const retry = { baseMs: 100 };
  return new BabelQueue(transport, {
    queue,
    deadLetter: true,
    maxAttempts: 2,
    retry,
    onEvent() {},
  });
}

test(
  "retries, delays, dead letters and tools work through the broker that is not the owner",
  withCleanup(async (cleanup) => {
    const { other } = await cluster().brokersOf("orders");
    const bq = cleanup.use(connect("orders", [other]));
    const handled: string[] = [];
    let isRepaired = false;
    bq.handle(URN, ({ name }, { attempt }) => {
      if (name === "retried" && attempt === 1) throw new Error("not yet");
      if (name === "dead" && !isRepaired) throw new Error("broken");
      handled.push(`${name} on attempt ${attempt}`);
    });
    for (const name of ["plain", "retried", "dead"]) await bq.publish(URN, { name });
    await bq.publish(URN, { name: "delayed" }, { delayMs: 1_000 });
    const running = bq.run();

    await eventually(async () => handled.length === 3 && (await bq.size("orders.dlq")).ready === 1);
    isRepaired = true;
    assert.equal((await redrive(bq, "orders.dlq")).redriven, 1);
    await eventually(async () => handled.length >= 4 && (await bq.size()).ready === 0);
    await Promise.all([bq.stop(), running]);

    assert.deepEqual(handled.sort(), [
      "dead on attempt 1",
      "delayed on attempt 1",
      "plain on attempt 1",
      "retried on attempt 2",
    ]);
  }),
  OPTIONS,
);

// The kill comes last, because it leaves the cluster with one broker.
for (
  const { event, queue, disturb } of [
    { event: "a topic moves", queue: "moved", disturb: () => cluster().move("moved") },
    {
      event: "a topic's owner is killed",
      queue: "killed",
      disturb: async () => await (await cluster().brokersOf("killed")).owner.kill(),
    },
  ]
) {
  test(
    `nothing is lost when ${event} under steady traffic`,
    withCleanup(async (cleanup) => {
      const { owner, other } = await cluster().brokersOf(queue);
      const bq = cleanup.use(connect(queue, [owner, other]));
      const handled = new Set<unknown>();
      const confirmed: number[] = [];
      bq.handle(URN, ({ serial }) => void handled.add(serial));
      await bq.publish(URN, { serial: 0 });
      const running = bq.run();

      let target = Infinity;
      const publishing = (async () => {
        for (let serial = 1; confirmed.length < target; serial++) {
          // A publish may fail during the disturbance. Only confirmed messages must arrive.
          await bq.publish(URN, { serial }).then(() => confirmed.push(serial), () => {});
        }
      })();
      try {
        await eventually(() => handled.size >= 50);
        await disturb();
        target = confirmed.length + 50;
        await eventually(() => confirmed.length >= target, RECOVERY);
      } finally {
        target = 0;
        await publishing;
      }

      const missing = () => confirmed.filter((serial) => !handled.has(serial));
      await eventually(() => assert.deepEqual(missing(), []), RECOVERY);
      await Promise.all([bq.stop(), running]);
    }),
    OPTIONS,
  );
}

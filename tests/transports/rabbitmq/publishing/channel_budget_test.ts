/**
 * Tests how many channels `size()` opens (`transports/rabbitmq/publishing/channel_budget.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import amqp from "amqplib";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const CALLS = 4;

const CASES = [
  { channelMax: 1_000, sharedChannels: 64 },
  { channelMax: 40, sharedChannels: 40 / 4 },
];

for (const { channelMax, sharedChannels } of CASES) {
  test(
    `with a channel_max of ${channelMax}, counts of delay queues share ${sharedChannels} channels`,
    () =>
      withFixture(broker(), async ({ admin, queue, url, open }) => {
        await admin.declare(queue);
        await admin.put(queue, "ready");
        const connection = await amqp.connect(`${url}?channelMax=${channelMax}`, { noDelay: true });
        try {
          const { transport } = await open({ client: connection });
          const createChannel = connection.createChannel.bind(connection);
          let openCount = 0;
          let peakCount = 0;
          connection.createChannel = async () => {
            openCount++;
            peakCount = Math.max(peakCount, openCount);
            const channel = await createChannel();
            channel.on("close", () => openCount--);
            return channel;
          };

          const sizes = await Promise.all(
            Array.from({ length: CALLS }, () => transport.size!(queue)),
          );

          assert.deepEqual(sizes.map(({ ready }) => ready), Array(CALLS).fill(1));
          // Each call also counts the work queue, which does not wait for a shared channel.
          assert.equal(peakCount, sharedChannels + CALLS);
        } finally {
          await connection.close();
        }
      }),
    { ignore },
  );
}

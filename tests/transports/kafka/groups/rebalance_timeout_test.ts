/**
 * Tests a `rebalanceTimeoutMs` below `sessionTimeoutMs`. kafkajs accepts it, but
 * `@platformatic/kafka` does not, so its adapter
 * (`transports/kafka/clients/platformatic/client.ts`) refuses to create a consumer.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { platformaticClient, RetryReinjector } from "@bq/kafka";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const platformatic = () => platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });

const retryTiersMs = [1_000];
const SHORT_REBALANCE = { sessionTimeoutMs: 20_000, rebalanceTimeoutMs: 19_999 };
const REFUSAL = {
  code: "invalid_option",
  message: "Cannot set option 'rebalanceTimeoutMs' to 19999: " +
    "it must be at least sessionTimeoutMs (20000) when using @platformatic/kafka",
};

function testWithQueue(
  name: string,
  work: (group: GroupFixture, queue: string) => Promise<void>,
): void {
  const run = async (group: GroupFixture) => await work(group, await group.newQueue(1));
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(name, () => withGroupFixture(broker(), { retryTiersMs }, run), { ignore, sanitize: false });
}

testWithQueue(
  "@platformatic/kafka: with a short rebalanceTimeoutMs, publish() works but run() rejects",
  async (group, queue) => {
    const transport = group.transport({
      client: platformatic(),
      reinject: true,
      ...SHORT_REBALANCE,
    });
    const { bq } = group.client(queue, {}, transport);
    bq.handle(SAMPLE_URN, () => {});
    await bq.publish(SAMPLE_URN, {});
    await assert.rejects(bq.run(), REFUSAL);
  },
);

testWithQueue(
  "@platformatic/kafka: with a short rebalanceTimeoutMs, RetryReinjector.run() rejects",
  async (_, queue) => {
    const options = { client: platformatic(), queues: [queue], retryTiersMs, ...SHORT_REBALANCE };
    const { signal } = new AbortController();
    await assert.rejects(new RetryReinjector(options).run({ signal }), REFUSAL);
  },
);

for (
  const [name, options] of Object.entries({
    "kafkajs: a worker runs with rebalanceTimeoutMs below sessionTimeoutMs": () => SHORT_REBALANCE,
    "@platformatic/kafka: a worker runs with rebalanceTimeoutMs equal to sessionTimeoutMs": () => ({
      ...SHORT_REBALANCE,
      client: platformatic(),
      rebalanceTimeoutMs: SHORT_REBALANCE.sessionTimeoutMs,
    }),
  })
) {
  testWithQueue(name, async (group, queue) => {
    const { bq, seen } = group.client(queue, {}, group.transport(options()));
    let handled = 0;
    bq.handle(SAMPLE_URN, () => void handled++);
    await bq.publish(SAMPLE_URN, {});
    group.startWorker(bq);
    await eventually(() => assert.equal(handled, 1));
    assert.deepEqual(seen.of("receiveFailed"), []);
  });
}

/**
 * A rebalance timeout below the session, which kafkajs takes and `@platformatic/kafka` does not.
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
const SHORTER = { sessionTimeoutMs: 20_000, rebalanceTimeoutMs: 19_999 };
const REFUSAL = {
  code: "invalid_option",
  message: "Cannot set option 'rebalanceTimeoutMs' to 19999: " +
    "it must be at least sessionTimeoutMs (20000) when using @platformatic/kafka",
};

function onGroup(name: string, work: (group: GroupFixture, queue: string) => Promise<void>): void {
  const run = async (group: GroupFixture) => await work(group, await group.newQueue(1));
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(name, () => withGroupFixture(broker(), { retryTiersMs }, run), { ignore, sanitize: false });
}

onGroup("@platformatic/kafka: a publisher works, and a worker is refused", async (group, queue) => {
  const transport = group.transport({ client: platformatic(), reinject: true, ...SHORTER });
  const { bq } = group.client(queue, {}, transport);
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, {});
  await assert.rejects(bq.run(), REFUSAL);
});

onGroup("@platformatic/kafka: a re-injector is refused", async (_, queue) => {
  const options = { client: platformatic(), queues: [queue], retryTiersMs, ...SHORTER };
  const { signal } = new AbortController();
  await assert.rejects(new RetryReinjector(options).run({ signal }), REFUSAL);
});

for (
  const [name, options] of Object.entries({
    "kafkajs takes a shorter time": () => SHORTER,
    "@platformatic/kafka takes the same time": () => ({
      ...SHORTER,
      client: platformatic(),
      rebalanceTimeoutMs: SHORTER.sessionTimeoutMs,
    }),
  })
) {
  onGroup(name, async (group, queue) => {
    const { bq, seen } = group.client(queue, {}, group.transport(options()));
    let handled = 0;
    bq.handle(SAMPLE_URN, () => void handled++);
    await bq.publish(SAMPLE_URN, {});
    group.startWorker(bq);
    await eventually(() => handled === 1);
    assert.deepEqual(seen.of("receiveFailed"), []);
  });
}

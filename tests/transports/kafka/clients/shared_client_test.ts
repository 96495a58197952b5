/**
 * Tests how Kafka clients are shared and closed (`transports/kafka/connection.ts` and `clients/`),
 * and where @platformatic/kafka resumes after records are deleted.
 *
 * A _re-injector_ moves due records from the retry topics back to their queue.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { connect } from "node:net";
import {
  type KafkaClientOptions,
  kafkajsClient,
  platformaticClient,
  RetryReinjector,
} from "@bq/kafka";
import { bytes, fieldText } from "../../../fixtures/bytes.ts";
import {
  absentKafka,
  brokerOfFile,
  type Proxy,
  startKafka,
  startProxy,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { FAST_REBALANCE, kafkaOf } from "../fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const body = bytes(SAMPLE_BODY);

test(
  "a client shared by a transport and a re-injector stays open until both have stopped",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const client = kafkajsClient(kafkaOf(broker()));
      const transport = await group.open({ client });
      const stopping = new AbortController();
      const { reinjectGroupId } = group;
      const options = {
        client,
        queues: [queue],
        retryTiersMs: [400],
        reinjectGroupId,
        ...FAST_REBALANCE,
      };
      const running = new RetryReinjector(options).run({ signal: stopping.signal });
      stopping.abort();
      await running;

      // The re-injector has stopped, but the transport still uses the client.
      const [outcome] = await transport.publish(queue, [{ body }]);
      assert.equal(outcome?.status, "confirmed");

      await transport.close();
      await assert.rejects(
        client.send([{ topic: queue, key: null, value: body, headers: [], timestampMs: 0 }]),
        /closed/,
      );
      assert.equal((await group.fixture.read(queue)).length, 1);
    }),
  { ignore },
);

/** The methods of the kafkajs admin client that this file uses. */
interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  setOffsets(options: object): Promise<void>;
  deleteTopicRecords(options: object): Promise<void>;
}

test(
  "@platformatic/kafka resumes at the oldest remaining record if its next record was deleted",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const values = Array.from({ length: 10 }, (_, n) => ({ value: `${n}` }));
      await group.fixture.write(queue, values);
      const admin = group.fixture.kafka.admin() as unknown as Admin;
      await admin.connect();
      const atOffset = (offset: string): object[] => [{ partition: 0, offset }];
      // The group is at offset 2, but the records before offset 5 are deleted.
      await admin.setOffsets({ groupId: group.groupId, topic: queue, partitions: atOffset("2") });
      await admin.deleteTopicRecords({ topic: queue, partitions: atOffset("5") });
      await admin.disconnect();

      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      const transport = await group.open({ client });
      const subscription = await group.subscribeTo(queue, { transport });
      assert.equal(fieldText((await group.receiveOne(subscription)).body), "5");
      await subscription.close();
    }),
  { ignore },
);

/** Runs `work` with client options that route every socket through a proxy, which it can stall. */
async function withProxy(
  work: (proxy: Proxy, clientOptions: KafkaClientOptions) => Promise<void>,
): Promise<void> {
  const proxy = await startProxy(broker().port);
  const socketFactory = ({ onConnect }: { onConnect(): void }): unknown =>
    connect({ host: "127.0.0.1", port: proxy.port }, onConnect);
  try {
    await work(proxy, { socketFactory });
  } finally {
    await proxy.close();
  }
}

test(
  "close() drops every connection to an unresponsive broker when its signal aborts",
  () =>
    withProxy((proxy, clientOptions) =>
      withGroupFixture(broker(), { clientOptions }, async (group) => {
        const queue = await group.newQueue();
        const transport = await group.open();
        await group.subscribeTo(queue, { transport });

        proxy.stall();
        const published = transport.publish(queue, [{ body }]);
        published.catch(() => {});
        const deadline = new AbortController();
        const closed = transport.close({ signal: deadline.signal });
        // This read bypasses the proxy, and gives `close()` time to start waiting.
        await group.fixture.read(queue);
        deadline.abort();
        await closed;
        await eventually(() => assert.equal(proxy.connections, 0));
      })
    ),
  // kafkajs keeps its timers until it has used up its retries.
  { ignore, sanitize: false },
);

test(
  "a re-injector stops and drops every connection even if the broker is unresponsive",
  () =>
    withProxy((proxy, clientOptions) =>
      withGroupFixture(broker(), { retryTiersMs: [400] }, async (group) => {
        const queue = await group.newQueue();
        const stopping = new AbortController();
        const { reinjectGroupId } = group;
        const running = new RetryReinjector({
          clientOptions,
          url: broker().url,
          queues: [queue],
          retryTiersMs: [400],
          reinjectGroupId,
          ...FAST_REBALANCE,
        }).run({ signal: stopping.signal });
        await eventually(() => proxy.connections > 1);

        proxy.stall();
        stopping.abort();
        await running;
        await eventually(() => assert.equal(proxy.connections, 0));
      })
    ),
  { ignore, timeoutMs: 90_000, sanitize: false },
);

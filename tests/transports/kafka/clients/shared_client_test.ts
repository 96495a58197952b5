/**
 * One client with several users, and its end.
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
  "a client that is shared stays open until the last one who works with it has ended",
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

/** The part of kafkajs' administration that is used. */
interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  setOffsets(options: object): Promise<void>;
  deleteTopicRecords(options: object): Promise<void>;
}

test(
  "when the committed offset is deleted, @platformatic/kafka continues at the first record",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const values = Array.from({ length: 10 }, (_, n) => ({ value: `${n}` }));
      await group.fixture.write(queue, values);
      const admin = group.fixture.kafka.admin() as unknown as Admin;
      await admin.connect();
      const at = (offset: string): object[] => [{ partition: 0, offset }];
      await admin.setOffsets({ groupId: group.groupId, topic: queue, partitions: at("2") });
      await admin.deleteTopicRecords({ topic: queue, partitions: at("5") });
      await admin.disconnect();
      const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
      const transport = await group.open({ client });
      const subscription = await group.subscribeTo(queue, { transport });
      assert.equal(fieldText((await group.receiveOne(subscription)).body), "5");
      await subscription.close();
    }),
  { ignore },
);

/** A broker behind a proxy that can fall silent. */
async function behindProxy(
  work: (proxy: Proxy, connection: KafkaClientOptions) => Promise<void>,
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
  "close() leaves no connection to a silent broker after its deadline",
  () =>
    behindProxy((proxy, connection) =>
      withGroupFixture(broker(), { clientOptions: connection }, async (group) => {
        const queue = await group.newQueue();
        const transport = await group.open();
        await group.subscribeTo(queue, { transport });
        proxy.stall();
        const published = transport.publish(queue, [{ body }]);
        published.catch(() => {});
        const deadline = new AbortController();
        const closed = transport.close({ signal: deadline.signal });
        await group.fixture.read(queue);
        deadline.abort();
        await closed;
        await eventually(() => proxy.connections === 0);
      })
    ),
  // kafkajs' own timers go on until it has tried as often as it does.
  { ignore, sanitize: false },
);

test(
  "a re-injector whose broker does not answer ends, and leaves no connection behind",
  () =>
    behindProxy((proxy, connection) =>
      withGroupFixture(broker(), { retryTiersMs: [400] }, async (group) => {
        const queue = await group.newQueue();
        const stopping = new AbortController();
        const { reinjectGroupId } = group;
        const running = new RetryReinjector({
          clientOptions: connection,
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
        await eventually(() => proxy.connections === 0);
      })
    ),
  { ignore, timeoutMs: 90_000, sanitize: false },
);

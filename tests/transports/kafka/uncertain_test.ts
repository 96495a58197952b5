/**
 * A record that may be stored is uncertain, whatever the broker says last.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { connect, type Socket } from "node:net";
import { PublishUncertainError } from "@bq/core";
import { kafkajsClient, platformaticClient } from "@bq/kafka";
import {
  isTooLarge,
  mayBeWrittenDespite,
  PartialWriteError,
} from "../../../transports/kafka/errors.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka, startProxy } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { kafkaOf } from "./fixture.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const SMALL = { "max.message.bytes": "1000" };

test(
  "a write whose answer is lost, and whose repeat is refused, is uncertain",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const proxy = await startProxy(broker().port);
      group.onClose(() => proxy.close());
      const isWrite = (bytes: Uint8Array | string): boolean =>
        Buffer.from(bytes).includes("marker");
      const refusing = proxy.cutAnswer({ request: isWrite })
        .then(() => group.fixture.configure([queue], SMALL));
      let writes = 0;
      const socketFactory = ({ onConnect }: { onConnect(): void }): Socket => {
        const socket = connect({ host: "127.0.0.1", port: proxy.port }, onConnect);
        const write = socket.write.bind(socket);
        socket.write = (bytes: Uint8Array | string): boolean => {
          if (!isWrite(bytes) || ++writes === 1) return write(bytes);
          void refusing.then(() => write(bytes));
          return true;
        };
        return socket;
      };
      const { bq } = group.client(queue, {}, group.transport({ clientOptions: { socketFactory } }));
      await assert.rejects(
        bq.publish(SAMPLE_URN, { marker: "x".repeat(2_000) }),
        PublishUncertainError,
      );
      assert.deepEqual([writes, (await group.fixture.read(queue)).length], [2, 1]);
    }),
  { ignore },
);

const clients = {
  "kafkajs": () => kafkajsClient(kafkaOf(broker())),
  "@platformatic/kafka": () =>
    platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
};

for (const [name, make] of Object.entries(clients)) {
  test(
    `${name}: the refusal of one partition is not taken for that of another`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const topic = await group.newQueue(2);
        await group.fixture.configure([topic], SMALL);
        const client = make();
        group.onClose(() => client.close());
        // Records without a key go to the partitions in turn.
        const [small, large] = [10, 2_000].map((length) => (
          { topic, key: null, value: new Uint8Array(length), headers: [], timestampMs: Date.now() }
        ));
        const error = await client.send([small!, large!]).catch((error) => error);
        assert.ok(error instanceof PartialWriteError, String(error));
        assert.equal((await group.fixture.read(topic)).length, 1);
        const [ofSmall, ofLarge] = [error.left.get(small!), error.left.get(large!)];
        assert.ok(ofSmall === undefined || mayBeWrittenDespite(ofSmall));
        assert.ok(isTooLarge(ofLarge) && !mayBeWrittenDespite(ofLarge));
      }),
    { ignore },
  );
}

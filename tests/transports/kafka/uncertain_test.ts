/**
 * Tests that a record that may have been stored is never reported as failed (`publisher.ts`,
 * `errors.ts` and `clients/` in `transports/kafka/`). Its outcome must be _uncertain_, even if the
 * broker's last response is a rejection.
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
const LOW_SIZE_LIMIT = { "max.message.bytes": "1000" };

test(
  "a publish is uncertain if its response is lost and the broker rejects the resent record",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const proxy = await startProxy(broker().port);
      group.onClose(() => proxy.close());
      const isWrite = (bytes: Uint8Array | string): boolean =>
        Buffer.from(bytes).includes("marker");
      // The broker stores the first write, but the proxy drops the response. The resent write is
      // held back until the topic's size limit is too low for it.
      const limitLowered = proxy.cutAnswer({ request: isWrite })
        .then(() => group.fixture.configure([queue], LOW_SIZE_LIMIT));
      let writes = 0;
      const socketFactory = ({ onConnect }: { onConnect(): void }): Socket => {
        const socket = connect({ host: "127.0.0.1", port: proxy.port }, onConnect);
        const write = socket.write.bind(socket);
        socket.write = (bytes: Uint8Array | string): boolean => {
          if (!isWrite(bytes)) return write(bytes);
          writes++;
          if (writes === 1) return write(bytes);
          void limitLowered.then(() => write(bytes));
          return true;
        };
        return socket;
      };
      const { bq } = group.client(queue, {}, group.transport({ clientOptions: { socketFactory } }));
      await assert.rejects(
        bq.publish(SAMPLE_URN, { marker: "x".repeat(2_000) }),
        PublishUncertainError,
      );
      assert.equal(writes, 2);
      assert.equal((await group.fixture.read(queue)).length, 1);
    }),
  { ignore },
);

const clients = {
  "kafkajs": () => kafkajsClient(kafkaOf(broker())),
  "@platformatic/kafka": () =>
    platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
};

for (const [name, createClient] of Object.entries(clients)) {
  test(
    `${name}: if one partition rejects its record, send() does not report another partition's stored record as unwritten`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const topic = await group.newQueue(2);
        await group.fixture.configure([topic], LOW_SIZE_LIMIT);
        const client = createClient();
        group.onClose(() => client.close());
        const recordOfSize = (length: number) => (
          { topic, key: null, value: new Uint8Array(length), headers: [], timestampMs: Date.now() }
        );
        const small = recordOfSize(10);
        const large = recordOfSize(2_000);

        // Records without a key are distributed round-robin, so each partition gets one.
        const error = await client.send([small, large]).catch((error) => error);
        assert.ok(error instanceof PartialWriteError, String(error));
        assert.equal((await group.fixture.read(topic)).length, 1);

        // `left` maps each unconfirmed record to its error.
        const smallError = error.left.get(small);
        const largeError = error.left.get(large);
        assert.ok(
          smallError === undefined || mayBeWrittenDespite(smallError),
          `the stored record is reported as unwritten: ${smallError}`,
        );
        assert.ok(isTooLarge(largeError), `the large record's error is ${largeError}`);
        assert.ok(!mayBeWrittenDespite(largeError), `the large record is uncertain: ${largeError}`);
      }),
    { ignore },
  );
}

/**
 * Tests how both adapters (`transports/kafka/clients/`) read the group's committed offsets: when
 * another member uses the KIP-848 group protocol, and while the read fails.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import { Consumer } from "@platformatic/kafka";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const bootstrap = (): string[] => [`127.0.0.1:${broker().port}`];

interface Client {
  readonly name: string;
  options(): KafkaOptions;
  /** The object and the name of the method with which the client reads the committed offsets. */
  offsetReader(): { readonly owner: object; readonly method: string };
}

const CLIENTS: readonly Client[] = [{
  name: "kafkajs",
  options: () => ({}),
  offsetReader: () => ({
    owner: createRequire(import.meta.url)("kafkajs/src/consumer/offsetManager/index.js").prototype,
    method: "resolveOffsets",
  }),
}, {
  name: "@platformatic/kafka",
  options: () => ({ client: platformaticClient({ bootstrapBrokers: bootstrap() }) }),
  offsetReader: () => ({ owner: Consumer.prototype, method: "listCommittedOffsets" }),
}];

function testWithGroup(name: string, work: (group: GroupFixture) => Promise<void>): void {
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(name, () => withGroupFixture(broker(), {}, work), { ignore, sanitize: false });
}

for (const { name, options, offsetReader } of CLIENTS) {
  testWithGroup(
    `${name}: workers commit and resume in a group that also has a KIP-848 member`,
    async (group) => {
      const { groupId, fixture } = group;
      const queue = await group.newQueue(2);
      const otherQueue = await group.newQueue(1);
      const otherMember = new Consumer({
        clientId: "new",
        groupId,
        bootstrapBrokers: bootstrap(),
        groupProtocol: "consumer",
      });
      group.onClose(() => otherMember.close(true));
      (await otherMember.consume({ topics: [otherQueue] })).resume();
      let handled = 0;
      // The second worker must begin at the commits of the first.
      for (const total of [2, 4]) {
        await fixture.write(queue, [0, 1].map((partition) => ({ value: SAMPLE_BODY, partition })));
        const { bq } = group.client(queue, {}, group.transport(options()));
        bq.handle(SAMPLE_URN, () => void handled++);
        const stop = group.startWorker(bq);
        await eventually(async () =>
          assert.equal(await fixture.committed(groupId, queue), BigInt(total))
        );
        await stop();
        assert.equal(handled, total);
      }
    },
  );

  testWithGroup(
    `${name}: a worker that cannot read its offsets is unhealthy until it can`,
    async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{ value: SAMPLE_BODY }]);
      const { owner, method } = offsetReader();
      const original = Reflect.get(owner, method);
      const restoreReads = (): void => void Reflect.set(owner, method, original);
      group.onClose(restoreReads);
      Reflect.set(owner, method, () => Promise.reject(new Error("no offsets today")));
      // kafkajs gives up after about ten seconds, so the fixture's short session could expire
      // first, with a different error.
      const timeouts = { sessionTimeoutMs: 30_000, rebalanceTimeoutMs: 60_000 };
      const transport = group.transport({ ...options(), ...timeouts });
      const { bq, seen } = group.client(queue, { stallAfterMs: 2_000 }, transport);
      let handled = 0;
      bq.handle(SAMPLE_URN, () => void handled++);
      group.startWorker(bq);
      await eventually(() => seen.of("stalled").length > 0);

      // The worker stays unhealthy throughout its next attempt.
      const failuresAtStall = seen.of("receiveFailed").length;
      let wasHealthy = false;
      await eventually(() => {
        wasHealthy ||= bq.health().ok;
        return seen.of("receiveFailed").length > failuresAtStall;
      });
      assert.equal(wasHealthy, false);
      assert.match(seen.of("receiveFailed").at(-1)!.error.message, /no offsets today/);
      assert.deepEqual(seen.of("stallEnded"), []);

      restoreReads();
      await eventually(() => handled === 1 && bq.health().ok);
    },
  );
}

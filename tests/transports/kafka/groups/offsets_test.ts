/**
 * A member that reads its offsets: beside a member of the protocol of KIP-848, and while that fails.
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
  reading(): { readonly owner: object; readonly method: string };
}

const CLIENTS: readonly Client[] = [{
  name: "kafkajs",
  options: () => ({}),
  reading: () => ({
    owner: createRequire(import.meta.url)("kafkajs/src/consumer/offsetManager/index.js").prototype,
    method: "resolveOffsets",
  }),
}, {
  name: "@platformatic/kafka",
  options: () => ({ client: platformaticClient({ bootstrapBrokers: bootstrap() }) }),
  reading: () => ({ owner: Consumer.prototype, method: "listCommittedOffsets" }),
}];

function onGroup(name: string, work: (group: GroupFixture) => Promise<void>): void {
  // @platformatic/kafka keeps a timer for a while after it was closed.
  test(name, () => withGroupFixture(broker(), {}, work), { ignore, sanitize: false });
}

for (const { name, options, reading } of CLIENTS) {
  onGroup(`${name}: a worker handles and commits beside a member of KIP-848`, async (group) => {
    const { groupId, fixture } = group;
    const [queue, theirs] = [await group.newQueue(2), await group.newQueue(1)];
    const other = new Consumer({
      clientId: "new",
      groupId,
      bootstrapBrokers: bootstrap(),
      groupProtocol: "consumer",
    });
    group.onClose(() => other.close(true));
    (await other.consume({ topics: [theirs] })).resume();
    let handled = 0;
    // The second worker must begin at the commits of the first.
    for (const total of [2, 4]) {
      await fixture.write(queue, [0, 1].map((partition) => ({ value: SAMPLE_BODY, partition })));
      const { bq } = group.client(queue, {}, group.transport(options()));
      bq.handle(SAMPLE_URN, () => void handled++);
      const stop = group.startWorker(bq);
      await eventually(async () => await fixture.committed(groupId, queue) === BigInt(total));
      await stop();
      assert.equal(handled, total);
    }
  });

  onGroup(
    `${name}: a worker that cannot read its offsets is unhealthy until it can`,
    async (group) => {
      const queue = await group.newQueue(1);
      await group.fixture.write(queue, [{ value: SAMPLE_BODY }]);
      const { owner, method } = reading();
      const read = Reflect.get(owner, method);
      const mend = (): void => void Reflect.set(owner, method, read);
      group.onClose(mend);
      Reflect.set(owner, method, () => Promise.reject(new Error("no offsets today")));
      // kafkajs gives up after about ten seconds, so the fixture's short session could end first, with its own error.
      const times = { sessionTimeoutMs: 30_000, rebalanceTimeoutMs: 60_000 };
      const transport = group.transport({ ...options(), ...times });
      const { bq, seen } = group.client(queue, { stallAfterMs: 2_000 }, transport);
      let handled = 0;
      bq.handle(SAMPLE_URN, () => void handled++);
      group.startWorker(bq);
      await eventually(() => seen.of("stalled").length > 0);
      const failures = seen.of("receiveFailed").length;
      let wasHealthy = false;
      await eventually(() => {
        wasHealthy ||= bq.health().ok;
        return seen.of("receiveFailed").length > failures;
      });
      assert.equal(wasHealthy, false);
      assert.match(seen.of("receiveFailed").at(-1)!.error.message, /no offsets today/);
      assert.deepEqual(seen.of("stallEnded"), []);
      mend();
      await eventually(() => handled === 1 && bq.health().ok);
    },
  );
}

/**
 * Tests `pause()` and `handleBatch()` on Kafka (`transports/kafka/subscription.ts`), and how they
 * interact with commits and rebalances.
 *
 * `fixture.committed` returns the sum of a group's committed offsets over a topic's partitions.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { type KafkaClient, kafkajsClient, platformaticClient } from "@bq/kafka";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { kafkaOf, type RawRecord } from "./fixture.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** The group evicts a member that sends no heartbeat for this long. */
const SESSION_TIMEOUT_MS = 4_000;

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from }, (_, n) => from + n);
}

/** Returns one record per id, all with the same key and partition. */
function recordsWithIds(ids: readonly number[], partition: number = 0): RawRecord[] {
  return ids.map((id) => ({
    value: SAMPLE_BODY.replace('"id":7', `"id":${id}`),
    key: "one",
    partition,
  }));
}

/** Creates a transport that appends its member id to `joins` whenever it joins the group. */
function transportRecordingJoins(group: GroupFixture, client: KafkaClient) {
  const joins: string[] = [];
  const consumer = client.consumer.bind(client);
  client.consumer = (options) =>
    consumer({
      ...options,
      events: {
        ...options.events,
        assigned(memberId, partitions) {
          joins.push(memberId);
          return options.events.assigned(memberId, partitions);
        },
      },
    });
  group.onClose(() => client.close());
  return { joins, transport: group.transport({ client }) };
}

async function assertPausedWorkerStaysInGroup(
  group: GroupFixture,
  client: KafkaClient,
): Promise<void> {
  const queue = await group.newQueue(2);
  const { joins, transport } = transportRecordingJoins(group, client);
  const paused = group.client(queue, { deadLetter: true }, transport);
  const receivedIds: number[] = [];
  paused.bq.handle(SAMPLE_URN, ({ id }) => {
    receivedIds.push(Number(id));
    if (receivedIds.length === 1) paused.bq.pause();
  });
  const write = (ids: number[]) =>
    group.fixture.write(queue, ids.flatMap((id) => recordsWithIds([id], id % 2)));

  // The worker pauses at its first message, for longer than the session timeout.
  await write(range(0, 10));
  group.startWorker(paused.bq, 1);
  await paused.seen.waitFor("handled");
  const joinsBefore = joins.length;
  await write(range(10, 20));
  await systemClock.sleep(1.25 * SESSION_TIMEOUT_MS);
  assert.equal(joins.length, joinsBefore, `the pause caused ${joins.length - joinsBefore} rejoins`);

  // A second worker takes over one partition, in which at least 9 of the 10 records remain.
  const other = group.client(queue, { deadLetter: true });
  other.bq.handle(SAMPLE_URN, ({ id }) => void receivedIds.push(Number(id)));
  group.startWorker(other.bq);
  await other.seen.waitFor(() => other.seen.of("handled").length >= 9);
  await eventually(() => joins.length > joinsBefore);
  // An evicted member would have rejoined with a new id.
  assert.equal(new Set(joins).size, 1, `the member ids were ${joins}`);
  assert.equal(paused.seen.of("handled").length, 1);

  paused.bq.resume();
  await eventually(async () => await group.fixture.committed(group.groupId, queue) === 20n);
  assert.deepEqual(receivedIds.sort((a, b) => a - b), range(0, 20));
}

test(
  "a paused worker stays in its group beyond the session timeout, and takes part in a rebalance",
  async () => {
    const clients = [
      kafkajsClient(kafkaOf(broker())),
      platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
    ];
    const options = { sessionTimeoutMs: SESSION_TIMEOUT_MS };
    await Promise.all(
      clients.map((client) =>
        withGroupFixture(
          broker(),
          options,
          (group) => assertPausedWorkerStaysInGroup(group, client),
        )
      ),
    );
  },
  // @platformatic/kafka keeps a timer for a while after it was closed.
  { ignore, sanitize: false },
);

test(
  "an unsettled record in a batch holds back the partition's commit and its next batch",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const committed = () => group.fixture.committed(group.groupId, queue);
      const { bq, seen } = group.client(queue, { deadLetter: true });
      const unblocked = Promise.withResolvers<void>();
      const batches: number[][] = [];
      bq.use({
        name: "keeps one record unsettled",
        async handle(ctx, next) {
          await next();
          if ((ctx.data as { id: number }).id === 3) await unblocked.promise;
        },
      });
      bq.handleBatch(SAMPLE_URN, (items) =>
        void batches.push(items.map(({ data }) => Number(data["id"]))), {
        maxSize: 10,
        maxWaitMs: 60_000,
      });
      await group.fixture.write(queue, recordsWithIds(range(0, 30)));
      group.startWorker(bq);

      // Of the first batch of 10, only the record at offset 3 stays unsettled.
      await seen.waitFor(() =>
        seen.of("handled").length === 9
      );
      await eventually(async () => await committed() >= 3n);
      assert.equal(await committed(), 3n);
      assert.equal(batches.length, 1, `the batches were ${JSON.stringify(batches)}`);

      unblocked.resolve();
      await eventually(async () => await committed() === 30n);
      assert.deepEqual(batches, [range(0, 10), range(10, 20), range(20, 30)]);
    }),
  { ignore },
);

test(
  "without retry topics, a failed batch item is redelivered before the later records of its partition",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue, { deadLetter: true });
      const receivedIds: number[] = [];
      bq.handleBatch(SAMPLE_URN, (items) => {
        for (const { data, fail } of items) {
          receivedIds.push(Number(data["id"]));
          if (receivedIds.length === 2) fail("once");
        }
      }, { maxSize: 4, maxWaitMs: 60_000 });
      await group.fixture.write(queue, recordsWithIds(range(0, 7)));
      group.startWorker(bq);
      await eventually(async () => await group.fixture.committed(group.groupId, queue) === 7n);
      // Record 1 fails in the first batch of four, and leads the second batch.
      assert.deepEqual(receivedIds, [0, 1, 2, 3, 1, 4, 5, 6]);
    }),
  { ignore },
);

for (const order of ["partition", "key"] as const) {
  test(
    `a rebalance does not revoke the records of a running batch, with order by ${order}`,
    // Before it rejoins, a worker waits for its handlers for a sixth of these timeouts: 20 s.
    () =>
      withGroupFixture(broker(), { order, sessionTimeoutMs: 120_000 }, async (group) => {
        const queue = await group.newQueue(1);
        const unblocked = Promise.withResolvers<void>();
        const receivedIds: number[] = [];
        const createClient = () => {
          const transport = group.transport({ rebalanceTimeoutMs: 120_000 });
          const client = group.client(queue, { deadLetter: true }, transport);
          client.bq.handleBatch(SAMPLE_URN, async (items) => {
            receivedIds.push(...items.map(({ data }) => Number(data["id"])));
            await unblocked.promise;
          }, { maxSize: 5, maxWaitMs: 60_000 });
          return client;
        };
        const first = createClient();
        const second = createClient();
        const inFlight = () => first.bq.health().queues[0]!.inFlight;
        await group.fixture.write(queue, recordsWithIds(range(0, 15)));
        group.startWorker(first.bq);
        await eventually(() => receivedIds.length === 5 && inFlight() === 15);

        // At the rebalance, the first worker gives up only the 10 records that wait for a batch.
        group.startWorker(second.bq);
        await eventually(() => inFlight() < 15);
        assert.equal(inFlight(), 5);
        unblocked.resolve();
        await eventually(async () => await group.fixture.committed(group.groupId, queue) === 15n);
        assert.deepEqual(receivedIds, range(0, 15));
        assert.deepEqual(first.seen.of("leaseLost"), []);
      }),
    { ignore },
  );
}

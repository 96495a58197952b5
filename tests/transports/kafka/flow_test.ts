/**
 * A paused member of a group, and batches of one partition.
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

/** The session that a pause outlasts, in milliseconds. */
const SESSION_MS = 4_000;

function range(from: number, to: number): number[] {
  return Array.from({ length: to - from }, (_, n) => from + n);
}

/** Numbered records of one key, in one partition. */
function numbered(ids: readonly number[], partition: number = 0): RawRecord[] {
  return ids.map((id) => ({
    value: SAMPLE_BODY.replace('"id":7', `"id":${id}`),
    key: "one",
    partition,
  }));
}

/** A transport, and the member id of each of its joins. */
function watchingJoins(group: GroupFixture, client: KafkaClient) {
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

async function pauseBeyondSession(group: GroupFixture, client: KafkaClient): Promise<void> {
  const queue = await group.newQueue(2);
  const { joins, transport } = watchingJoins(group, client);
  const paused = group.client(queue, { deadLetter: true }, transport);
  const came: number[] = [];
  paused.bq.handle(SAMPLE_URN, ({ id }) => {
    if (came.push(Number(id)) === 1) paused.bq.pause();
  });
  const write = (ids: number[]) =>
    group.fixture.write(queue, ids.flatMap((id) => numbered([id], id % 2)));
  await write(range(0, 10));
  group.startWorker(paused.bq, 1);
  await paused.seen.waitFor("handled");
  const joinsBefore = joins.length;
  await write(range(10, 20));
  await systemClock.sleep(1.25 * SESSION_MS);
  assert.equal(joins.length, joinsBefore, "a pause causes no rebalance");

  const other = group.client(queue, { deadLetter: true });
  other.bq.handle(SAMPLE_URN, ({ id }) => void came.push(Number(id)));
  group.startWorker(other.bq);
  await other.seen.waitFor(() => other.seen.of("handled").length >= 9);
  await eventually(() => joins.length > joinsBefore);
  assert.equal(new Set(joins).size, 1, "a member that was expelled gets a new id");
  assert.equal(paused.seen.of("handled").length, 1);

  paused.bq.resume();
  await eventually(async () => await group.fixture.committed(group.groupId, queue) === 20n);
  assert.deepEqual(came.sort((a, b) => a - b), range(0, 20));
}

test(
  "a paused member stays in its group beyond its session, and takes part in a rebalance",
  async () => {
    const clients = [
      kafkajsClient(kafkaOf(broker())),
      platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
    ];
    const options = { sessionTimeoutMs: SESSION_MS };
    await Promise.all(
      clients.map((client) =>
        withGroupFixture(broker(), options, (group) => pauseBeyondSession(group, client))
      ),
    );
  },
  // @platformatic/kafka keeps a timer for a while after it was closed.
  { ignore, sanitize: false },
);

test(
  "a batch has many records of one partition, and no commit passes one that is unsettled",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const committed = () => group.fixture.committed(group.groupId, queue);
      const { bq, seen } = group.client(queue, { deadLetter: true });
      const goOn = Promise.withResolvers<void>();
      const batches: number[][] = [];
      bq.use({
        name: "keeps one record unsettled",
        async handle(ctx, next) {
          await next();
          if ((ctx.data as { id: number }).id === 3) await goOn.promise;
        },
      });
      bq.handleBatch(SAMPLE_URN, (items) =>
        void batches.push(items.map(({ data }) => Number(data["id"]))), {
        maxSize: 10,
        maxWaitMs: 60_000,
      });
      await group.fixture.write(queue, numbered(range(0, 30)));
      group.startWorker(bq);
      await seen.waitFor(() =>
        seen.of("handled").length === 9
      );
      await eventually(async () => await committed() >= 3n);
      assert.equal(await committed(), 3n);
      assert.equal(batches.length, 1, "the next batch of the partition waits");
      goOn.resolve();
      await eventually(async () => await committed() === 30n);
      assert.deepEqual(batches, [range(0, 10), range(10, 20), range(20, 30)]);
    }),
  { ignore },
);

test(
  "without tiers a failed item comes again before the later batches of its partition",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue(1);
      const { bq } = group.client(queue, { deadLetter: true });
      const came: number[] = [];
      bq.handleBatch(SAMPLE_URN, (items) => {
        for (const { data, fail } of items) if (came.push(Number(data["id"])) === 2) fail("once");
      }, { maxSize: 4, maxWaitMs: 60_000 });
      await group.fixture.write(queue, numbered(range(0, 7)));
      group.startWorker(bq);
      await eventually(async () => await group.fixture.committed(group.groupId, queue) === 7n);
      assert.deepEqual(came, [0, 1, 2, 3, 1, 4, 5, 6]);
    }),
  { ignore },
);

for (const order of ["partition", "key"] as const) {
  test(
    `a rebalance takes no record from a batch that runs, with order by ${order}`,
    // The member waits a sixth of the session for its handlers.
    () =>
      withGroupFixture(broker(), { order, sessionTimeoutMs: 120_000 }, async (group) => {
        const queue = await group.newQueue(1);
        const goOn = Promise.withResolvers<void>();
        const came: number[] = [];
        const [first, second] = [0, 1].map(() => {
          const transport = group.transport({ rebalanceTimeoutMs: 120_000 });
          const client = group.client(queue, { deadLetter: true }, transport);
          client.bq.handleBatch(SAMPLE_URN, async (items) => {
            came.push(...items.map(({ data }) => Number(data["id"])));
            await goOn.promise;
          }, { maxSize: 5, maxWaitMs: 60_000 });
          return client;
        });
        const inFlight = () => first!.bq.health().queues[0]!.inFlight;
        await group.fixture.write(queue, numbered(range(0, 15)));
        group.startWorker(first!.bq);
        await eventually(() => came.length === 5 && inFlight() === 15);
        group.startWorker(second!.bq);
        await eventually(() => inFlight() < 15);
        assert.equal(inFlight(), 5, "only the records behind the batch go back");
        goOn.resolve();
        await eventually(async () => await group.fixture.committed(group.groupId, queue) === 15n);
        assert.deepEqual(came, range(0, 15));
        assert.deepEqual(first!.seen.of("leaseLost"), []);
      }),
    { ignore },
  );
}

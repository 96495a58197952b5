/**
 * Two nodes, one of them killed: partitions without a leader, of a queue's topic and of others.
 *
 * @module
 */

import assert from "node:assert/strict";
import { PublishUncertainError } from "@bq/core";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import { bytes } from "../../fixtures/bytes.ts";
import { murmur2 } from "../../../transports/kafka/partitions.ts";
import {
  absentKafka,
  brokerOfFile,
  type KafkaPair,
  startKafkaPair,
} from "../../fixtures/brokers/mod.ts";
import { U } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";
import { fresh, kafkaOf } from "./fixture.ts";

const ignore = await absentKafka();
const pair = brokerOfFile<KafkaPair>(ignore, () => startKafkaPair());

const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({}),
  "a given Kafka": () => ({ client: kafkaOf(pair()) }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] }),
  }),
};

/** A key whose records lie in a partition. */
function keyFor(partition: number, count: number): string {
  for (let n = 0;; n++) {
    const hash = murmur2(bytes(`key-${n}`)) & 0x7fffffff;
    if (hash % count === partition) return `key-${n}`;
  }
}

/** Which partitions of a topic no broker leads. */
async function leaderless(topic: string): Promise<number[]> {
  const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${pair().port}`] });
  try {
    await client.connect();
    const led = await client.ranges(topic, { skipLeaderless: true });
    return [0, 1, 2].filter((n) => !led.some(({ partition }) => partition === n));
  } finally {
    await client.close();
  }
}

/** Kills the second node and waits until its partitions have no leader. */
async function killSecond(topic: string): Promise<number[]> {
  await pair().second.kill();
  await eventually(async () => (await leaderless(topic)).length > 0, { timeoutMs: 60_000 });
  return await leaderless(topic);
}

/** A queue whose topic has a record in each partition's turn on both nodes. */
async function spread(group: GroupFixture): Promise<string> {
  const queue = fresh();
  await group.fixture.topics([queue], { partitions: 3, replicas: 1 });
  return queue;
}

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: partitions with a leader continue, also after a restart, and an event names the others`,
    () =>
      withGroupFixture(pair(), options(), async (group) => {
        const queue = await spread(group);
        const seenIds = new Set<number>();
        const worker = group.client(queue);
        worker.bq.handle(U, ({ id }) => void seenIds.add(Number(id)));
        let stop = group.work(worker.bq);
        const publisher = group.client(queue);
        const publish = (id: number, key?: string): Promise<unknown> =>
          publisher.bq.publish(U, { id }, {
            timeoutMs: 30_000,
            ...(key === undefined ? {} : { key }),
          });
        for (let id = 0; id < 6; id++) await publish(id);
        await eventually(() => seenIds.size === 6, { timeoutMs: 60_000 });

        const gone = await killSecond(queue);
        const alive = [0, 1, 2].find((n) => !gone.includes(n))!;
        // With a key of a partition that is led, and without one.
        await publish(10, keyFor(alive, 3));
        for (let id = 11; id < 17; id++) await publish(id);
        await eventually(() => seenIds.size === 13, { timeoutMs: 90_000 });
        const named = (): boolean =>
          worker.seen.of("warning").some(({ code, message }) =>
            code === "noLeader" &&
            message.includes(`${gone.join(", ")} of '${queue}'`)
          );
        await eventually(named, { timeoutMs: 60_000 });

        // A key of one that is not waits beside the others, and says why it failed.
        const stuck = publish(90, keyFor(gone[0]!, 3)).then(() => undefined, (error) => error);
        await publish(17, keyFor(alive, 3));
        await eventually(() => seenIds.has(17), { timeoutMs: 60_000 });
        const error = await stuck as Error;
        assert.ok(!(error instanceof PublishUncertainError), String(error));
        assert.match(
          error.message,
          new RegExp(`partition ${gone[0]} of '${queue}': it has no leader`),
        );

        await stop();
        const again = group.client(queue);
        again.bq.handle(U, ({ id }) => void seenIds.add(Number(id)));
        stop = group.work(again.bq);
        for (let id = 20; id < 26; id++) await publish(id);
        await eventually(() => seenIds.size === 20, { timeoutMs: 90_000 });
        await eventually(() => again.seen.of("warning").some(({ code }) => code === "noLeader"));

        // Its leader starts again while a record waits for it.
        const late = publish(30, keyFor(gone[0]!, 3));
        // The node may take longer to start than a record waits.
        late.catch(() => {});
        await pair().second.restart();
        await late.catch(() => publish(30, keyFor(gone[0]!, 3)));
        await eventually(() => seenIds.has(30), { timeoutMs: 90_000 });
        await stop();
      }),
    { ignore, timeoutMs: 400_000 },
  );
}

test(
  "foreign topics without a leader keep no client from connecting, publishing and working",
  () =>
    withGroupFixture(pair(), {}, async (group) => {
      const foreign = await spread(group);
      const queue = fresh();
      // Made where it stays led.
      await killSecond(foreign);
      await group.fixture.topics([queue], { partitions: 1, replicas: 1 });
      for (const options of Object.values(clients)) {
        const ids = new Set<number>();
        const transport = group.transport(options());
        const { bq } = group.client(queue, {}, transport);
        bq.handle(U, ({ id }) => void ids.add(Number(id)));
        const stop = group.work(bq);
        await bq.publish(U, { id: 1 });
        await eventually(() => ids.has(1), { timeoutMs: 60_000 });
        await eventually(async () => (await transport.size(queue)).inFlight === 0);
        assert.deepEqual(await transport.size(queue), { ready: 0, delayed: 0, inFlight: 0 });
        await stop();
      }
      await pair().second.restart();
    }),
  { ignore, timeoutMs: 240_000 },
);

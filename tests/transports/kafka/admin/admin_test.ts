/**
 * Tests queries about topics and groups (`admin/admin.ts` and `clients/kafkajs/admin_pool.ts` in
 * `transports/kafka/`) while leaders move, topics are missing, or the client closes.
 *
 * A kafkajs _admin client_ caches metadata, so `AdminPool` replaces a client whose request has
 * failed. A _scrape_ is one request for the Prometheus metrics.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { kafka, type KafkaClient, kafkajsClient, platformaticClient } from "@bq/kafka";
import { fakeClock } from "@bq/core/testing";
import { type Clock, sleep, systemClock } from "@bq/core/transport";
import { context } from "../../../fixtures/context.ts";
import { awaitTopics } from "../../../../transports/kafka/new_topics.ts";
import { AdminPool } from "../../../../transports/kafka/clients/kafkajs/admin_pool.ts";
import type {
  KafkajsAdmin,
  KafkajsLike,
} from "../../../../transports/kafka/clients/kafkajs/types.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { kafkaOf, openFixture, uniqueName } from "../fixture.ts";
import { assertScrapeCost } from "../../../fixtures/scrapes.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** Creates an error response of the broker, as kafkajs throws it. */
function brokerError(type: string): Error {
  return Object.assign(new Error(type), { type });
}

/** Fakes a `Kafka` whose nth admin client has the nth `overrides`. The last entry repeats. */
function fakeKafka(
  overrides: readonly Partial<KafkajsAdmin>[],
): KafkajsLike & { adminsCreated: number } {
  const kafka = {
    adminsCreated: 0,
    consumer: () => ({}),
    producer: () => ({ connect: () => Promise.resolve(), disconnect: () => Promise.resolve() }),
    admin: () => ({
      connect: () => Promise.resolve(),
      disconnect: () => Promise.resolve(),
      fetchTopicMetadata: ({ topics } = { topics: [] as string[] }) =>
        topics.length === 1
          ? Promise.resolve({ topics: [{ name: topics[0], partitions: [0] }] })
          : Promise.reject(brokerError("LEADER_NOT_AVAILABLE")),
      fetchOffsets: () => Promise.resolve([]),
      ...overrides[Math.min(kafka.adminsCreated++, overrides.length - 1)],
    }),
  };
  return kafka as unknown as KafkajsLike & { adminsCreated: number };
}

const STALE_LEADER: Partial<KafkajsAdmin> = {
  fetchTopicOffsets: () => Promise.reject(brokerError("NOT_LEADER_FOR_PARTITION")),
};
const CURRENT_LEADER: Partial<KafkajsAdmin> = {
  fetchTopicOffsets: () => Promise.resolve([{ partition: 0, low: "2", high: "7" }]),
};

/** Returns the result or error of `size()`, after more than its 15 s of retries. */
async function sizeOrError(client: KafkajsLike): Promise<unknown> {
  const clock = fakeClock();
  const transport = kafka({ client });
  await transport.open(context({ clock }));
  const size = transport.size("shop").catch((error: unknown) => error);
  await clock.advance(20_000);
  await transport.close();
  return await size;
}

test("size() retries on new admin clients until it finds a partition's new leader", async () => {
  const client = fakeKafka([STALE_LEADER, STALE_LEADER, CURRENT_LEADER]);
  // The partition spans offsets 2 to 7, and nothing is committed.
  assert.deepEqual(await sizeOrError(client), { ready: 5, delayed: 0, inFlight: 0 });
  assert.ok(client.adminsCreated >= 3, `${client.adminsCreated} admin clients were created`);
});

test("size() rejects with the broker's error if it never finds the leader", async () => {
  assert.match(
    String(await sizeOrError(fakeKafka([STALE_LEADER]))),
    /Cannot count 'shop': NOT_LEADER/,
  );
});

test("size() does not retry after an authorization error", async () => {
  let requests = 0;
  const denied = (): Promise<never> => {
    requests++;
    return Promise.reject(brokerError("TOPIC_AUTHORIZATION_FAILED"));
  };
  const error = await sizeOrError(fakeKafka([{ fetchTopicOffsets: denied }]));
  assert.match(String(error), /Cannot count 'shop': TOPIC_AUTHORIZATION_FAILED/);
  assert.equal(requests, 1);
});

test("size() reports that no broker responded if kafkajs throws a TypeError for the metadata", async () => {
  const client = fakeKafka([{
    fetchTopicMetadata: () => Promise.reject(new TypeError("of null")),
  }]);
  assert.match(String(await sizeOrError(client)), /the topic 'shop': no broker responded/);
});

test("an admin client whose connect or request finishes after close() is disconnected again", async () => {
  for (const slowMethod of ["connect", "fetchTopicMetadata"] as const) {
    const response = Promise.withResolvers<never>();
    const steps: string[] = [];
    const kafka = fakeKafka([{
      disconnect: () => Promise.resolve(void steps.push("disconnect")),
      [slowMethod]: () => response.promise,
    }, {}]);
    const client = kafkajsClient(kafka);
    const request = client.partitions(["shop"]);
    // Let the request reach the slow method.
    for (let turn = 0; turn < 5; turn++) await Promise.resolve();
    await client.close({ signal: AbortSignal.abort() });
    steps.push("closed");

    // The client is reopened before the slow method returns.
    await client.connect();
    response.resolve({ topics: [] } as never);
    if (slowMethod === "connect") await assert.rejects(request, { code: "closed" });
    else assert.equal((await request).size, 0);
    assert.deepEqual(steps, ["disconnect", "closed", "disconnect"], `${slowMethod}: ${steps}`);
    await client.close();
  }
});

test("an unanswered request blocks neither other requests nor close() with an aborted signal", async () => {
  const hangs: Partial<KafkajsAdmin> = { fetchTopicMetadata: () => new Promise(() => {}) };
  const kafka = fakeKafka([hangs, CURRENT_LEADER]);
  const client = kafkajsClient(kafka);
  void client.partitions(["stuck"]);
  assert.equal((await client.partitions(["shop"])).get("shop"), 1);
  assert.equal((await client.ranges("shop")).length, 1);
  // One admin client hangs, and the second serves both later requests.
  assert.equal(kafka.adminsCreated, 2);

  // If `close()` ignored its signal, it would wait 1 s for the request.
  const closed = client.close({ signal: AbortSignal.abort() });
  assert.ok(await sleep(systemClock, 900, closed), "close() is still waiting after 900 ms");
});

/** Starts a request on a new pool. It stays in flight until the test calls `respond`. */
function startSlowRequest(clock: Clock) {
  const response = Promise.withResolvers<void>();
  const steps: string[] = [];
  const disconnect = (): Promise<void> => Promise.resolve(void steps.push("disconnect"));
  const pool = new AdminPool(fakeKafka([{ disconnect }]), clock);
  pool.run(() => response.promise.then(() => steps.push("answer"))).catch(() => {});
  const close = async (signal?: AbortSignal): Promise<void> => {
    await pool.close(signal);
    steps.push("closed");
  };
  return { steps, close, respond: response.resolve };
}

test("AdminPool.close() waits for a request in flight, and then disconnects", async () => {
  const clock = fakeClock();
  const { steps, close, respond } = startSlowRequest(clock);
  const closed = close();
  // This is just short of the 1 s for which `close()` waits.
  await clock.advance(999);
  assert.deepEqual(steps, []);

  respond();
  await closed;
  assert.deepEqual(steps, ["answer", "disconnect", "closed"]);
});

test("AdminPool.close() stops waiting for a request when its signal aborts, or after 1 s", async () => {
  const clock = fakeClock();
  const alreadyAborted = startSlowRequest(clock);
  await alreadyAborted.close(AbortSignal.abort());
  assert.deepEqual(alreadyAborted.steps, ["disconnect", "closed"]);

  const deadline = new AbortController();
  const abortedDuringWait = startSlowRequest(clock);
  const closing = abortedDuringWait.close(deadline.signal);
  await clock.advance(999);
  assert.deepEqual(abortedDuringWait.steps, []);
  deadline.abort();
  await closing;
  assert.deepEqual(abortedDuringWait.steps, ["disconnect", "closed"]);

  const timedOut = startSlowRequest(clock);
  const closed = timedOut.close();
  await clock.advance(1_000);
  await closed;
  assert.deepEqual(timedOut.steps, ["disconnect", "closed"]);
});

const clients: Readonly<Record<string, () => KafkaClient>> = {
  "kafkajs": () => kafkajsClient(kafkaOf(broker())),
  "@platformatic/kafka": () =>
    platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
};

for (const [name, createClient] of Object.entries(clients)) {
  test(
    `${name}: partitions() omits missing topics, and concurrent queries each get their own result`,
    async () => {
      const client = createClient();
      await client.connect();
      const topics = Array.from({ length: 4 }, (_, n) => ({
        topic: `t-${crypto.randomUUID()}`,
        partitions: n + 1,
        configs: {},
      }));
      try {
        await client.createTopics(topics);
        await awaitTopics(client, topics.map(({ topic }) => topic));

        const counts = await client.partitions([
          "absent",
          ...topics.map(({ topic }) => topic),
          "no",
        ]);
        assert.deepEqual(
          [...counts],
          topics.map(({ topic, partitions }) => [topic, partitions]),
        );

        // Each topic is queried twice, and has one range per partition.
        const ranges = await Promise.all(topics.flatMap(({ topic }) => [
          client.ranges(topic),
          client.partitions([topic, "absent"]).then(() => client.ranges(topic)),
        ]));
        assert.deepEqual(ranges.map(({ length }) => length), [1, 1, 2, 2, 3, 3, 4, 4]);
      } finally {
        await client.close();
      }
    },
    // @platformatic/kafka keeps a timer for a while after it was closed.
    { ignore, sanitize: name === "kafkajs" },
  );
}

test(
  "after a topic is deleted, size() still counts other queues, and reports that queue as empty",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const deleted = await group.newQueue();
      const remaining = await group.newQueue();
      const transport = await group.open();
      await transport.size(deleted);
      await transport.size(remaining);

      await group.fixture.remove(deleted);
      assert.deepEqual(await transport.size(remaining), { ready: 0, delayed: 0, inFlight: 0 });
      assert.deepEqual(await transport.size(deleted), { ready: 0, delayed: 0, inFlight: 0 });
    }),
  { ignore },
);

test("a scrape costs six client calls, regardless of the backlog", async () => {
  const fixture = openFixture(broker());
  const queue = uniqueName();
  let calls = 0;
  const client = new Proxy(fixture.client, {
    get(target, name): unknown {
      const member = Reflect.get(target, name);
      return typeof member !== "function" ? member : (...args: unknown[]) => {
        calls++;
        return member.apply(target, args);
      };
    },
  });
  const bq = new BabelQueue(kafka({ client }));
  try {
    await fixture.createQueueTopics([queue], { partitions: 3 });
    await assertScrapeCost(bq, queue, { count: () => calls, requests: 6 });
  } finally {
    await bq.close();
    await fixture.close();
  }
}, { ignore });

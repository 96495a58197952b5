/**
 * Topics of a queue: made, checked, counted; options and what they refuse.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError } from "@bq/core";
import {
  checkTopics,
  createTopics,
  kafka,
  type KafkaClient,
  platformaticClient,
  retryTopic,
  topicsFor,
} from "@bq/kafka";
import { workTopicOf } from "../../../../transports/kafka/tiers/choose_tier.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { resolveOptions } from "../../../../transports/kafka/options.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { uniqueName } from "../fixture.ts";
import { checkTopicsWith, createMissing } from "../../../../transports/kafka/admin/admin.ts";
import type { KafkaConfig } from "kafkajs";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const retryTiersMs = [5_000, 30_000];

test("a queue has its topic, one a tier, and one for its dead-letter records", () => {
  const names = topicsFor("shop", { retryTiersMs, prefix: "p." }).map(({ topic }) => topic);
  assert.deepEqual(names, ["p.shop", "p.shop.retry.1", "p.shop.retry.2", "p.shop.dlq"]);
});

test("a name that no topic can have is refused before any call, with the rule", async () => {
  const never = { url: "kafka://127.0.0.1:1" };
  const rule =
    /1 to 249 characters, each of a-z, A-Z, 0-9, '\.', '_' and '-', and is not '\.' or '\.\.'/;
  const isRefused = (error: unknown): boolean =>
    error instanceof BabelQueueError && error.code === "invalid_option" && rule.test(error.message);
  const bad = ["{chaos}", "dead records", "", ".", "..", "größe", "a".repeat(250), "a/b"];
  for (const queue of bad) {
    assert.throws(() => topicsFor(queue), isRefused, queue);
    await assert.rejects(createTopics(never, ["fine", queue]), isRefused, queue);
    await assert.rejects(checkTopics(never, [queue]), isRefused, queue);
  }
  // Long enough for itself, too long with what belongs to it.
  for (const [length, options] of [[246, {}], [242, { retryTiersMs }]] as const) {
    await assert.rejects(createTopics({ ...never, ...options }, ["a".repeat(length)]), isRefused);
  }
});

test(
  "a queue that no topic can be named after is refused by every verb, before any call",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const transport = await group.open();
      const { bq } = group.client("{chaos}");
      const rule =
        /Cannot use queue '\{chaos\}': the name of a Kafka topic has 1 to 249 characters/;
      await assert.rejects(bq.publish("urn:babel:a:b", {}), rule);
      await assert.rejects(transport.size("{chaos}"), rule);
      await assert.rejects(transport.check("{chaos}"), rule);
      await assert.rejects(group.subscribeTo("{chaos}", { transport }), rule);
      const long = "a".repeat(242);
      const body = bytes(SAMPLE_BODY);
      await assert.rejects(
        transport.publish(long, [{ body, delayMs: 1 }]),
        /whose topic 'a+\.retry\.2' has 250 characters/,
      );
    }),
  { ignore },
);

test(
  "createTopics() names the queue and the broker's reason when it fails",
  () =>
    withGroupFixture(broker(), {}, async ({ fixture }) => {
      const queue = uniqueName();
      const platformatic = platformaticClient({
        bootstrapBrokers: [`127.0.0.1:${broker().port}`],
      });
      try {
        for (const client of [fixture.client, platformatic]) {
          await assert.rejects(createTopics({ client }, [queue], { replicas: 9 }), (error) => {
            assert.ok(error instanceof ConnectionError);
            assert.match(
              error.message,
              new RegExp(`Cannot create the topics of '${queue}': .*eplica`),
            );
            return true;
          });
        }
      } finally {
        await platformatic.close();
      }
    }),
  { ignore, sanitize: false },
);

test(
  "a work topic that deletes by the time of the message is found, and reported at the start without tiers",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const transport = await group.open();
      assert.deepEqual(await transport.check(queue), []);
      await group.fixture.configure([queue], { "message.timestamp.type": "CreateTime" });
      const [found, ...others] = await transport.check(queue);
      assert.deepEqual(others, []);
      assert.equal(found?.code, "createTime");
      assert.match(
        found.message,
        /retention \(604800000 ms\) .* confirms the write and then deletes/,
      );
      await group.subscribeTo(queue, { transport });
      await eventually(() =>
        group.events.some((event) => event.type === "warning" && event.message === found.message)
      );
      await group.fixture.configure([queue], {
        "message.timestamp.type": "CreateTime",
        "retention.ms": "-1",
      });
      assert.deepEqual(await transport.check(queue), []);
    }),
  { ignore },
);

test("a tier's topic names its work topic, whatever dots that has", () => {
  assert.equal(workTopicOf("a.retry.1.retry.12"), "a.retry.1");
  for (const other of ["a", "a.retry", "a.retry.0", "a.retry.x", ".retry.1"]) {
    assert.equal(workTopicOf(other), null, other);
  }
});

test(
  "createTopics() makes what is missing, and checkTopics() then finds nothing",
  () =>
    withGroupFixture(broker(), {}, async ({ fixture }) => {
      const queue = uniqueName();
      const options = { url: broker().url, groupId: "workers", retryTiersMs };
      const before = await checkTopics(options, [queue]);
      assert.deepEqual(before.map(({ code }) => code), Array(4).fill("missing"));
      await createTopics(options, [queue], { partitions: 2 });
      await createTopics(options, [queue], { partitions: 5 });
      await eventually(async () => {
        assert.deepEqual(await checkTopics(options, [queue]), []);
      });
      assert.equal((await fixture.client.partitions([queue])).get(queue), 2);
    }),
  { ignore },
);

test("'deadLetter: false' still checks a work topic whose name ends in .dlq", async () => {
  const client = { partitions: () => Promise.resolve(new Map()) } as unknown as KafkaClient;
  const options = { retryTiersMs: [5_000], deadLetter: false };
  const findings = await checkTopicsWith(client, ["shop", "shop.dlq"], options);
  assert.deepEqual(
    findings.map(({ topic }) => topic),
    ["shop", "shop.retry.1", "shop.dlq", "shop.dlq.retry.1"],
  );
});

test("createTopics() waits until the broker knows of what it made", async () => {
  const notYet = Object.assign(new Error("no leader"), { type: "LEADER_NOT_AVAILABLE" });
  const notLeader = Object.assign(new Error("not me"), { type: "NOT_LEADER_FOR_PARTITION" });
  const denied = Object.assign(new Error("denied"), { type: "CLUSTER_AUTHORIZATION_FAILED" });
  const meet = async (...answers: readonly (number | Error)[]): Promise<number> => {
    const left = [...answers];
    // The second topic's leader has not heard of it at first.
    const leaders = [true, false, true, true];
    const client = {
      createTopics: () => Promise.resolve(),
      partitions(topics: readonly string[]) {
        const answer = left.shift()!;
        if (answer instanceof Error) return Promise.reject(answer);
        return Promise.resolve(new Map(topics.slice(0, answer).map((topic) => [topic, 1])));
      },
      ranges: () => leaders.shift() ? Promise.resolve([]) : Promise.reject(notLeader),
    };
    await createMissing(client as unknown as KafkaClient, ["orders"]);
    return left.length;
  };
  // The first answer is what was there before; a queue has two topics.
  assert.equal(await meet(0, 0, 1, notYet, 2, 2, 2), 1);
  await assert.rejects(meet(0, denied), /denied/);
});

// Contract: K45.
test(
  "topics that would end a wait early or lose a record are found, and reported at the start",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const queue = await group.newQueue();
      await group.fixture.configure([retryTopic(queue, 1)], {
        "message.timestamp.type": "CreateTime",
        "retention.ms": "30000",
      });
      const transport = await group.open();
      const found = await transport.check(queue);
      assert.deepEqual(found.map(({ code }) => code), ["createTime", "retention"]);
      await group.subscribeTo(queue, { transport });
      const warnings = (): string[] =>
        group.events.flatMap((event) =>
          event.type === "warning" && event.code === "topic" ? [event.message] : []
        );
      await eventually(() => warnings().length === 2);
      assert.match(warnings()[0]!, /set message.timestamp.type=LogAppendTime/);
    }),
  { ignore },
);

test(
  "a topic that is compacted is found, whatever it is for",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const queue = await group.newQueue();
      const compacted = [queue, `${queue}.dlq`];
      await group.fixture.configure(compacted, {
        "cleanup.policy": "compact",
        "message.timestamp.type": "LogAppendTime",
      });
      const found = await (await group.open()).check(queue);
      assert.deepEqual(
        found.map(({ topic, code }) => [topic, code]),
        compacted.map((topic) => [topic, "compact"]),
      );
    }),
  { ignore },
);

test(
  "size() counts what waits on the tiers as delayed",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const queue = await group.newQueue();
      const transport = await group.open();
      const body = bytes(SAMPLE_BODY);
      await transport.publish(queue, [{ body }, { body, delayMs: 1 }, { body, delayMs: 30_000 }]);
      await eventually(async () => {
        const size = await transport.size(queue);
        assert.deepEqual(size, { ready: 1, delayed: 2, inFlight: 0 });
      });
    }),
  { ignore },
);

// Contract: K60.
test("a URL names brokers, a user and TLS", () => {
  const { clientOptions, credentials } = resolveOptions({
    url: "kafka://me:p%40ss@one:1,two?ssl=true",
  });
  assert.deepEqual(clientOptions, { brokers: ["one:1", "two:9092"], ssl: true });
  assert.deepEqual(credentials, { username: "me", password: "p@ss" });
  const { clientOptions: plain } = resolveOptions({});
  assert.deepEqual(plain, { brokers: ["localhost:9092"] });
});

test("options that cannot be meant are refused, each with its bound", () => {
  const refused: [object, RegExp][] = [
    [{ url: "redis://x" }, /'url'/],
    [{ url: "kafka://x/orders" }, /without a path/],
    [{ url: "kafka://x?acks=1" }, /unknown query parameter 'acks'/],
    [{ url: "kafka://u:100%@h:9092" }, /the URL's password is not valid percent-encoded/],
    [{ url: "kafka://[::1]:9092" }, /'url'/],
    [{ url: "kafka://h1,,h2" }, /'url'/],
    [{ url: "kafka://h:99999" }, /65535/],
    [{ url: "kafka://x", client: {} }, /together/],
    [{ client: {} }, /'client'/],
    [{ client: {}, credentials: { password: "p" } }, /'credentials' and 'client' together/],
    [{ client: {}, clientOptions: {} }, /'clientOptions' and 'client' together/],
    [
      { clientOptions: { sasl: {} }, credentials: { password: "p" } },
      /'credentials' with 'clientOptions.sasl'/,
    ],
    [{ url: "kafka://u:p@h", clientOptions: { sasl: {} } }, /'url' with 'clientOptions.sasl'/],
    [{ credentials: { username: "u" } }, /'password' must be a string/],
    [{ saslMechanism: "scram-sha-256" }, /'saslMechanism'.*unless 'credentials' is set/],
    [platformaticClient({ bootstrapBrokers: ["h:1"] }), /pass a client as \{ client \}/],
    [{ groupId: "" }, /'groupId'/],
    [{ reinject: true }, /'retryTiersMs'/],
    [{ retryTiersMs: [2, 1] }, /\[2, 1\]/],
    [{ heartbeatIntervalMs: 5, sessionTimeoutMs: 5 }, /less than sessionTimeoutMs/],
    [
      { maxWaitMs: 5_000, heartbeatIntervalMs: 500, sessionTimeoutMs: 2_000 },
      /5000.*less than sessionTimeoutMs \(2000\) minus heartbeatIntervalMs \(500\)/,
    ],
    [{ maxWaitMs: 0 }, /'maxWaitMs'/],
    [{ tiers: [] }, /'tiers'/],
  ];
  for (const [options, message] of refused) {
    assert.throws(() => kafka(options), (error) => {
      assert.ok(error instanceof BabelQueueError, JSON.stringify(options));
      assert.match(error.message, message);
      return true;
    });
  }
});

test("'reinject' is true with retry tiers, unless it is set to false", () => {
  assert.equal(resolveOptions({}).reinject, false);
  assert.equal(resolveOptions({ retryTiersMs }).reinject, true);
  assert.equal(resolveOptions({ retryTiersMs, reinject: false }).reinject, false);
});

// Contract: K10, K46.
test("the default groups are those of the Python SDK", () => {
  const { groupId, reinjectGroupId } = resolveOptions({});
  assert.deepEqual([groupId, reinjectGroupId], ["babelqueue", "babelqueue-retry-reinject"]);
});

test("'clientOptions' takes the option type of kafkajs, and a wrong name does not compile", () => {
  const clientOptions: KafkaConfig = { brokers: ["other:1"], clientId: "shop" };
  assert.deepEqual(resolveOptions({ clientOptions }).clientOptions, clientOptions);
  // @ts-expect-error The name is `clientId`.
  kafka({ clientOptions: { clientID: "shop" } });
});

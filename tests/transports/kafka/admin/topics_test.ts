/**
 * Tests how a queue's topics are named, created, checked and counted
 * (`transports/kafka/admin/admin.ts`), and how `transports/kafka/options.ts` validates options.
 *
 * A queue has a _work topic_ that workers consume, a dead-letter topic, and _tiers_: topics in
 * which retries and delayed messages wait.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError } from "@bq/core";
import { checkTopics, createTopics, kafka, type KafkaClient, platformaticClient } from "@bq/kafka";
import { retryTopic, workTopicOf } from "../../../../transports/kafka/tiers/choose_tier.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { resolveOptions } from "../../../../transports/kafka/options.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { uniqueName } from "../fixture.ts";
import {
  checkTopicsWith,
  createMissing,
  topicsFor,
} from "../../../../transports/kafka/admin/admin.ts";
import type { KafkaConfig } from "kafkajs";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());
const retryTiersMs = [5_000, 30_000];

test("topicsFor() returns the work topic, one topic per tier, and the dead-letter topic", () => {
  const names = topicsFor("shop", { retryTiersMs, prefix: "p." }).map(({ topic }) => topic);
  assert.deepEqual(names, ["p.shop", "p.shop.retry.1", "p.shop.retry.2", "p.shop.dlq"]);
});

test("topicsFor(), createTopics() and checkTopics() refuse an invalid name before they connect", async () => {
  const unreachable = { url: "kafka://127.0.0.1:1" };
  const rule =
    /1 to 249 characters, each of a-z, A-Z, 0-9, '\.', '_' and '-', and is not '\.' or '\.\.'/;
  const isNamingError = (error: unknown): boolean =>
    error instanceof BabelQueueError && error.code === "invalid_option" && rule.test(error.message);
  const invalidNames = ["{chaos}", "dead records", "", ".", "..", "größe", "a".repeat(250), "a/b"];
  for (const queue of invalidNames) {
    assert.throws(() => topicsFor(queue), isNamingError, queue);
    await assert.rejects(createTopics(unreachable, ["fine", queue]), isNamingError, queue);
    await assert.rejects(checkTopics(unreachable, [queue]), isNamingError, queue);
  }

  // These names are valid, but reach 250 characters with ".dlq" and ".retry.1" respectively.
  await assert.rejects(createTopics(unreachable, ["a".repeat(246)]), isNamingError);
  await assert.rejects(
    createTopics({ ...unreachable, retryTiersMs }, ["a".repeat(242)]),
    isNamingError,
  );
});

test(
  "publish(), size(), check() and subscribe() reject an invalid topic name before any request",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const calls: string[] = [];
      const client = new Proxy(group.fixture.client, {
        get(target, name): unknown {
          const member = Reflect.get(target, name);
          return typeof member !== "function" ? member : (...args: unknown[]) => {
            calls.push(String(name));
            return member.apply(target, args);
          };
        },
      });
      const transport = await group.open({ client });
      const callsToOpen = calls.length;

      const { bq } = group.client("{chaos}");
      const rule =
        /Cannot use queue '\{chaos\}': the name of a Kafka topic has 1 to 249 characters/;
      await assert.rejects(bq.publish("urn:babel:a:b", {}), rule);
      await assert.rejects(transport.publish("{chaos}", [{ body: bytes(SAMPLE_BODY) }]), rule);
      await assert.rejects(transport.size("{chaos}"), rule);
      await assert.rejects(transport.check("{chaos}"), rule);
      await assert.rejects(group.subscribeTo("{chaos}", { transport }), rule);

      // A tier's suffix adds 8 characters.
      const longName = "a".repeat(242);
      const body = bytes(SAMPLE_BODY);
      await assert.rejects(
        transport.publish(longName, [{ body, delayMs: 1 }]),
        /whose topic 'a+\.retry\.2' has 250 characters/,
      );
      assert.deepEqual(calls.slice(callsToOpen), []);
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
        // A single broker cannot store nine replicas.
        for (const client of [fixture.client, platformatic]) {
          await assert.rejects(createTopics({ client }, [queue], { replicas: 9 }), (error) => {
            assert.ok(error instanceof ConnectionError, `createTopics() rejected with ${error}`);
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
  "check() and subscribe() report a work topic that expires records by CreateTime, without tiers",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const queue = await group.newQueue();
      const transport = await group.open();
      assert.deepEqual(await transport.check(queue), []);

      await group.fixture.configure([queue], { "message.timestamp.type": "CreateTime" });
      const [finding, ...others] = await transport.check(queue);
      assert.deepEqual(others, []);
      assert.equal(finding?.code, "createTime");
      // The topic has Kafka's default retention of 7 days.
      assert.match(
        finding.message,
        /retention \(604800000 ms\) .* confirms the write and then deletes/,
      );

      await group.subscribeTo(queue, { transport });
      await eventually(() =>
        group.events.some((event) => event.type === "warning" && event.message === finding.message)
      );

      // With unlimited retention, the timestamp type does no harm.
      await group.fixture.configure([queue], {
        "message.timestamp.type": "CreateTime",
        "retention.ms": "-1",
      });
      assert.deepEqual(await transport.check(queue), []);
    }),
  { ignore },
);

test("workTopicOf() removes only the last tier suffix, and returns null if the topic is not a tier", () => {
  assert.equal(workTopicOf("a.retry.1.retry.12"), "a.retry.1");
  for (const other of ["a", "a.retry", "a.retry.0", "a.retry.x", ".retry.1"]) {
    assert.equal(workTopicOf(other), null, `'${other}' was taken for a tier`);
  }
});

test(
  "createTopics() creates only missing topics, after which checkTopics() finds no problem",
  () =>
    withGroupFixture(broker(), {}, async ({ fixture }) => {
      const queue = uniqueName();
      const options = { url: broker().url, groupId: "workers", retryTiersMs };
      const before = await checkTopics(options, [queue]);
      // The work topic, two tiers and the dead-letter topic.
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

test("createTopics() waits until the broker lists the new topics and their leaders", async () => {
  const noLeader = Object.assign(new Error("no leader"), { type: "LEADER_NOT_AVAILABLE" });
  const notLeader = Object.assign(new Error("not me"), { type: "NOT_LEADER_FOR_PARTITION" });
  const denied = Object.assign(new Error("denied"), { type: "CLUSTER_AUTHORIZATION_FAILED" });
  /**
   * Creates a queue's two topics. Each response to `partitions()` is an error, or the number of
   * topics that the broker lists. Returns the number of unused responses.
   */
  const createWithResponses = async (
    ...responses: readonly (number | Error)[]
  ): Promise<number> => {
    const remaining = [...responses];
    // One entry per `ranges()` call. At first, the second topic's leader does not know the topic.
    const isLeaderReady = [true, false, true, true];
    const client = {
      createTopics: () => Promise.resolve(),
      partitions(topics: readonly string[]) {
        const response = remaining.shift()!;
        if (response instanceof Error) return Promise.reject(response);
        return Promise.resolve(new Map(topics.slice(0, response).map((topic) => [topic, 1])));
      },
      ranges: () => isLeaderReady.shift() ? Promise.resolve([]) : Promise.reject(notLeader),
    };
    await createMissing(client as unknown as KafkaClient, ["orders"]);
    return remaining.length;
  };

  // The first response precedes the creation. At the first 2 a leader is not ready, so the wait
  // finishes at the second 2.
  const unusedResponses = await createWithResponses(0, 0, 1, noLeader, 2, 2, 2);
  assert.equal(unusedResponses, 1);

  // An authorization error is not retried.
  await assert.rejects(createWithResponses(0, denied), /denied/);
});

// Contract: K45.
test(
  "check() and subscribe() report a tier whose settings would cut a delay short or lose a record",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const queue = await group.newQueue();
      await group.fixture.configure([retryTopic(queue, 1)], {
        "message.timestamp.type": "CreateTime",
        // The retention must exceed the longest tier, which is also 30 s.
        "retention.ms": "30000",
      });
      const transport = await group.open();
      const findings = await transport.check(queue);
      assert.deepEqual(findings.map(({ code }) => code), ["createTime", "retention"]);

      await group.subscribeTo(queue, { transport });
      const warnings = (): string[] =>
        group.events.flatMap((event) =>
          event.type === "warning" && event.code === "topic" ? [event.message] : []
        );
      await eventually(() => assert.equal(warnings().length, 2));
      assert.match(warnings()[0]!, /set message.timestamp.type=LogAppendTime/);
    }),
  { ignore },
);

test(
  "check() reports a compacted work topic and a compacted dead-letter topic",
  () =>
    withGroupFixture(broker(), { retryTiersMs }, async (group) => {
      const queue = await group.newQueue();
      const compacted = [queue, `${queue}.dlq`];
      await group.fixture.configure(compacted, {
        "cleanup.policy": "compact",
        "message.timestamp.type": "LogAppendTime",
      });
      const transport = await group.open();
      const findings = await transport.check(queue);
      assert.deepEqual(
        findings.map(({ topic, code }) => ({ topic, code })),
        compacted.map((topic) => ({ topic, code: "compact" })),
      );
    }),
  { ignore },
);

test(
  "size() counts the records on the tiers as delayed",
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
test("'url' sets the brokers, the credentials and TLS, and defaults to localhost:9092", () => {
  const { clientOptions, credentials } = resolveOptions({
    url: "kafka://me:p%40ss@one:1,two?ssl=true",
  });
  assert.deepEqual(clientOptions, { brokers: ["one:1", "two:9092"], ssl: true });
  assert.deepEqual(credentials, { username: "me", password: "p@ss" });

  const { clientOptions: defaults } = resolveOptions({});
  assert.deepEqual(defaults, { brokers: ["localhost:9092"] });
});

test("kafka() throws for invalid or conflicting options, and says what is wrong", () => {
  const cases: { options: object; message: RegExp }[] = [
    { options: { url: "redis://x" }, message: /'url'/ },
    { options: { url: "kafka://x/orders" }, message: /without a path/ },
    { options: { url: "kafka://x?acks=1" }, message: /unknown query parameter 'acks'/ },
    {
      options: { url: "kafka://u:100%@h:9092" },
      message: /the URL's password is not valid percent-encoded/,
    },
    { options: { url: "kafka://[::1]:9092" }, message: /'url'/ },
    { options: { url: "kafka://h1,,h2" }, message: /'url'/ },
    { options: { url: "kafka://h:99999" }, message: /65535/ },
    { options: { url: "kafka://x", client: {} }, message: /together/ },
    { options: { client: {} }, message: /'client'/ },
    {
      options: { client: {}, credentials: { password: "p" } },
      message: /'credentials' and 'client' together/,
    },
    {
      options: { client: {}, clientOptions: {} },
      message: /'clientOptions' and 'client' together/,
    },
    {
      options: { clientOptions: { sasl: {} }, credentials: { password: "p" } },
      message: /'credentials' with 'clientOptions.sasl'/,
    },
    {
      options: { url: "kafka://u:p@h", clientOptions: { sasl: {} } },
      message: /'url' with 'clientOptions.sasl'/,
    },
    { options: { credentials: { username: "u" } }, message: /'password' must be a string/ },
    {
      options: { saslMechanism: "scram-sha-256" },
      message: /'saslMechanism'.*unless 'credentials' is set/,
    },
    {
      options: platformaticClient({ bootstrapBrokers: ["h:1"] }),
      message: /pass a client as \{ client \}/,
    },
    { options: { groupId: "" }, message: /'groupId'/ },
    { options: { reinject: true }, message: /'retryTiersMs'/ },
    { options: { retryTiersMs: [2, 1] }, message: /\[2, 1\]/ },
    {
      options: { heartbeatIntervalMs: 5, sessionTimeoutMs: 5 },
      message: /less than sessionTimeoutMs/,
    },
    {
      options: { maxWaitMs: 5_000, heartbeatIntervalMs: 500, sessionTimeoutMs: 2_000 },
      message: /5000.*less than sessionTimeoutMs \(2000\) minus heartbeatIntervalMs \(500\)/,
    },
    { options: { maxWaitMs: 0 }, message: /'maxWaitMs'/ },
    { options: { tiers: [] }, message: /'tiers'/ },
  ];
  for (const { options, message } of cases) {
    const call = `kafka(${JSON.stringify(options)})`;
    assert.throws(() => kafka(options), (error) => {
      assert.ok(error instanceof BabelQueueError, `${call} threw ${error}`);
      assert.match(error.message, message, `${call} threw ${error}, expected ${message}`);
      return true;
    }, `${call} should throw`);
  }
});

test(
  "@platformatic/kafka: createTopics() skips a topic that another process has just created",
  async () => {
    const [existing, missing] = [uniqueName(), uniqueName()];
    await createTopics({ url: broker().url }, [existing]);
    const client = platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] });
    try {
      await client.createTopics([...topicsFor(existing), ...topicsFor(missing)]);
      await eventually(async () =>
        assert.deepEqual(await checkTopicsWith(client, [existing, missing], {}), [])
      );

      // Other refusals still fail. The cluster has only one broker.
      await assert.rejects(createMissing(client, [uniqueName()], { replicas: 2 }), /replication/i);
    } finally {
      await client.close();
    }
  },
  { ignore },
);

test("'reinject' is true with retry tiers, unless it is set to false", () => {
  assert.equal(resolveOptions({}).reinject, false);
  assert.equal(resolveOptions({ retryTiersMs }).reinject, true);
  assert.equal(resolveOptions({ retryTiersMs, reinject: false }).reinject, false);
});

// Contract: K10, K46.
test("the default group ids match the Python SDK's", () => {
  const { groupId, reinjectGroupId } = resolveOptions({});
  assert.equal(groupId, "babelqueue");
  assert.equal(reinjectGroupId, "babelqueue-retry-reinject");
});

test("'clientOptions' takes the option type of kafkajs, and a wrong name does not compile", () => {
  const clientOptions: KafkaConfig = { brokers: ["other:1"], clientId: "shop" };
  assert.deepEqual(resolveOptions({ clientOptions }).clientOptions, clientOptions);
  // @ts-expect-error The name is `clientId`.
  kafka({ clientOptions: { clientID: "shop" } });
});

/**
 * Tests the Kafka transport (`transports/kafka/`) on a broker with ACLs. The permissions listed in
 * `docs/brokers/kafka.md` must be sufficient, and a missing permission must cause an error, never
 * an empty result. An expiring OAuth token must be renewed without a reconnect.
 *
 * A _right_ is one ACL entry. The fixture's default clients are anonymous, and so are superusers.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { connect } from "node:net";
import { type KafkaOptions, platformaticClient } from "@bq/kafka";
import kafkajs, { type Admin } from "kafkajs";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, SASL_OFFSET, startKafka } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { uniqueName } from "./fixture.ts";
import { type GroupFixture, withGroupFixture } from "./group_fixture.ts";

const conf = Object.entries({
  "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
  "super.users": "User:ANONYMOUS",
  "listener.name.sasl.sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
  "listener.name.sasl.oauthbearer.sasl.jaas.config":
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;",
  "listener.name.sasl.oauthbearer.connections.max.reauth.ms": "3600000",
});
const ignore = await absentKafka({ conf });
const broker = brokerOfFile(ignore, () => startKafka({ sasl: true, conf }));
const saslAddress = (): string => `127.0.0.1:${broker().port + SASL_OFFSET}`;
const LONG_WAIT = { timeoutMs: 120_000 };
const retryTiersMs = [100];

const { TOPIC, GROUP } = kafkajs.AclResourceTypes;
const { READ, WRITE, DESCRIBE, CREATE } = kafkajs.AclOperationTypes;

/** Allows one operation on one topic or group. */
type Right = readonly [resourceType: number, name: string, operation: number];

/** Returns an unsigned JWT for `user`. */
function tokenOf(user: string, lifetimeMs: number = 3_600_000): string {
  const encode = (value: object): string =>
    Buffer.from(JSON.stringify(value)).toString("base64url");
  return `${encode({ alg: "none" })}.${
    encode({ sub: user, exp: (Date.now() + lifetimeMs) / 1_000 })
  }.`;
}

/** Creates a user with exactly these rights, and returns the user's name. */
async function createUser(group: GroupFixture, rights: readonly Right[]): Promise<string> {
  const user = uniqueName("user");
  await grant(group, user, rights);
  return user;
}

async function grant(
  { fixture }: GroupFixture,
  user: string,
  rights: readonly Right[],
): Promise<void> {
  const admin = fixture.kafka.admin() as unknown as Admin;
  await admin.connect();
  await admin.createAcls({
    acl: rights.map(([resourceType, resourceName, operation]) => ({
      resourceType,
      resourceName,
      operation,
      resourcePatternType: kafkajs.ResourcePatternTypes.LITERAL,
      permissionType: kafkajs.AclPermissionTypes.ALLOW,
      principal: `User:${user}`,
      host: "*",
    })),
  }).finally(() => admin.disconnect());
  // The broker applies changes in order, so the ACLs are in force once this topic exists.
  await fixture.createTopic(uniqueName("marker"), 1);
}

const clients: Readonly<Record<string, (token: () => string) => KafkaOptions>> = {
  "kafkajs": (token) => ({
    url: `kafka://${saslAddress()}`,
    saslMechanism: "oauthbearer",
    credentials: () => ({ password: token() }),
  }),
  "@platformatic/kafka": (token) => ({
    client: platformaticClient({
      bootstrapBrokers: [saslAddress()],
      sasl: { mechanism: "OAUTHBEARER", token },
    }),
  }),
};

/** Registers a test that gets a new queue with one partition and one retry topic. */
function aclTest(title: string, work: (group: GroupFixture, queue: string) => Promise<void>): void {
  test(
    title,
    () =>
      withGroupFixture(
        broker(),
        { retryTiersMs },
        async (group) => work(group, await group.newQueue(1)),
      ),
    { ignore, timeoutMs: 240_000 },
  );
}

for (const [name, optionsOf] of Object.entries(clients)) {
  const transportWithRights = async (
    group: GroupFixture,
    rights: Right[],
    overrides: KafkaOptions = {},
  ) => {
    const user = await createUser(group, rights);
    return group.transport({ ...optionsOf(() => tokenOf(user)), ...overrides });
  };

  aclTest(
    `${name}: publish() needs Write, and Read is enough for size(), peek() and consume()`,
    async (group, queue) => {
      const writer =
        group.client(queue, {}, await transportWithRights(group, [[TOPIC, queue, WRITE]])).bq;
      await writer.publish(SAMPLE_URN, {});

      const rights: Right[] = [[TOPIC, queue, READ], [GROUP, group.groupId, READ]];
      const { bq } = group.client(
        queue,
        {},
        await transportWithRights(group, rights, { retryTiersMs: [] }),
      );
      assert.equal((await bq.size(queue)).ready, 1);
      assert.equal((await Array.fromAsync(bq.peek(queue))).length, 1);
      bq.handle(SAMPLE_URN, () => {});
      assert.equal((await bq.consume({ maxMessages: 1, waitMs: 60_000 })).handled, 1);
      await assert.rejects(bq.publish(SAMPLE_URN, {}), {
        code: "publish_failed",
        message: new RegExp(`needs the right Write on the topic '${queue}'`),
      });
    },
  );

  aclTest(
    `${name}: a worker retries and dead-letters with only the documented rights`,
    async (group, queue) => {
      const tier = `${queue}.retry.1`;
      const deadLetterTopic = `${queue}.dlq`;
      const transport = await transportWithRights(group, [
        ...[queue, tier].map((topic): Right => [TOPIC, topic, READ]),
        ...[queue, tier, deadLetterTopic].map((topic): Right => [TOPIC, topic, WRITE]),
        ...[group.groupId, group.reinjectGroupId].map((id): Right => [GROUP, id, READ]),
      ], { reinject: true });
      const { bq, seen } = group.client(queue, { maxAttempts: 2 }, transport);
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, (_, { attempt }) => {
        attempts.push(attempt);
        throw new Error("fails");
      });
      await bq.publish(SAMPLE_URN, {});
      group.startWorker(bq);
      await eventually(
        async () => (await group.fixture.read(deadLetterTopic)).length === 1,
        LONG_WAIT,
      );
      assert.deepEqual(attempts, [1, 2]);
      assert.deepEqual(seen.of("warning"), []);
    },
  );

  aclTest(
    `${name}: a record stays until the worker has the rights to create and write its dead-letter topic`,
    async (group, queue) => {
      const deadLetter = uniqueName("dead");
      const user = await createUser(group, [[TOPIC, queue, READ], [GROUP, group.groupId, READ]]);
      const transport = group.transport({ ...optionsOf(() => tokenOf(user)), retryTiersMs: [] });
      const { bq, seen } = group.client(queue, { deadLetter }, transport);
      const awaitRefusal = (advice: string) =>
        seen.waitFor(
          (event) => event.type === "writeFailed" && event.error.message.includes(advice),
          LONG_WAIT,
        );
      await group.fixture.write(queue, [{ value: "not JSON" }]);
      const stop = group.startWorker(bq.handle(SAMPLE_URN, () => {}));
      await awaitRefusal(`the right Write on the topic '${deadLetter}'`);

      await grant(group, user, [[TOPIC, deadLetter, WRITE]]);
      await awaitRefusal("the right Create on that topic");
      assert.equal(bq.health().ok, true);
      assert.equal(await group.fixture.committed(group.groupId, queue), 0n);

      await grant(group, user, [[TOPIC, deadLetter, CREATE]]);
      await seen.waitFor("deadLettered", LONG_WAIT);
      await stop();
      assert.equal((await group.fixture.read(deadLetter)).length, 1);
      assert.equal(await group.fixture.committed(group.groupId, queue), 1n);
    },
  );

  aclTest(
    `${name}: a group leader assigns another member's topics, although it may not describe them`,
    async (group, firstQueue) => {
      // The two workers share their groups, but each has rights only on its own queue's topics.
      for (const queue of [firstQueue, await group.newQueue(1)]) {
        const transport = await transportWithRights(group, [
          ...[queue, `${queue}.retry.1`].flatMap((
            topic,
          ): Right[] => [[TOPIC, topic, READ], [TOPIC, topic, WRITE]]),
          ...[group.groupId, group.reinjectGroupId].map((id): Right => [GROUP, id, READ]),
        ], { reinject: true });
        const { bq, seen } = group.client(queue, { maxAttempts: 2 }, transport);
        bq.handle(SAMPLE_URN, (_, { attempt }) => {
          if (attempt === 1) throw new Error("fails");
        });
        await bq.publish(SAMPLE_URN, {});
        group.startWorker(bq);
        await eventually(() => seen.of("handled").length === 1, LONG_WAIT);
      }
    },
  );

  aclTest(
    `${name}: size() needs Describe on the topic and the group, and size(), peek() and run() reject without their rights`,
    async (group, queue) => {
      await group.client(queue).bq.publish(SAMPLE_URN, {});
      const describeTopic: Right = [TOPIC, queue, DESCRIBE];
      const describeGroup: Right = [GROUP, group.groupId, DESCRIBE];
      const clientWithRights = async (rights: Right[]) =>
        group.client(queue, {}, await transportWithRights(group, rights, { retryTiersMs: [] })).bq;
      const counter = await clientWithRights([describeTopic, describeGroup]);
      assert.equal((await counter.size(queue)).ready, 1);
      await assert.rejects(Array.fromAsync(counter.peek(queue)), /authoriz/i);
      await assert.rejects((await clientWithRights([describeTopic])).size(queue), /authoriz/i);
      await assert.rejects((await clientWithRights([describeTopic])).run(), {
        fatal: true,
        message: /authoriz/i,
      });
      await assert.rejects((await clientWithRights([describeGroup])).size(queue), /authoriz/i);
    },
  );

  aclTest(
    `${name}: a worker stays connected after its first token expires`,
    async (group, queue) => {
      const lifetimeMs = 15_000;
      const user = await createUser(group, [[TOPIC, queue, READ], [GROUP, group.groupId, READ]]);
      const options = optionsOf(() => tokenOf(user, lifetimeMs));
      let socketsClosedByBroker = 0;
      const socketFactory = (
        { host, port, onConnect }: { host: string; port: number; onConnect(): void },
      ) => {
        const socket = connect({ host, port }, onConnect);
        return socket.on("end", () => {
          if (!socket.writableEnded) socketsClosedByBroker++;
        });
      };
      const transport = group.transport({
        ...options,
        // Only the kafkajs case has a `url`, so only its sockets are counted.
        ...options.url && { clientOptions: { socketFactory } },
        retryTiersMs: [],
      });
      const { bq, seen } = group.client(queue, {}, transport);
      const publisher = group.client(queue).bq;
      let published = 0;
      let handled = 0;
      bq.handle(SAMPLE_URN, () => void handled++);
      group.startWorker(bq);
      const publishAndAwaitHandling = async (): Promise<void> => {
        await publisher.publish(SAMPLE_URN, {});
        published++;
        await eventually(() => handled >= published, LONG_WAIT);
      };
      await publishAndAwaitHandling();

      // Wait until every token that was issued so far has expired.
      const expiresAtMs = Date.now() + lifetimeMs;
      await eventually(() => Date.now() > expiresAtMs, LONG_WAIT);
      await publishAndAwaitHandling();
      assert.deepEqual(seen.of("disconnected"), []);
      assert.deepEqual(seen.of("receiveFailed"), []);
      assert.equal(socketsClosedByBroker, 0);
    },
  );
}

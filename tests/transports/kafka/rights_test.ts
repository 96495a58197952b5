/**
 * A broker with ACLs: each row of the table of permissions in `docs/brokers/kafka.md` is enough, a missing right is an error
 * and never an empty answer, and a token that expires is renewed on the open connection.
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
const address = (): string => `127.0.0.1:${broker().port + SASL_OFFSET}`;
const LONG = { timeoutMs: 120_000 };
const retryTiersMs = [100];

const { TOPIC, GROUP } = kafkajs.AclResourceTypes;
const { READ, WRITE, DESCRIBE } = kafkajs.AclOperationTypes;

/** A kind of resource, its name, and an operation on it. */
type Right = readonly [resourceType: number, name: string, operation: number];

/** An unsigned token, which names its user. */
function tokenOf(user: string, lifeMs: number = 3_600_000): string {
  const part = (value: object): string => Buffer.from(JSON.stringify(value)).toString("base64url");
  return `${part({ alg: "none" })}.${part({ sub: user, exp: (Date.now() + lifeMs) / 1_000 })}.`;
}

/** Makes a user with these rights and no other. */
async function userWith({ fixture }: GroupFixture, rights: readonly Right[]): Promise<string> {
  const user = uniqueName("user");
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
  // The broker applies changes in their order.
  await fixture.createTopic(uniqueName("marker"), 1);
  return user;
}

const clients: Readonly<Record<string, (token: () => string) => KafkaOptions>> = {
  "kafkajs": (token) => ({
    url: `kafka://${address()}`,
    saslMechanism: "oauthbearer",
    credentials: () => ({ password: token() }),
  }),
  "@platformatic/kafka": (token) => ({
    client: platformaticClient({
      bootstrapBrokers: [address()],
      sasl: { mechanism: "OAUTHBEARER", token },
    }),
  }),
};

function it(title: string, work: (group: GroupFixture, queue: string) => Promise<void>): void {
  test(
    title,
    () =>
      withGroupFixture(broker(), { retryTiersMs }, async (one) => work(one, await one.newQueue(1))),
    { ignore, timeoutMs: 240_000 },
  );
}

for (const [name, optionsOf] of Object.entries(clients)) {
  const transportOf = async (group: GroupFixture, rights: Right[], more: KafkaOptions = {}) => {
    const user = await userWith(group, rights);
    return group.transport({ ...optionsOf(() => tokenOf(user)), ...more });
  };

  it(
    `${name}: a publisher needs Write, and a reader counts, peeks and works with Read`,
    async (group, queue) => {
      const writer = group.client(queue, {}, await transportOf(group, [[TOPIC, queue, WRITE]])).bq;
      await writer.publish(SAMPLE_URN, {});
      const rights: Right[] = [[TOPIC, queue, READ], [GROUP, group.groupId, READ]];
      const { bq } = group.client(
        queue,
        {},
        await transportOf(group, rights, { retryTiersMs: [] }),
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

  it(
    `${name}: a worker retries and dead-letters with the rights of its rows`,
    async (group, queue) => {
      const [tier, dead] = [`${queue}.retry.1`, `${queue}.dlq`];
      const transport = await transportOf(group, [
        ...[queue, tier].map((topic): Right => [TOPIC, topic, READ]),
        ...[queue, tier, dead].map((topic): Right => [TOPIC, topic, WRITE]),
        ...[group.groupId, group.reinjectGroupId].map((id): Right => [GROUP, id, READ]),
      ], { reinject: true });
      const { bq, seen } = group.client(queue, { maxAttempts: 2, deadLetter: true }, transport);
      const attempts: number[] = [];
      bq.handle(SAMPLE_URN, (_, { attempt }) => {
        attempts.push(attempt);
        throw new Error("fails");
      });
      await bq.publish(SAMPLE_URN, {});
      group.startWorker(bq);
      await eventually(async () => (await group.fixture.read(dead)).length === 1, LONG);
      assert.deepEqual([attempts, seen.of("warning")], [[1, 2], []]);
    },
  );

  it(
    `${name}: a leader assigns the topics of a service that it may not describe`,
    async (group, firstQueue) => {
      for (const queue of [firstQueue, await group.newQueue(1)]) {
        const transport = await transportOf(group, [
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
        await eventually(() => seen.of("handled").length === 1, LONG);
      }
    },
  );

  it(
    `${name}: a count needs Describe, and a missing right is an error, not 0`,
    async (group, queue) => {
      await group.client(queue).bq.publish(SAMPLE_URN, {});
      const onTopic: Right = [TOPIC, queue, DESCRIBE];
      const onGroup: Right = [GROUP, group.groupId, DESCRIBE];
      const tool = async (rights: Right[]) =>
        group.client(queue, {}, await transportOf(group, rights, { retryTiersMs: [] })).bq;
      const counter = await tool([onTopic, onGroup]);
      assert.equal((await counter.size(queue)).ready, 1);
      await assert.rejects(Array.fromAsync(counter.peek(queue)), /authoriz/i);
      await assert.rejects((await tool([onTopic])).size(queue), /authoriz/i);
      await assert.rejects((await tool([onTopic])).run(), { fatal: true, message: /authoriz/i });
      await assert.rejects((await tool([onGroup])).size(queue), /authoriz/i);
    },
  );

  it(`${name}: a worker goes on after its token has expired`, async (group, queue) => {
    const lifeMs = 15_000;
    const user = await userWith(group, [[TOPIC, queue, READ], [GROUP, group.groupId, READ]]);
    const options = optionsOf(() => tokenOf(user, lifeMs));
    const sockets = { ended: 0 };
    const socketFactory = (
      { host, port, onConnect }: { host: string; port: number; onConnect(): void },
    ) => {
      const socket = connect({ host, port }, onConnect);
      return socket.on("end", () => sockets.ended += socket.writableEnded ? 0 : 1);
    };
    const transport = group.transport({
      ...options,
      ...options.url && { clientOptions: { socketFactory } },
      retryTiersMs: [],
    });
    const { bq, seen } = group.client(queue, {}, transport);
    const publisher = group.client(queue).bq;
    let [published, handled] = [0, 0];
    bq.handle(SAMPLE_URN, () => void handled++);
    group.startWorker(bq);
    const passes = async (): Promise<void> => {
      await publisher.publish(SAMPLE_URN, {});
      published++;
      await eventually(() => handled >= published, LONG);
    };
    await passes();
    const expiredMs = Date.now() + lifeMs;
    await eventually(() => Date.now() > expiredMs, LONG);
    await passes();
    assert.deepEqual([seen.of("disconnected"), seen.of("receiveFailed"), sockets.ended], [
      [],
      [],
      0,
    ]);
  });
}

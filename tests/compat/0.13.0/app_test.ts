/**
 * A program written against what release 0.13.0 added to the API and to the wire. Never adapt it to
 * a change of the library. More keys in a result are allowed, and wording is not compared.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  DeferError,
  EnvelopeCodec,
  memory,
  RateLimitError,
} from "@bq/core";
import { InMemoryStore } from "@bq/core/idempotency";
import { redrive } from "@bq/core/redrive";
import type { Delivery, Transport } from "@bq/core/transport";
import { receiveWebhook, signWebhook } from "@bq/core/webhook";
import {
  type ConsumerSetup,
  createTopics,
  kafka,
  type KafkaClient,
  kafkajsClient,
  platformaticClient,
} from "@bq/kafka";
import { rabbitmq } from "@bq/rabbitmq";
import amqplib from "amqplib";
import kafkajs from "kafkajs";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const BODY = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue: "orders" }));
const OWN = { own: true };
const ON_RABBITMQ = { sanitize: false, ignore: await brokers.absentRabbitmq(OWN) };
const ON_KAFKA = { sanitize: false, ignore: await brokers.absentKafka(OWN) };
const { MemberAssignment, MemberMetadata } = kafkajs.AssignerProtocol;

let rabbitBroker: brokers.RunningBroker;
let kafkaBroker: brokers.RunningBroker;
brokers.aroundFile(async () => {
  if (!ON_RABBITMQ.ignore) rabbitBroker = await brokers.startRabbitmq(OWN);
  if (ON_KAFKA.ignore) return;
  kafkaBroker = await brokers.startKafka(OWN);
  await createTopics({ url: kafkaBroker.url }, ["orders", "theirs", "mails"], { partitions: 2 });
}, async () => {
  await rabbitBroker?.stop();
  await kafkaBroker?.stop();
});

const doNothing = () => {};
const fail = () => Promise.reject(new Error("gone"));
const kafkaHosts = () => [`127.0.0.1:${kafkaBroker.port}`];
const nativeKafka = () => new kafkajs.Kafka({ brokers: kafkaHosts(), logLevel: 0 });

/** Returns a view of `target` in which some members are replaced. */
function override<T extends object>(target: T, members: Partial<T>): T {
  return new Proxy(target, {
    get(_, name) {
      const member = Reflect.get(members, name) ?? Reflect.get(target, name);
      return typeof member === "function" ? member.bind(target) : member;
    },
  });
}

/** Runs `work` with a client on the queue "orders" and the codes of its warnings, then closes it. */
async function withClient(
  transport: Transport,
  options: BabelQueueOptions,
  work: (bq: BabelQueue, warningCodes: string[]) => Promise<void>,
) {
  const warningCodes: string[] = [];
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    maxAttempts: 1,
    shutdownTimeoutMs: 2_000,
    onEvent(event) {
      if (event.type === "warning") warningCodes.push(event.code);
    },
    ...options,
  });
  await work(bq, warningCodes).finally(() => bq.close());
}

test("the 503 of a webhook has `error` only if the client is closed", () =>
  withClient(memory(), { maxAttempts: 3 }, async (bq) => {
    const secret = btoa("take 32 random bytes, not these!");
    async function post() {
      const headers = await signWebhook(BODY, { secret });
      const request = new Request("http://127.0.0.1/", { method: "POST", body: BODY, headers });
      const response = await receiveWebhook(bq, request, {
        secret,
        replayCache: new InMemoryStore(),
      });
      const { results, error } = await response.json();
      return { status: response.status, result: results[0].status, errorType: typeof error };
    }
    bq.handle(URN, fail);
    assert.deepEqual(await post(), { status: 503, result: "retry", errorType: "undefined" });
    await bq.close();
    assert.deepEqual(await post(), { status: 503, result: "retry", errorType: "string" });
  }));

test("RateLimitError reads an ISO date, in UTC if it has no zone, and Unix seconds near now", () => {
  const inTenMinutes = new Date(Date.now() + 600_000);
  const isoDate = inTenMinutes.toISOString();
  for (const value of [isoDate, isoDate.slice(0, -1), Math.round(+inTenMinutes / 1_000), 600_000]) {
    const minutes = Math.round(new RateLimitError(value).delayMs / 60_000);
    assert.equal(minutes, 10, `${value} was read as ${minutes} minutes`);
  }
});

test("a timestamp in DeferError gives the warning longDelay", () =>
  withClient(memory(), {}, async (bq, warningCodes) => {
    bq.handle(URN, () => Promise.reject(new DeferError(Date.now())));
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.ok(warningCodes.includes("longDelay"), `the warnings are ${warningCodes}`);
  }));

test("`routedTo` of a custom transport's delivery is the target of the redrive", () => {
  const inner = memory();
  const transport = override<Transport>(inner, {
    async subscribe(...subscribeArguments) {
      const subscription = await inner.subscribe(...subscribeArguments);
      return override(subscription, {
        async receive(...receiveArguments) {
          const deliveries = await subscription.receive(...receiveArguments);
          return deliveries.map((delivery) => Object.assign(delivery, { routedTo: "billing" }));
        },
      });
    },
  });
  return withClient(transport, {}, async (bq) => {
    await bq.handle(URN, fail).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    await redrive(bq, "orders.dlq");
    assert.equal((await bq.size("billing")).ready, 1);
  });
});

test("a routed copy has `bq-routed-to`, which no handler sees and no publish sets", () => {
  const options = { queue: "billing", maxAttempts: 2, retry: { baseMs: 0 } };
  return withClient(rabbitmq(rabbitBroker.url), options, async (bq) => {
    const connection = await amqplib.connect(rabbitBroker.url);
    connection.on("error", doNothing);
    const channel = await connection.createChannel();
    async function take(queue: string) {
      const message = await eventually(() => channel.get(queue, { noAck: true }));
      assert.ok(message);
      return {
        header: message.properties.headers!["bq-routed-to"],
        originalQueue: JSON.parse(`${message.content}`).dead_letter?.original_queue,
      };
    }
    await channel.assertQueue("billing");
    await channel.assertQueue("billing.dlq");
    await channel.bindQueue("billing", "amq.fanout", "");
    channel.publish("amq.fanout", "", Buffer.from(BODY));

    const seenByHandler: unknown[] = [];
    bq.handle(URN, (_, ctx) => {
      seenByHandler.push(ctx.headers["bq-routed-to"]);
      return fail();
    });
    void bq.run().catch(doNothing);
    await bq.publish(URN, {}, { queue: "mails", headers: { "bq-routed-to": "billing" } });

    assert.deepEqual(await take("billing.dlq"), { header: "billing", originalQueue: "billing" });
    assert.deepEqual(seenByHandler, [undefined, undefined]);
    assert.deepEqual(await take("mails"), { header: undefined, originalQueue: undefined });
    await connection.close();
  });
}, ON_RABBITMQ);

const KAFKA_CLIENTS = {
  kafkajs: () => kafkajsClient(nativeKafka()),
  platformatic: () => platformaticClient({ bootstrapBrokers: kafkaHosts() }),
};

for (const [groupId, createClient] of Object.entries(KAFKA_CLIENTS)) {
  test(`a ${groupId} member reports "bq1 topic=count", and a leader reads that report`, () => {
    const client = createClient();
    return withClient(kafka({ client, groupId, heartbeatIntervalMs: 300 }), {}, async (bq) => {
      const admin = nativeKafka().admin();
      async function stableMembers() {
        const { groups } = await admin.describeGroups([groupId]);
        return groups.flatMap(({ state, members }) => state === "Stable" ? members : []);
      }
      void bq.handle(URN, doNothing).run().catch(doNothing);
      await eventually(async () => (await stableMembers()).length > 0);
      const [leader] = await stableMembers();
      assert.equal(`${MemberMetadata.decode(leader!.memberMetadata)!.userData}`, "bq1 orders=2");
      assert.deepEqual(await client.unassignedTopics!(groupId), []);
      await admin.disconnect();

      // The leader cannot describe the topic "hidden", so only the follower's report has its count.
      const metadata = MemberMetadata.encode({
        version: 0,
        topics: ["hidden", "theirs"],
        userData: Buffer.from("bq1 hidden=3 theirs=2"),
      });
      const protocol = () => ({ name: "range", metadata });
      const follower = nativeKafka().consumer({
        groupId,
        maxWaitTimeInMs: 200,
        partitionAssigners: [() => ({ name: "range", version: 0, protocol, assign: fail })],
      });
      await follower.subscribe({ topic: "theirs" });
      await follower.run({ eachMessage: async () => {} });
      const { members } = await follower.describeGroup();
      await follower.disconnect();
      const assignedPartitions = members.flatMap(({ memberAssignment }) =>
        MemberAssignment.decode(memberAssignment)!.assignment.hidden ?? []
      );
      assert.deepEqual(assignedPartitions, [0, 1, 2]);
    });
  }, ON_KAFKA);
}

test("a custom KafkaClient gets `offsetRetentionMs` for dead letters only", () => {
  const inner = kafkajsClient(nativeKafka());
  const keepsOffsetsForAYear: Record<string, boolean> = {};
  const client = override(inner, {
    consumer(setup) {
      keepsOffsetsForAYear[setup.topics[0]!] = (setup.offsetRetentionMs ?? 0) > 365 * 86_400_000;
      return inner.consumer(setup);
    },
  });
  return withClient(kafka({ client, heartbeatIntervalMs: 300 }), { queue: "mails" }, async (bq) => {
    await bq.handle(URN, fail).publish(URN, {});
    await bq.consume({ maxMessages: 1, waitMs: 30_000 });
    await redrive(bq, "mails.dlq");
    assert.deepEqual(keepsOffsetsForAYear, { mails: false, "mails.dlq": true });
  });
}, ON_KAFKA);

// The type check shows that the new members compile, and are optional.
[{}, { routedTo: "billing" }] satisfies Pick<Delivery, "routedTo">[];
[{}, { offsetRetentionMs: 1 }, { offsetRetentionMs: undefined }] satisfies Pick<
  ConsumerSetup,
  "offsetRetentionMs"
>[];
[{}, {
  unassignedTopics: (groupId) => Promise.resolve(groupId ? [groupId.trim()] : undefined),
}] satisfies Pick<KafkaClient, "unassignedTopics">[];

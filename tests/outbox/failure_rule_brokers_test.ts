/**
 * Tests the faults listed under `maxAttempts` in `outbox/relay_options.ts` on all seven brokers.
 *
 * Each case causes a fault, and lets a relay with `maxAttempts: 1` meet it. The relay then _waits_
 * for the whole broker, _retries_ the row, or _parks_ it. A row that is not parked must be
 * published once the fault is repaired.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { BabelQueue } from "@bq/core";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { sqs } from "@bq/sqs";
import * as brokers from "../fixtures/brokers/mod.ts";
import { openSqlite } from "../fixtures/databases.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { QueueFixture } from "../fixtures/queue_fixture.ts";
import { withPeer } from "../transports/artemis/harness.ts";
import { absentPeer, controlOf, startPeer } from "../transports/azure-service-bus/peer/mod.ts";
import { withSignatures } from "../transports/azure-service-bus/signatures.ts";
import { kafkaOf } from "../transports/kafka/fixture.ts";
import { callAdminApi as pulsarAdmin } from "../transports/pulsar/peer.ts";
import { awsError, withFaultProxy } from "../transports/sqs/fault_proxy.ts";
import { optionsFor } from "../transports/sqs/harness.ts";
import { URN } from "./fixture.ts";

interface Fault {
  readonly what: string;
  readonly relay: "waits" | "retries" | "parks";
  /** Matches the error that the fault causes. */
  readonly error: RegExp;
}

interface Scene {
  readonly transport: Transport;
  readonly queue: string;
  repair(): unknown;
}

/** Asserts how a relay reacts to a fault that is in place, and that it recovers by itself. */
function assertReaction(fault: Fault, { transport, queue, repair }: Scene): Promise<void> {
  return new QueueFixture(queue).run(async (fixture) => {
    const { bq, seen } = fixture.clientOn(transport);
    const { client, close } = await openSqlite(":memory:");
    fixture.onClose(close);
    const store = sqliteStore(client);
    await store.migrate();
    const relay = new OutboxRelay(bq, store, {
      maxAttempts: 1,
      backoffStepMs: 0,
      timeoutMs: 3_000,
    });

    // A fault may take effect late, or only once some rows have filled the queue.
    const reaction = await eventually(async () => {
      const { pending } = await store.backlog();
      if (pending === 0) await new Outbox(bq, store).publish(client, URN, {});
      const outage = await relay.flush().then(() => undefined, (error: Error) => error);
      const parking = seen.of("outboxParked").at(-1);
      const error = outage ?? parking?.error ?? seen.of("outboxFailed").at(-1)?.error;
      assert.match(String(error), fault.error, `${fault.what}: ${error}`);
      if (parking !== undefined) return "parks";
      return outage === undefined ? "retries" : "waits";
    }, { timeoutMs: 60_000 });
    assert.equal(reaction, fault.relay, `${fault.what}: the relay ${reaction}`);

    await repair();
    if (reaction === "parks") return;
    await eventually(async () => {
      const { published } = await relay.flush();
      assert.equal(published, 1, `${fault.what}: the row is not published after the repair`);
    }, { timeoutMs: 60_000 });
  });
}

/** Registers a test that has its own server, so that only one of the seven runs at a time. */
function testOn<Server extends { stop(): Promise<void> }>(
  name: string,
  ignore: boolean,
  start: () => Promise<Server>,
  work: (server: Server) => Promise<void>,
): void {
  test(`OutboxRelay follows the table of failures on ${name}`, async () => {
    const server = await start();
    await work(server).finally(() => server.stop());
  }, { ignore, timeoutMs: 300_000 });
}

const OWN = { own: true };

const REDIS_FAULTS = [
  { what: "no memory", relay: "retries", error: /OOM/, limit: "maxmemory" },
  { what: "no replica", relay: "retries", error: /NOREPLICAS/, limit: "min-replicas-to-write" },
] as const;

testOn("Redis", await brokers.absentRedis(OWN), () => brokers.startRedis(OWN), async (server) => {
  const admin = await brokers.RespClient.connect(server.port);
  try {
    for (const fault of REDIS_FAULTS) {
      await admin.call("CONFIG", "SET", fault.limit, 1);
      const repair = () => admin.call("CONFIG", "SET", fault.limit, 0);
      await assertReaction(fault, { transport: redis(server.url), queue: "orders", repair });
    }
  } finally {
    await admin.close();
  }
});

const RABBITMQ_FAULTS = [
  {
    what: "a full queue",
    relay: "retries",
    error: /may be full/,
    begin: ["set_policy", "full", "orders", '{"max-length":1,"overflow":"reject-publish"}'],
    end: ["clear_policy", "full"],
  },
  {
    what: "a memory alarm",
    relay: "waits",
    error: /blocking publishes/,
    begin: ["set_vm_memory_high_watermark", "0.00001"],
    end: ["set_vm_memory_high_watermark", "absolute", "512MB"],
  },
] as const;

testOn(
  "RabbitMQ",
  await brokers.absentRabbitmq(OWN),
  () => brokers.startRabbitmq(OWN),
  async (server) => {
    for (const fault of RABBITMQ_FAULTS) {
      await server.ctl(...fault.begin);
      const repair = () => server.ctl(...fault.end);
      await assertReaction(fault, { transport: rabbitmq(server.url), queue: "orders", repair });
    }
  },
);

const ARTEMIS_FAULTS = [
  {
    what: "a missing queue",
    relay: "retries",
    error: /does not exist/,
    settings: { autoCreateQueues: false, autoCreateAddresses: false },
  },
  {
    what: "a full address",
    relay: "retries",
    error: /is full|no credit/,
    settings: { maxSizeMessages: 1, maxSizeBytes: -1, addressFullMessagePolicy: "FAIL" },
  },
] as const;

testOn(
  "Artemis",
  await brokers.absentArtemis(OWN),
  () => brokers.startArtemis(OWN),
  async ({ port, url }) => {
    const manage = (operation: string, ...parameters: string[]) =>
      withPeer(port, (peer) => peer.manage("broker", operation, ...parameters));
    for (const [index, fault] of ARTEMIS_FAULTS.entries()) {
      const queue = `orders${index}`;
      await manage("addAddressSettings", queue, JSON.stringify(fault.settings));
      const repair = () => manage("removeAddressSettings", queue);
      await assertReaction(fault, { transport: artemis(url), queue, repair });
    }

    // A broker that is starting also denies permissions, so the first refusals count as an outage.
    await manage("addSecuritySettings", "audit", ...Array<string>(7).fill("nobody"));
    await assertReaction({ what: "a new denial", relay: "waits", error: /permission/ }, {
      transport: artemis(url),
      queue: "audit",
      repair: () => manage("removeSecuritySettings", "audit"),
    });
  },
);

testOn(
  "Pulsar",
  await brokers.absentPulsar(OWN),
  () => brokers.startPulsar(OWN),
  async (server) => {
    const publishOnNewProducer = (): Promise<unknown> => {
      const bq = new BabelQueue(pulsar(server.url), { queue: "orders", onEvent() {} });
      return bq.publish(URN, { note: "x".repeat(3_000) }).finally(() => bq.close());
    };
    await pulsarAdmin(server, "PUT", "persistent/public/default/orders/subscription/babelqueue");
    await publishOnNewProducer();
    const quota = "namespaces/public/default/backlogQuota";
    const policy = { limitSize: 1_000, limitTime: -1, policy: "producer_exception" };
    await pulsarAdmin(server, "POST", quota, policy);
    // The broker applies the policy a moment later, and checks it only for a new producer.
    await eventually(() => assert.rejects(publishOnNewProducer()));
    await assertReaction({ what: "a full topic", relay: "retries", error: /backlog quota/ }, {
      transport: pulsar(server.url),
      queue: "orders",
      repair: () => pulsarAdmin(server, "DELETE", quota),
    });
  },
);

testOn("Kafka", await brokers.absentKafka(OWN), () => brokers.startKafkaPair(), async (pair) => {
  const admin = kafkaOf(pair).admin();
  await admin.connect();
  // The topic's only partition is on the second node.
  const replicaAssignment = [{ partition: 0, replicas: [2] }];
  const topics = [{ topic: "orders", replicaAssignment, configEntries: [] }];
  await admin.createTopics({ topics, waitForLeaders: false }).finally(() => admin.disconnect());
  await pair.second.kill();
  const error = /Cannot publish.*has no leader/;
  await assertReaction({ what: "no leader", relay: "retries", error }, {
    transport: kafka(pair.url),
    queue: "orders",
    repair: () => pair.second.restart(),
  });
});

// A timeout during a request is uncertain, and begins with "Cannot confirm" instead.
const THROTTLED = /Cannot publish.*throttled/i;

const SQS_FAULTS = [
  { what: "RequestThrottled", relay: "retries", error: THROTTLED, status: 400 },
  { what: "KmsThrottled", relay: "retries", error: THROTTLED, status: 400 },
  { what: "AccessDenied", relay: "parks", error: /AccessDenied/, status: 403 },
  { what: "QueueDoesNotExist", relay: "parks", error: /does not exist/, status: 400 },
] as const;

testOn("SQS", await brokers.absentSqs(), () => brokers.startSqs(), async ({ url }) => {
  for (const fault of SQS_FAULTS) {
    await withFaultProxy(url, ({ queue }, proxy) => {
      const refuse = awsError(fault.status, fault.what);
      proxy.fault = (request) =>
        request.action === "SendMessageBatch" ? refuse(request) : undefined;
      return assertReaction(fault, {
        transport: sqs(optionsFor(url, proxy.options)),
        queue,
        repair() {
          proxy.fault = () => undefined;
        },
      });
    });
  }
});

const SERVICE_BUS_FAULTS = [
  { what: "throttling", relay: "retries", error: THROTTLED, settings: { throttle: 1_000_000 } },
  { what: "a disabled queue", relay: "parks", error: /disabled/, settings: { sendDisabled: true } },
] as const;

for (const [protocol, factory] of Object.entries({ AMQP: serviceBus, REST: serviceBusRest })) {
  testOn(`Service Bus over ${protocol}`, absentPeer(), () => startPeer(), async ({ url }) => {
    const call = controlOf(url);
    const queue = "orders";
    const repair = () => call("configure", queue, { throttle: 0, sendDisabled: false });
    for (const fault of SERVICE_BUS_FAULTS) {
      await call("configure", queue, fault.settings);
      await withSignatures(() => assertReaction(fault, { transport: factory(url), queue, repair }));
    }
  });
}
